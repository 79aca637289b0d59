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
    cell_list::CellList,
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
    stream: &'a CatalogView,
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
                stream,
                view,
                aggregate,
                // Training sets need the old events of a load.
                earliest_time: (!is_load).then(|| aggregate.expired_before(now)),
                has_text_lists: aggregate.defined_schema.text_lists().next().is_some(),
            })
        });
        let Some(first_view) = views.next() else { return };
        let rows: Vec<_> = rows.iter().map(|routed| &routed.row).collect();
        let obstacles = rows.iter().zip(first_view.find_obstacles(&rows));
        let mut skipped: Vec<_> =
            obstacles.filter_map(|(row, obstacle)| Some((*row, obstacle?))).collect();
        while !skipped.is_empty()
            && let Some(other) = views.next()
        {
            let rows: Vec<_> = skipped.iter().map(|(row, _)| *row).collect();
            let mut obstacles = other.find_obstacles(&rows).into_iter();
            skipped.retain(|_| obstacles.next().flatten().is_some());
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
    fn find_obstacles(&self, rows: &[&WriteRow]) -> Vec<Option<Obstacle>> {
        let cells = rows.iter().map(|row| row.content.cells().expect("an event has fields"));
        let find =
            |(row, fields): (&&WriteRow, &CellList)| self.find_obstacle(row.event_time?, fields);
        match &self.stream.field_program {
            Some(program) if self.may_need_expressions() => {
                let times = rows.iter().map(|row| row.event_time.unwrap_or_default());
                let completed = program.complete_events(&times.zip(cells).collect::<Vec<_>>());
                rows.iter().zip(&completed).map(find).collect()
            }
            Some(_) | None => rows.iter().zip(cells).map(find).collect(),
        }
    }

    /// The follower computes the expression fields anyway, so the gateway avoids that work.
    fn may_need_expressions(&self) -> bool {
        let mut key_fields = self.view.feed().into_iter().flat_map(|feed| &feed.key_fields);
        self.has_text_lists
            || key_fields.any(|field| self.stream.written_columns()[*field].is_computed)
    }

    fn find_obstacle(&self, time: EventTime, fields: &CellList) -> Option<Obstacle> {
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
