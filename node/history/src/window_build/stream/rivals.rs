//! Selects the events among which a build looks for [duplicates](crate::window_build::duplicates).
//!
//! An event can lose to one that the build does not count. That *rival* may have another key or
//! another origin, may follow the cut, or may be up to `max_late` older than all windows.

use super::{EncodedEvents, StreamSelection};
use crate::{
    stream_reader::{VisibleEvents, micros, numbers, precedes_ids},
    table::{LOG, OFFSET, ORIGIN},
    window_build::{Selection, duplicates::CopyKey},
};
use arrow_array::{RecordBatch, cast::AsArray as _, types::Int32Type};
use columns::{ColumnReader, put_value};
use proto::{
    event_stream::{CopyRank, EventIdHash, LoadId},
    id::RegionId,
    name::{KNOWN_TIME, Name},
};
use registry::stream::{
    Stream,
    ids::EventIds,
    load::{LoadTimeline, Period},
};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// Keeps the stand-in for a missing id apart from a real id with the same bytes.
const STAND_IN_SEED: u64 = 1;

/// Takes the key of a copy, and the encoded events of its views. There are none if the copy is only a rival.
type CopySink<State> = fn(&mut State, CopyKey, &[u8]) -> anyhow::Result<()>;

#[derive(Clone)]
pub(super) struct Rivals {
    ids: EventIds,
    id_field: Name,
    visible: VisibleEvents,
}

impl Rivals {
    /// Returns `None` if the stream has no ids. `reach` contains the times of the events that
    /// count.
    pub fn new(stream: &Stream, loads: &LoadTimeline, reach: Period) -> Option<Self> {
        let ids = stream.ids.clone()?;
        let period = Period { start: reach.start.minus(ids.max_late.duration()), ..reach };
        Some(Self {
            ids,
            id_field: stream.id_field()?.clone(),
            visible: VisibleEvents::new(stream, loads, period),
        })
    }
}

impl StreamSelection {
    fn rivals(&self) -> &Rivals {
        self.rivals.as_ref().expect("the caller has checked that the stream has ids")
    }

    pub fn ids(&self) -> &EventIds {
        &self.rivals().ids
    }

    /// Passes each event that counts unless it is a duplicate, and each rival, to `sink`. An event
    /// that was archived twice comes twice, with the same key.
    pub(in crate::window_build) async fn scan_copies<State: Send + 'static>(
        self: &Arc<Self>,
        selection: &Selection,
        state: State,
        sink: CopySink<State>,
    ) -> anyhow::Result<State> {
        let mut files = self.list_files(selection).await?;
        files.retain(|file| self.rivals().visible.may_be_in(file));
        let events = Arc::clone(self);
        let origin = selection.origin;
        let visit = move |state: &mut State, batch: RecordBatch, load: Option<LoadId>| {
            // An erased id is null, whether or not the maintenance has rewritten its file yet.
            let batch = events.blank(batch)?;
            events.visit_copies(&batch, load, origin, |key, event| sink(state, key, event))
        };
        self.reader.scan_with_repeats(files, &self.columns, state, visit).await
    }

    fn visit_copies(
        &self,
        batch: &RecordBatch,
        load: Option<LoadId>,
        built_origin: RegionId,
        mut visit: impl FnMut(CopyKey, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // All events of a file have the same origin.
        let origins: &[i32] = batch[ORIGIN].as_primitive::<Int32Type>().values();
        let Some(origin) = origins.first().map(|id| RegionId(*id as u16)) else { return Ok(()) };
        let EncodedEvents { records, mut places } = if origin == built_origin {
            self.encode_events(batch, load)
        } else {
            EncodedEvents::default()
        };
        places.sort_by_key(|place| place.row);
        let mut places = places.into_iter().peekable();
        let mut event = Vec::new();
        let Rivals { ids, id_field, visible } = self.rivals();
        let id_values = ColumnReader::new(&batch[id_field.as_str()]);
        let known_times = micros(batch, KNOWN_TIME);
        let logs = numbers(batch, LOG);
        let offsets = numbers(batch, OFFSET);
        for (row, event_time) in visible.list_rows(batch, load) {
            event.clear();
            while let Some(place) = places.next_if(|place| place.row == row) {
                put_value(Some(&records[place.bytes]), &mut event);
            }
            let log = logs[row].cast_unsigned();
            let offset = offsets[row].cast_unsigned();
            let has_ids = load.is_some() || !precedes_ids(known_times[row], ids);
            let id = match id_values.value(row) {
                Some(id) if has_ids => EventIdHash::new(id),
                _ if event.is_empty() => continue,
                _ => to_stand_in(log, offset),
            };
            let accepted_micros = known_times[row].cast_unsigned();
            let rank = CopyRank { event_time, accepted_micros, origin };
            visit(CopyKey { id, rank, log, offset }, &event)?;
        }
        Ok(())
    }
}

/// An id that no other event has, for an event that counts in any case.
fn to_stand_in(log: u64, offset: u64) -> EventIdHash {
    let identity = [log, offset].map(u64::to_le_bytes);
    EventIdHash(xxh3_128_with_seed(identity.as_flattened(), STAND_IN_SEED))
}
