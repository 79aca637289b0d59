//! What both designs do with ids: they accept events, merge their ids, and let them expire.

use crate::{
    cluster::{CUTOFF_STEP, Cluster, Cutoff, IdRow, LogEntry, Message, PARTITIONS},
    events::{Event, EventCopy, KEYS, MAX_LATE, RegionId, Time},
    ledger::{Situation, Violation, Write},
    rules::{Design, Rule},
};

impl Cluster {
    /// A producer sends a new event or repeats one, as a write or through Kafka.
    pub fn produce(&mut self, region: RegionId) {
        if self.evacuated == Some(region) {
            return;
        }
        let event = if self.ledger.produced.is_empty() || self.random.one_in(3) {
            self.invent_event(self.ledger.produced.len())
        } else {
            let reach = self.random.pick(&[1, 2, 4, 30]);
            let original = self.random.pick_recent(&self.ledger.produced, reach);
            self.vary(original)
        };
        self.ledger.produced.push(event);
        if self.scenario.has_sources && self.random.one_in(4) {
            self.sources[region].records.push_back((self.now, event));
        } else {
            self.accept(region, event, None);
        }
    }

    fn invent_event(&mut self, id: usize) -> Event {
        let time = self.now - self.random.below(MAX_LATE as usize) as Time;
        Event { id, key: self.random.below(KEYS), time, value: self.random.below(1_000) as i64 }
    }

    /// Returns the event as another producer would send it.
    pub fn vary(&mut self, event: Event) -> Event {
        if !self.scenario.has_differing_copies {
            return event;
        }
        let other = self.invent_event(event.id);
        match self.random.below(8) {
            0 | 1 => Event { time: other.time, ..event },
            2 => Event { value: other.value, ..event },
            3 => Event { key: other.key, ..event },
            _ => event,
        }
    }

    pub fn read_source(&mut self, region: RegionId) -> Result<(), Violation> {
        while let Some((produced_at, event)) = self.sources[region].records.pop_front() {
            if event.time + MAX_LATE >= produced_at {
                if event.time < self.find_cutoff(region) {
                    return Err(Violation::PunctualRecordRejected);
                }
                if event.time + MAX_LATE < self.now {
                    self.ledger.note(Situation::SourceLagsBeyondMaxLate);
                }
            }
            self.sources[region].read.push((produced_at, self.now));
            self.accept(region, event, Some(self.sources[region].read.len()));
        }
        Ok(())
    }

    pub fn accept(&mut self, region: RegionId, event: Event, kafka_offset: Option<usize>) {
        let hash = if self.follows(Rule::RouteById) { event.id } else { self.now as usize };
        let number = hash % PARTITIONS;
        if let Some(row) = self.read_id(region, number, event.id) {
            let is_own = row.copy.log.origin == region;
            self.ledger.note(if is_own {
                Situation::LocalRepeat
            } else {
                Situation::ForeignRepeat
            });
            self.ledger.writes.push(Write { id: event.id, region, original: row.copy });
            return;
        }
        if event.time < self.find_cutoff(region) && self.follows(Rule::RejectBeforeCutoff) {
            return self.ledger.note(Situation::RejectedAsLate);
        }
        let partition = &self.regions[region].partitions[number];
        let copy = EventCopy {
            id: self.ledger.next_copy_id(),
            event,
            log: partition.log_id,
            offset: partition.log.len(),
            kafka_offset,
            accepted_at: self.clock(region),
            revision: self.regions[region].revision,
        };
        let rivals = self.ledger.record(copy);
        self.note_conflicts(&copy, &rivals);
        self.ledger.writes.push(Write { id: event.id, region, original: copy });
        self.append(region, copy);
        self.receive(region, copy);
        let loses_id = !self.follows(Rule::IdWithEvent) && self.random.one_in(10);
        let partition = &mut self.regions[region].partitions[number];
        partition.outbox.push(Message::Chunk(copy));
        if loses_id {
            partition.ids.remove(&event.id);
        }
    }

    fn find_cutoff(&self, region: RegionId) -> Time {
        let cutoff = self.regions[region].cutoff.current;
        if self.scenario.has_sources || !self.follows(Rule::CutoffFollowsClock) {
            return cutoff;
        }
        cutoff.max(self.now - MAX_LATE)
    }

