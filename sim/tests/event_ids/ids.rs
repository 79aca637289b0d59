//! What both designs do with ids: they accept events, merge their claims, and let them expire.

use crate::{
    cluster::{Cluster, Link, LogEntry, LoserRow, MAX_LATE, Message, PARTITIONS},
    events::{Event, EventCopy, KEYS, RegionId, Time},
    ledger::{Situation, Violation, Write},
    rules::{Design, Rule},
};

impl Cluster {
    /// A producer sends a new event or repeats one, as a write or through Kafka.
    pub fn produce(&mut self, region: RegionId) {
        let event = if self.ledger.produced.is_empty() || self.random.one_in(3) {
            self.invent_event(self.ledger.produced.len())
        } else {
            let reach = self.random.pick(&[1, 2, 4, 30]);
            let original = self.random.pick_recent(&self.ledger.produced, reach);
            self.vary(original)
        };
        self.ledger.produced.push(event);
        if self.random.one_in(4) {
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
                if event.time < self.regions[region].cutoff {
                    return Err(Violation::PunctualRecordRejected);
                }
                if event.time + MAX_LATE < self.now {
                    self.ledger.note(Situation::SourceLagsBeyondMaxLate);
                }
            }
            self.sources[region].offset += 1;
            self.accept(region, event, Some(self.sources[region].offset));
        }
        Ok(())
    }

    pub fn accept(&mut self, region: RegionId, event: Event, kafka_offset: Option<usize>) {
        let cutoff = self.regions[region].cutoff;
        if event.time < cutoff && self.follows(Rule::RejectBeforeCutoff) {
            return self.ledger.note(Situation::RejectedAsLate);
        }
        let hash = if self.follows(Rule::RouteById) { event.id } else { self.now as usize };
        let partition = &self.regions[region].partitions[hash % PARTITIONS];
        let copy = EventCopy {
            id: self.ledger.next_copy_id(),
            event,
            log: partition.log_id,
            offset: partition.log.len(),
            kafka_offset,
            accepted_at: self.clock(region),
            revision: self.regions[region].revision,
            cutoff,
        };
        if let Some(&claim) = partition.claims.iter().find(|claim| self.conflict(claim, &copy)) {
            let is_own = claim.log.origin == region;
            self.ledger.note(if is_own {
                Situation::LocalRepeat
            } else {
                Situation::ForeignRepeat
            });
            let has_position = is_own || self.follows(Rule::TokenNamesLog);
            self.ledger.writes.push(Write { id: event.id, token: has_position.then_some(claim) });
            return;
        }
        let rivals = self.ledger.record(copy);
        self.note_conflicts(&copy, &rivals);
        self.ledger.writes.push(Write { id: event.id, token: Some(copy) });
        self.append(region, copy);
        self.receive(region, copy);
        let loses_claim = !self.follows(Rule::ClaimWithEvent) && self.random.one_in(10);
        let partition = &mut self.regions[region].partitions[hash % PARTITIONS];
        partition.outbox.push(Message::Chunk(copy));
        if loses_claim {
            partition.claims.pop();
        }
    }

    fn conflict(&self, one: &EventCopy, other: &EventCopy) -> bool {
        one.event.id == other.event.id
            && (one.conflicts_with(other) || !self.follows(Rule::CutoffInClaim))
    }

    /// Appends a copy to the log that the region's follower reads.
    pub fn append(&mut self, region: RegionId, copy: EventCopy) {
        let region = &mut self.regions[region];
        let entry = LogEntry { copy, revision: region.revision, is_retraction: false };
        region.partitions[copy.log.partition].log.push(entry);
    }

    /// Stores a chunk of any region, and merges its claim in the same commit.
    pub fn receive(&mut self, region: RegionId, copy: EventCopy) {
        let number = copy.log.partition;
        if self.regions[region].partitions[number].received.contains_key(&copy.id) {
            return;
        }
        match self.design {
            Design::CountEverywhere if copy.log.origin != region => self.admit(region, copy),
            Design::CountEverywhere | Design::Retract => self.merge_claim(region, copy),
        }
        self.ledger.record_arrival(copy.id, region);
        let region = &mut self.regions[region];
        region.unarchived.copies.insert(copy.id, (copy, region.revision));
        let partition = &mut region.partitions[number];
        partition.chunks.insert(copy.id, copy);
        partition.received.insert(copy.id, partition.log.len());
    }

    pub fn merge_claim(&mut self, region: RegionId, claim: EventCopy) {
        let number = claim.log.partition;
        let claims = &self.regions[region].partitions[number].claims;
        if claims.iter().any(|stored| stored.id == claim.id) {
            return;
        }
        let rivals: Vec<_> =
            claims.iter().filter(|stored| self.conflict(stored, &claim)).copied().collect();
        self.regions[region].partitions[number].claims.push(claim);
        for rival in rivals {
            let wins = claim.accepted_at < rival.accepted_at && self.follows(Rule::EarliestWins);
            let (winner, loser) = if wins { (claim, rival) } else { (rival, claim) };
            if loser.log.origin == region || self.follows(Rule::LoserRowsEverywhere) {
                let region = &mut self.regions[region];
                let row = LoserRow { winner, is_done: false };
                region.partitions[number].losers.entry(loser.id).or_insert(row);
                region.unarchived.losers.entry(loser.id).or_insert(region.revision);
            }
            if winner.event != loser.event && self.design == Design::Retract {
                self.log_marker(region);
            }
            if !self.follows(Rule::KeepAllClaims) {
                let claims = &mut self.regions[region].partitions[number].claims;
                claims.retain(|stored| stored.id != loser.id);
            }
        }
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

    pub fn running_pairs(&self) -> Vec<(RegionId, RegionId)> {
        let pairs_of = |&from| self.running.iter().map(move |&to| (from, to));
        self.running.iter().flat_map(pairs_of).filter(|(from, to)| from != to).collect()
    }

    /// Sends a heartbeat, and delivers all messages except the last `withheld`.
    fn replicate_messages(&mut self, from: RegionId, to: RegionId, number: usize, withheld: usize) {
        let closed = self.clock(from);
        let cutoff = self.regions[from].cutoff;
        let sender = &mut self.regions[from].partitions[number];
        sender.outbox.push(Message::Heartbeat { closed, cutoff });
        sender.links[from] = Link { position: sender.outbox.len(), closed, cutoff };
        let end = sender.outbox.len().saturating_sub(withheld);
        for position in self.regions[to].partitions[number].links[from].position..end {
            let message = self.regions[from].partitions[number].outbox[position];
            let receiver = &mut self.regions[to].partitions[number];
            receiver.links[from].position += 1;
            match message {
                Message::Chunk(copy) => self.receive(to, copy),
                Message::DeleteChunk(copy) => drop(receiver.chunks.remove(&copy)),
                Message::Heartbeat { closed, cutoff } => {
                    receiver.links[from] = Link { position: position + 1, closed, cutoff };
                }
            }
        }
    }

    /// Raises the registry's cutoff, and lets one region learn of it and of the newest revision.
    pub fn read_registry(&mut self, region: RegionId) {
        let unread = self.members.iter().filter_map(|member| self.sources[*member].records.front());
        let slowest = unread.map(|(produced_at, _)| *produced_at).min();
        let progress = match slowest {
            Some(slowest) if self.follows(Rule::CutoffTrailsSources) => slowest,
            _ => self.now,
        };
        self.cutoff = self.cutoff.max(progress - MAX_LATE);
        let clock = self.clock(region);
        let revision = self.generations.len() - 1;
        let region = &mut self.regions[region];
        region.cutoff = self.cutoff;
        if region.revision < revision {
            region.revision = revision;
            region.barrier = clock;
        }
    }

    /// The event time before which no copy can arrive any more, nor one that conflicts with it.
    pub fn expired_before(&self, region: RegionId) -> Time {
        let mut before = Time::MAX;
        for partition in &self.regions[region].partitions {
            for &member in &self.members {
                before = before.min(partition.links[member].cutoff);
            }
        }
        before
    }

    /// Drops expired claims, and deletes the chunks that are counted, archived and replicated.
    pub fn clean_up(&mut self, region: RegionId, number: usize) {
        let expired_before = if self.follows(Rule::DropAfterAllCutoffs) {
            self.expired_before(region)
        } else {
            self.regions[region].cutoff
        };
        let chunks = self.regions[region].partitions[number].chunks.values();
        let deleted: Vec<_> =
            chunks.filter(|copy| self.can_delete(region, copy)).map(|copy| copy.id).collect();
        let partition = &mut self.regions[region].partitions[number];
        for copy in deleted {
            partition.chunks.remove(&copy);
            partition.outbox.push(Message::DeleteChunk(copy));
        }
        for _ in partition.claims.extract_if(.., |claim| claim.event.time < expired_before) {
            self.ledger.note(Situation::ClaimDropped);
        }
        partition.losers.retain(|loser, _| {
            partition.chunks.contains_key(loser)
                || partition.claims.iter().any(|claim| claim.id == *loser)
        });
    }

    fn can_delete(&self, region: RegionId, copy: &EventCopy) -> bool {
        let partition_of = |region: RegionId| &self.regions[region].partitions[copy.log.partition];
        copy.log == partition_of(region).log_id
            && copy.log.origin == region
            && copy.offset < partition_of(region).followed
            && !self.regions[region].unarchived.copies.contains_key(&copy.id)
            && self
                .members
                .iter()
                .all(|member| partition_of(*member).received.contains_key(&copy.id))
            && (self.design == Design::CountEverywhere || !self.may_need_retraction(region, copy))
    }
}
