//! Turns the chunks of one log into the writes that count their events in the views. Pure.

use datapath::write::{
    group::group,
    rows::RoutedRow,
    stream::{find_key, route_row},
    writer::{EventOffset, EventTopic, EventWrite, WriteContent, WritePart},
};
use proto::{
    event_stream::{Chunk, ChunkOrigin, KafkaOffset, LogId, StreamPartition},
    id::{RegionId, SourcePartition, ViewId},
    injected_bug::{BugInjection, InjectedBug},
    row::EventWriter,
    shard::Sharding,
    time::EventTime,
};
use registry::{Catalog, catalog::CatalogView};

pub(super) struct FanOut<'a> {
    /// At least as new as the revision of each chunk.
    pub catalog: &'a Catalog,
    pub sharding: &'a Sharding,
    pub region: RegionId,
    pub stream: ViewId,
    pub partition: StreamPartition,
    pub log: LogId,
    /// The readers will repeat the Kafka records that they read with fewer incarnations than this.
    /// It is 0 in a region with a history, where a build repairs the views instead.
    pub replayed_before: u64,
    /// Whether the partition has lost data in a region that replays Kafka. It may then have forgotten
    /// its offsets, and take repeated records for new ones.
    pub may_overlook_repeats: bool,
    pub injected_bug: BugInjection,
}

impl FanOut<'_> {
    /// Returns one batch for each sequence of offsets among the chunks, in the order in which to write them.
    /// Each chunk comes with the time at which it was appended.
    /// The number of each row is the index of its chunk, and that of its write is the event's index in the chunk.
    pub fn to_batches(&self, chunks: &[(Chunk, EventTime)]) -> Vec<(EventTopic, Vec<WritePart>)> {
        let mut batches = Vec::<(EventTopic, Vec<WritePart>)>::new();
        for topic in chunks.iter().filter_map(|(chunk, _)| self.topic_of(chunk)) {
            if batches.iter().any(|(earlier, _)| *earlier == topic) {
                continue;
            }
            let mut rows = Vec::new();
            // Newer generations come first, so a switch never takes back an event that a lookup has seen.
            for view in self.catalog.generations_fed_by(self.stream) {
                let first = rows.len();
                for ((chunk, appended_at), index) in chunks.iter().zip(0..) {
                    if self.topic_of(chunk) == Some(topic) {
                        self.add_events(chunk, *appended_at, index, view, &mut rows);
                    }
                }
                // The events of a key become adjacent, and keep their order.
                rows[first..].sort_by_cached_key(|routed| routed.row.hash);
            }
            batches.push((topic, group(rows)));
        }
        batches
    }

    /// Kafka events keep their own offsets. If a partition loses some and reads them again, the keys
    /// that have already counted them then recognize the repeats. Loads reach views only through builds.
    fn topic_of(&self, chunk: &Chunk) -> Option<EventTopic> {
        match chunk.origin {
            ChunkOrigin::WriteApi => Some(EventTopic {
                writer: EventWriter::Region(self.region),
                id_hash: self.log.sequence_id(),
            }),
            ChunkOrigin::Kafka { source, topic, .. } => {
                let writer = if self.injected_bug.has(InjectedBug::PartialOfRegion) {
                    EventWriter::Region(self.region)
                } else {
                    EventWriter::Source(source)
                };
                Some(EventTopic { writer, id_hash: topic })
            }
            ChunkOrigin::Load(_) => None,
        }
    }

    fn add_events(
        &self,
        chunk: &Chunk,
        appended_at: EventTime,
        index: u32,
        view: &CatalogView,
        rows: &mut Vec<RoutedRow>,
    ) {
        let Some(feed) = view.feed() else { return };
        // The build of this generation takes earlier chunks from the history.
        if chunk.revision < feed.build.revision {
            return;
        }
        let pass = chunk.origin.kafka_pass();
        // A key that has lost its totals would skip the replay if it got later records first.
        if pass.is_some_and(|pass| pass.incarnations < self.replayed_before)
            && !self.injected_bug.has(InjectedBug::OldReadersAccepted)
        {
            return;
        }
        let may_repeat = pass.is_some_and(|pass| {
            pass.is_replay || self.may_overlook_repeats && feed.build.takes_replays
        });
        let can_send_times = self.catalog.registry().has_safe_defaults();
        let entity = &view.entity;
        rows.reserve(chunk.events.len());
        for (event, own_offset) in chunk.events.iter().zip(chunk.first_offset..) {
            let is_hidden = feed.loads.load_at(event.time).is_some()
                && !self.injected_bug.has(InjectedBug::LiveEventsIgnoreLoads);
            let is_left_to_build = self.injected_bug.has(InjectedBug::CutByEventTime)
                && !feed.build.pending_slices.is_empty()
                && event.time.micros() / 1_000 < feed.build.began_at_millis;
            if is_hidden || is_left_to_build {
                continue;
            }
            if may_repeat
                && let ChunkOrigin::Kafka { source, topic, .. } = chunk.origin
                && let Some((partition, offset)) = event.record
                && !feed.build.can_take_repeat(source, partition, KafkaOffset { topic, offset })
            {
                continue;
            }
            let Ok(Some(key)) = find_key(view, &event.fields) else { continue };
            let shard_of = |key| self.sharding.shard_of(entity.project, key, entity.distribution);
            let shard_key =
                (!entity.is_sharded_by_whole_key()).then(|| entity.shard_key(key.as_bytes()));
            let shard = shard_of(shard_key.as_ref().unwrap_or(&key));
            let own_place = (SourcePartition(self.partition.0.into()), own_offset);
            let (partition, offset) = event.record.unwrap_or(own_place);
            // A replay does not know when the stream first accepted its events, and must not undo a deletion.
            let accepted_at = if chunk.origin.is_replay() {
                event.time.minus(self.catalog.erasure_lead())
            } else {
                appended_at
            };
            let content = WriteContent::Event(EventWrite {
                fields: event.fields.clone(),
                offset: Some(EventOffset { partition, offset }),
                accepted_at: (can_send_times && accepted_at < event.time).then_some(accepted_at),
                blanking: None,
            });
            let mut routed = route_row(view, shard, key, content);
            routed.row.row = index;
            routed.row.write = (own_offset - chunk.first_offset) as u32;
            routed.row.event_time = Some(event.time);
            rows.push(routed);
        }
    }
}