    pub fn dropped_before(&self, region: RegionId) -> Time {
        let Cutoff { current, previous } = self.regions[region].cutoff;
        if self.follows(Rule::DropOneStepLater) { previous } else { current }
    }

    /// Returns `None` for an expired id, whether or not its row is still stored.
    pub fn read_id(&self, region: RegionId, number: usize, id: usize) -> Option<IdRow> {
        let row = self.regions[region].partitions[number].ids.get(&id).copied();
        row.filter(|row| row.copy.event.time >= self.dropped_before(region))
    }

    /// Appends a copy to the log that the region's follower reads.
    pub fn append(&mut self, region: RegionId, copy: EventCopy) {
        let region = &mut self.regions[region];
        let entry = LogEntry { copy, revision: region.revision, is_retraction: false };
        region.partitions[copy.log.partition].log.push(entry);
    }

    /// Stores a chunk of any region, and merges its id in the same commit.
    pub fn receive(&mut self, region: RegionId, copy: EventCopy) {
        let number = copy.log.partition;
        if self.regions[region].partitions[number].received.contains_key(&copy.id) {
            return;
        }
        self.note_limits_of_arrival(region, &copy);
        let has_rival = self.merge_id(region, IdRow { copy, has_place: true });
        if self.design == Design::CountEverywhere && copy.log.origin != region && !has_rival {
            self.admit(region, copy);
        }
        self.ledger.record_arrival(copy.id, region);
        let region = &mut self.regions[region];
        region.unarchived.insert(copy.id, (copy, region.revision));
        let partition = &mut region.partitions[number];
        partition.chunks.insert(copy.id, copy);
        partition.received.insert(copy.id, partition.log.len());
    }

    /// Returns whether the id has met a rival. If not, the later event time stays, as in any row.
    pub fn merge_id(&mut self, region: RegionId, received: IdRow) -> bool {
        let EventCopy { event, log, .. } = received.copy;
        if event.time < self.dropped_before(region) {
            return false;
        }
        let stored = self.read_id(region, log.partition, event.id);
        let rival = stored.filter(|stored| self.are_rivals(stored, &received));
        let is_replaced = if let Some(rival) = rival {
            let rank = |row: IdRow| (!row.has_place, row.copy.rank());
            let wins = rank(received) < rank(rival) && self.follows(Rule::SmallestRankWins);
            if wins {
                match self.design {
                    Design::CountEverywhere => self.replace_copy(region, rival.copy, received.copy),
                    Design::Retract => self.handle_lost_copy(region, rival, received.copy),
                }
            }
            wins
        } else {
            let version = |row: IdRow| (row.copy.event.time, row.copy.log.origin);
            stored.is_none_or(|stored| version(stored) < version(received))
        };
        if is_replaced {
            self.regions[region].partitions[log.partition].ids.insert(event.id, received);
        }
        rival.is_some()
    }

    fn are_rivals(&self, one: &IdRow, other: &IdRow) -> bool {
        let place = |row: &IdRow| row.has_place.then_some(row.copy.id);
        place(one) != place(other)
            && (one.copy.event.is_rival_of(&other.copy.event)
                || !self.follows(Rule::RivalsWithinMaxLate))
    }

    pub fn replicate_some_messages(&mut self, from: RegionId, to: RegionId, partition: usize) {
        let withheld = self.random.pick(&[0, 0, 1, 3]);
        self.replicate_messages(from, to, partition, withheld);
    }

    pub fn replicate_all_messages(&mut self) {
        for (from, to) in self.running_pairs() {
            (0..PARTITIONS).for_each(|partition| self.replicate_messages(from, to, partition, 0));
        }
    }

    pub fn replicate_over_intact_links(&mut self) {
        for (from, to) in self.running_pairs() {
            if !self.is_cut[from][to] {
                (0..PARTITIONS).for_each(|number| self.replicate_messages(from, to, number, 0));
            }
        }
    }

    pub fn running_pairs(&self) -> Vec<(RegionId, RegionId)> {
        let pairs_of = |&from| self.running.iter().map(move |&to| (from, to));
        self.running.iter().flat_map(pairs_of).filter(|(from, to)| from != to).collect()
    }

