//! Turns the chunks of a stream into the writes that count their events in the views. Pure.

use datapath::write::{
    group::group,
    rows::RoutedRow,
    stream::{find_key, route_row},
    writer::{EventOffset, EventTopic, EventWrite, WriteContent, WritePart},
};
use proto::{
    cell_list::CellList,
    event_stream::{Chunk, ChunkOrigin, KafkaOffset, LogId, StreamPartition},
    id::{Incarnation, RegionId, SourcePartition},
    injected_bug::{BugInjection, InjectedBug},
    row::EventWriter,
    shard::Sharding,
    time::EventTime,
};
use registry::{
    Catalog,
    catalog::{CatalogView, StreamFeed},
    state::View,
    stream::fields::FieldExpressions,
};
use std::collections::BTreeMap;

/// A chunk, and where it is.
pub(super) struct LogChunk {
    pub chunk: Chunk,
    /// When the stream accepted the chunk's events.
    pub accepted_at: EventTime,
    pub partition: StreamPartition,
    pub log: LogId,
    /// That of the partition's shard.
    pub incarnation: Incarnation,
}

pub(super) struct FanOut<'a> {
    /// At least as new as the revision of each chunk.
    pub catalog: &'a Catalog,
    pub sharding: &'a Sharding,
    pub region: RegionId,
    pub stream: &'a View,
    /// The readers will repeat the Kafka records that they read with fewer incarnations than this.
    /// It is 0 in a region with a history, where a build repairs the views instead.
    pub replayed_before: u64,
    pub injected_bug: BugInjection,
}

