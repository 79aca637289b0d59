//! Finds the events of a write that their stream stores, but that none of its views can count.
//!
//! An event that only fails the `where` of all features is not among them, because most streams have
//! kinds of events that no feature needs yet. Neither are the events of a stream without views.

use super::{
    merge::{encode_rejection, row_number},
    rows::RoutedRow,
    stream::find_key,
    writer::WriteRow,
};
use aggregate::{Event, limits::LIST_STRING_BYTES};
use proto::{
    id::FeatureId,
    key::KeyError,
    reason::{ErrorReason, RequestError},
    request::RowRejection,
    time::EventTime,
};
use registry::{
    Catalog,
    catalog::{AggregateView, CatalogView},
};
use wire::packed;

/// The uncounted events of one request, in the order of its rows.
#[derive(Debug, Default)]
pub(super) struct UncountedEvents<'a>(Vec<UncountedEvent<'a>>);

#[derive(Debug)]
struct UncountedEvent<'a> {
    write: u32,
    row: u32,
    /// The row's number over all writes of the request.
    number: u32,
    /// The stream's first view, and why it skips the event.
    view: &'a CatalogView,
    obstacle: Obstacle,
}

#[derive(Debug)]
enum Obstacle {
    NullKey(FeatureId),
    InvalidKey(KeyError),
    LongText(FeatureId),
    Expired,
}

/// What one view requires of an event.
struct Requirements<'a> {
    view: &'a CatalogView,
    aggregate: &'a AggregateView,
    earliest_time: Option<EventTime>,
    has_text_lists: bool,
}

impl<'a> UncountedEvents<'a> {
    /// Checks the parsed rows of one write, whose `target` names a view, a stream or a load. Further
    /// views are asked only about the events that the first one skips.
    pub fn add_write(
        &mut self,
        catalog: &'a Catalog,
        target: &str,
        rows: &[RoutedRow],
        row_counts: &[usize],
        now: EventTime,
    ) {
        let Some(first) = rows.first().filter(|first| first.row.content.is_event()) else { return };
        let Some(stream) = catalog.view(first.row.row_set) else { return };
        let is_load = target.contains('#');
        let mut views = catalog.views_of_stream(stream.definition.id).iter().filter_map(|view| {
            let aggregate = view.as_aggregate()?;
            Some(Requirements {
                view,
                aggregate,
                // Training sets need the old events of a load.
                earliest_time: (!is_load).then(|| aggregate.expired_before(now)),
                has_text_lists: aggregate.defined_schema.text_lists().next().is_some(),
            })
        });
        let Some(first_view) = views.next() else { return };
        let mut skipped: Vec<_> = rows
            .iter()
            .filter_map(|routed| Some((&routed.row, first_view.find_obstacle(&routed.row)?)))
            .collect();
        while !skipped.is_empty()
            && let Some(other) = views.next()
        {
            skipped.retain(|(row, _)| other.find_obstacle(row).is_some());
        }
        self.0.extend(skipped.into_iter().map(|(row, obstacle)| UncountedEvent {
            write: row.write,
            row: row.row,
            number: row_number(row, row_counts),
            view: first_view.view,
            obstacle,
        }));
    }

    /// Adds those events to the response that it lists neither as rejected nor as unknown.
    pub fn report(self, response: &mut packed::WriteResponse) {
        let mut accepted = self.0;
        accepted.retain(|event| {
            let rejection = response
                .rejected
                .binary_search_by_key(&(event.write, event.row), |row| (row.write, row.row));
            rejection.is_err() && response.unknown.binary_search(&event.number).is_err()
        });
        response.uncounted = accepted.len() as u64;
        response.first_uncounted = accepted.first().map(|event| {
            let error = event.explain();
            encode_rejection(RowRejection { write: event.write, row: event.row, error })
        });
    }
}

impl Requirements<'_> {
    fn find_obstacle(&self, row: &WriteRow) -> Option<Obstacle> {
        let time = row.event_time?;
        let fields = row.content.cells()?;
        if Some(time) < self.earliest_time {
            return Some(Obstacle::Expired);
        }
        match find_key(self.view, fields) {
            Ok(Some(_)) => {}
            Ok(None) => {
                let mut key_fields = self.view.feed()?.key_fields.iter().copied();
                let is_null = |key: &FeatureId| {
                    fields.iter().all(|(id, value)| id != *key || value.is_none())
                };
                return key_fields.find(is_null).map(Obstacle::NullKey);
            }
            Err(error) => return Some(Obstacle::InvalidKey(error)),
        }
        if !self.has_text_lists {
            return None;
        }
        let schema = &self.aggregate.defined_schema;
        let event = Event::from_stream(schema, time, fields, None);
        let field = event.find_long_text(schema)?;
        (!event.is_counted(schema)).then_some(Obstacle::LongText(field))
    }
}

impl UncountedEvent<'_> {
    fn explain(&self) -> RequestError {
        let view = &self.view.definition.name;
        let name_of = |field: FeatureId| self.view.written_columns()[field].name.as_str();
        match &self.obstacle {
            Obstacle::NullKey(field) => {
                let name = name_of(*field);
                let message = format!(
                    "view {view} skips the event, because its join key {name} is null; fill in the \
                     key, unless the event is anonymous"
                );
                RequestError::for_field(ErrorReason::MissingKey, name, message)
            }
            Obstacle::InvalidKey(error) => {
                let message = format!("view {view} skips the event, because {error}");
                RequestError::new(ErrorReason::TooLarge, message)
            }
            Obstacle::LongText(field) => {
                let name = name_of(*field);
                let message = format!(
                    "view {view} skips the event, because {name} has more than the \
                     {LIST_STRING_BYTES} bytes that a list keeps; send a shorter id or a hash"
                );
                RequestError::for_field(ErrorReason::TooLarge, name, message)
            }
            Obstacle::Expired => {
                let message = format!(
                    "the event is older than all windows of view {view}, so lookups skip it, and \
                     training sets lack it for past examples; load past events instead of writing them"
                );
                RequestError::for_field(ErrorReason::EventTimeTooOld, "event_time", message)
            }
        }
    }
}