    /// Sends a heartbeat, and delivers all messages except the last `withheld`.
    pub fn replicate_messages(
        &mut self,
        from: RegionId,
        to: RegionId,
        number: usize,
        withheld: usize,
    ) {
        let sender = &mut self.regions[from].partitions[number];
        sender.outbox.push(Message::Heartbeat(self.now));
        let end = sender.outbox.len().saturating_sub(withheld);
        for position in self.regions[to].partitions[number].links[from].position..end {
            let message = self.regions[from].partitions[number].outbox[position];
            let receiver = &mut self.regions[to].partitions[number];
            receiver.links[from].position += 1;
            match message {
                Message::Chunk(copy) => self.receive(to, copy),
                Message::Id(row) => drop(self.merge_id(to, row)),
                Message::DeleteChunk(copy) => drop(receiver.chunks.remove(&copy)),
                Message::Heartbeat(closed) => receiver.links[from].closed = closed,
            }
        }
    }

    /// A region has all that the others wrote before this time. Its staleness is the time's age.
    pub fn complete_before(&self, region: RegionId) -> Time {
        let others = self.members.iter().filter(|member| **member != region);
        let partitions = &self.regions[region].partitions;
        let closed = others
            .flat_map(|other| partitions.iter().map(|partition| partition.links[*other].closed));
        closed.min().expect("the cluster has several regions")
    }

    pub fn complete_everywhere_before(&self) -> Time {
        let times = self.members.iter().map(|member| self.complete_before(*member));
        times.min().expect("the cluster has members")
    }

    /// Raises the registry's cutoff, and lets one region learn of it and of the newest revision.
    pub fn read_registry(&mut self, region: RegionId) {
        self.raise_cutoff();
        let revision = self.generations.len() - 1;
        let region = &mut self.regions[region];
        region.cutoff = self.cutoff;
        if region.revision < revision {
            region.revision = revision;
            region.barrier = self.now;
            region.past_confirmed_at = None;
        }
    }

    fn raise_cutoff(&mut self) {
        let follows_regions = self.follows(Rule::CutoffWaitsForRegions);
        let replicated = if follows_regions { self.complete_everywhere_before() } else { self.now };
        let mut complete = replicated;
        if self.follows(Rule::CutoffWaitsForSources) {
            let as_of =
                if self.follows(Rule::CutoffWaitsForReadRecords) { replicated } else { Time::MAX };
            let sources = self.members.iter().map(|member| &self.sources[*member]);
            let unread = sources.filter_map(|source| source.oldest_unread_at(as_of));
            complete = unread.fold(replicated, Time::min);
        }
        let next = complete.saturating_sub(MAX_LATE);
        if next >= self.cutoff.current + CUTOFF_STEP {
            self.cutoff = Cutoff { current: next, previous: self.cutoff.current };
        }
    }

    /// Drops expired ids, and deletes the chunks that are counted, archived and replicated.
    pub fn clean_up(&mut self, region: RegionId, number: usize) {
        let dropped_before = self.dropped_before(region);
        let ids = &mut self.regions[region].partitions[number].ids;
        for _ in ids.extract_if(.., |_, row| row.copy.event.time < dropped_before) {
            self.ledger.note(Situation::IdDropped);
        }
        let chunks = self.regions[region].partitions[number].chunks.values();
        let finished: Vec<_> =
            chunks.filter(|copy| self.is_finished(region, copy)).map(|copy| copy.id).collect();
        let waits = self.design == Design::Retract && self.follows(Rule::KeepChunkForRivals);
        let complete_before = self.complete_before(region);
        let partition = &mut self.regions[region].partitions[number];
        for copy in finished {
            let confirmed_at = *partition.confirmed_at.entry(copy).or_insert(self.now);
            if !waits || confirmed_at < complete_before {
                partition.chunks.remove(&copy);
                partition.outbox.push(Message::DeleteChunk(copy));
            }
        }
    }

    fn is_finished(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partition_of = |region: RegionId| &self.regions[region].partitions[copy.log.partition];
        copy.log == partition_of(region).log_id
            && copy.offset < partition_of(region).followed
            && !self.regions[region].unarchived.contains_key(&copy.id)
            && self
                .members
                .iter()
                .all(|member| partition_of(*member).received.contains_key(&copy.id))
    }
}