impl FanOut<'_> {
    /// Returns one batch for each sequence of offsets among the chunks, in the order in which to write them.
    /// The number of each row is the index of its chunk, and that of its write is the event's index in the chunk.
    pub fn to_batches(&self, chunks: &[LogChunk]) -> Vec<(EventTopic, Vec<WritePart>)> {
        let mut batches = Vec::<(EventTopic, Vec<WritePart>)>::new();
        // The generations have the same expressions, except while a correction is built.
        let mut fields_by_expressions = BTreeMap::<&FieldExpressions, Vec<CellList>>::new();
        for topic in chunks.iter().filter_map(|chunk| self.topic_of(chunk)) {
            if batches.iter().any(|(earlier, _)| *earlier == topic) {
                continue;
            }
            let mut rows = Vec::new();
            // Newer generations come first, so a switch never takes back an event that a lookup has seen.
            for view in self.catalog.generations_fed_by(self.stream.id) {
                let Some(feed) = view.feed() else { continue };
                let mut completed = fields_by_expressions
                    .entry(&feed.build.expressions)
                    .or_insert_with(|| complete_events(chunks, feed))
                    .as_slice();
                let first = rows.len();
                for (chunk, index) in chunks.iter().zip(0..) {
                    let fields = completed.split_off(..chunk.chunk.events.len());
                    if self.topic_of(chunk) == Some(topic) {
                        self.add_events(chunk, fields, index, view, &mut rows);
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
    fn topic_of(&self, LogChunk { chunk, log, .. }: &LogChunk) -> Option<EventTopic> {
        match chunk.origin {
            ChunkOrigin::Kafka { source, topic, .. } if !self.is_spread_by_ids(chunk) => {
                let writer = if self.injected_bug.has(InjectedBug::PartialOfRegion) {
                    EventWriter::Region(self.region)
                } else {
                    EventWriter::Source(source)
                };
                Some(EventTopic { writer, id_hash: topic })
            }
            ChunkOrigin::WriteApi | ChunkOrigin::Kafka { .. } | ChunkOrigin::Retraction(_) => {
                let writer = EventWriter::Region(self.region);
                Some(EventTopic { writer, id_hash: log.sequence_id() })
            }
            ChunkOrigin::Load(_) => None,
        }
    }

    /// Whether the records of a Kafka partition are in several logs. They then reach a key in any
    /// order, so the key must use the offsets of the logs.
    fn is_spread_by_ids(&self, chunk: &Chunk) -> bool {
        self.stream.event_ids().is_some_and(|ids| chunk.revision >= ids.since)
            && !self.injected_bug.has(InjectedBug::KafkaOffsetsWithIds)
    }

    /// If the stream has expression fields, `completed` has all fields of each event.
    fn add_events(
        &self,
        &LogChunk { ref chunk, accepted_at, partition, incarnation, .. }: &LogChunk,
        completed: Option<&[CellList]>,
        index: u32,
        view: &CatalogView,
        rows: &mut Vec<RoutedRow>,
    ) {
        let Some(feed) = view.feed() else { return };
        // The build of this generation takes earlier chunks from the history.
        let is_retraction = matches!(chunk.origin, ChunkOrigin::Retraction(_));
        let ignores_cut = is_retraction && self.injected_bug.has(InjectedBug::RetractionIgnoresCut);
        if chunk.revision < feed.build.revision && !ignores_cut {
            return;
        }
        let pass = if self.is_spread_by_ids(chunk) { None } else { chunk.origin.kafka_pass() };
        // A key that has lost its totals would skip the replay if it got later records first.
        if pass.is_some_and(|pass| pass.incarnations < self.replayed_before)
            && !self.injected_bug.has(InjectedBug::OldReadersAccepted)
        {
            return;
        }
        // A partition that has lost data may have forgotten its offsets, and take repeats for new records.
        let may_overlook_repeats = incarnation > Incarnation(1)
            && self.stream.stream.as_ref().is_some_and(|state| state.replays_kafka_in(self.region));
        let may_repeat = pass
            .is_some_and(|pass| pass.is_replay || may_overlook_repeats && feed.build.takes_replays);
        let can_send_times = self.catalog.registry().has_safe_defaults();
        let era = feed.build.patches.era_of(chunk.revision);
        let loads = feed.loads_in(era);
        let entity = &view.entity;
        rows.reserve(chunk.events.len());
        for (event, own_offset) in chunk.events.iter().zip(chunk.first_offset..) {
            let is_hidden = loads.load_at(event.time).is_some()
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
            let number = (own_offset - chunk.first_offset) as usize;
            let fields = completed.map_or(&event.fields, |completed| &completed[number]);
            let Ok(Some(key)) = find_key(view, fields) else { continue };
            let shard_of = |key| self.sharding.shard_of(entity.project, key, entity.distribution);
            let shard_key =
                (!entity.is_sharded_by_whole_key()).then(|| entity.shard_key(key.as_bytes()));
            let shard = shard_of(shard_key.as_ref().unwrap_or(&key));
            let place = match event.record {
                Some((partition, offset)) if pass.is_some() => EventOffset { partition, offset },
                _ if is_retraction => EventOffset::of_retraction(partition, own_offset),
                _ => EventOffset {
                    partition: SourcePartition(partition.0.into()),
                    offset: own_offset,
                },
            };
            // A replay does not know when the stream first accepted its events, and must not undo a deletion.
            let accepted_at = if chunk.origin.is_replay() {
                event.time.minus(self.catalog.erasure_lead())
            } else {
                accepted_at
            };
            let content = WriteContent::Event(EventWrite {
                fields: fields.clone(),
                offset: Some(place),
                accepted_at: (can_send_times && accepted_at < event.time).then_some(accepted_at),
                era,
                blanking: None,
            });
            let mut routed = route_row(view, shard, key, content);
            routed.row.row = index;
            routed.row.write = number as u32;
            routed.row.event_time = Some(event.time);
            rows.push(routed);
        }
    }
}

/// Returns the cells of all events with those of their expression fields, or nothing if the generation
/// has no such fields. One call for all chunks lets single events share the cost of an evaluation.
fn complete_events(chunks: &[LogChunk], feed: &StreamFeed) -> Vec<CellList> {
    let Some(program) = &feed.field_program else { return Vec::new() };
    let events = chunks.iter().flat_map(|chunk| &chunk.chunk.events);
    program.complete_events(&events.map(|event| (event.time, &event.fields)).collect::<Vec<_>>())
}
