//! The rules for writes to a stream with an `event_id`: which events need an id, and where they go.

use super::{rows::ParsedRows, stream::redirect_events};
use proto::{
    cell_list::CellList,
    event_stream::{EventIdHash, StreamPartition, StreamRowKey, StreamRowKind},
    key::EntityKey,
    reason::{ErrorReason, RequestError},
    request::{RequestId, RowRejection},
    shard::Sharding,
};
use registry::{catalog::CatalogView, stream::ids::EventIds};

/// Finds the id of an event. An empty text is no id, or all events without one would count as one.
pub fn find_event_id(
    stream: &CatalogView,
    ids: &EventIds,
    fields: &CellList,
) -> Result<EventIdHash, RequestError> {
    let value = fields.iter().find(|(field, _)| *field == ids.field).and_then(|(_, value)| value);
    value.filter(|id| !id.is_empty()).map(EventIdHash::new).ok_or_else(|| {
        let name = &stream.written_columns()[ids.field].name;
        let message = format!(
            "the event has no {name}, which is the event_id of {}; give each event an id that is not empty",
            stream.definition.object_name()
        );
        RequestError::for_field(ErrorReason::MissingKey, name.as_str(), message)
    })
}

/// Whether a row is an event whose stream drops duplicates, so that any region may accept it.
pub fn is_identified_event(key: &EntityKey) -> bool {
    StreamRowKey::decode(key.as_bytes()).is_ok_and(|key| key.kind == StreamRowKind::IdentifiedEvent)
}

/// The events of one write to a stream with an id.
pub(super) struct IdentifiedWrite<'a> {
    pub stream: &'a CatalogView,
    pub ids: &'a EventIds,
    pub request: RequestId,
    /// Where the events would go if they had no ids.
    pub destination: &'a StreamRowKey,
    pub sharding: &'a Sharding,
}

impl IdentifiedWrite<'_> {
    /// Addresses the rows from index `first` on, and rejects those without an id.
    pub fn route(&self, first: usize, out: &mut ParsedRows) {
        let &Self { stream, ids, destination, sharding, .. } = self;
        let is_live = destination.kind.is_live_event();
        // The first attempt of an older request may have reached the partition of its request id.
        if is_live && self.request.issued_millis() < ids.since_millis {
            return redirect_events(&mut out.rows[first..], stream, destination, sharding);
        }
        let mut by_partition: Vec<_> = StreamPartition::all().map(|_| Vec::new()).collect();
        for routed in out.rows.drain(first..) {
            let row = &routed.row;
            let fields = row.content.cells().expect("an event has fields");
            let precedes_ids =
                row.event_time.is_some_and(|time| time.micros() / 1_000 < ids.since_millis);
            let partition = match find_event_id(stream, ids, fields) {
                Ok(id) if is_live => id.partition(),
                Err(error) if is_live || !precedes_ids => {
                    out.rejected.push(RowRejection { write: row.write, row: row.row, error });
                    continue;
                }
                // The history drops the duplicates of a load.
                Ok(_) | Err(_) => destination.partition,
            };
            by_partition[usize::from(partition.0)].push(routed);
        }
        for (partition, mut events) in StreamPartition::all().zip(by_partition) {
            if !events.is_empty() {
                let kind =
                    if is_live { StreamRowKind::IdentifiedEvent } else { destination.kind.clone() };
                redirect_events(&mut events, stream, &StreamRowKey { partition, kind }, sharding);
                out.rows.append(&mut events);
            }
        }
    }
}
