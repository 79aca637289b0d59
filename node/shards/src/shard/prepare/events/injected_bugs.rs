//! Updates of a key that break a rule, for the simulation. They mislead the real update, which knows of no bugs.

use super::ValidationContext;
use aggregate::{Event, KeyRows, Update, UpdateContext, limits::CLOCK_MARGIN};
use proto::{
    codec::DecodeError,
    injected_bug::InjectedBug,
    row::{Cell, Row},
    time::EventTime,
};

/// Takes the place of [`aggregate::add_events`]. Returns `None` unless one of its rules is disabled.
pub(super) fn add_events(
    events: &[Event<'_>],
    rows: KeyRows<'_>,
    context: &UpdateContext<'_>,
    validation: &ValidationContext<'_>,
) -> Option<Result<Update, DecodeError>> {
    let bug = validation.injected_bug;
    if bug.has(InjectedBug::NoClockMargin) {
        let now = validation.min_write_time.event_time().plus(CLOCK_MARGIN);
        let context = UpdateContext { now, ..*context };
        return Some(aggregate::add_events(events, rows, &context));
    }
    let deletion = rows.base.deletion.max(rows.overlay.deletion);
    let (seen_deletion, claimed_time) = if bug.has(InjectedBug::DeletionHidesByVersion) {
        (deletion, context.now)
    } else if bug.has(InjectedBug::DeletedEventsAccepted) {
        (None, deletion.filter(|deletion| deletion.event_time < context.now)?.event_time)
    } else {
        return None;
    };
    let [base, overlay] = [rows.base, rows.overlay].map(|row| {
        let seen_time = seen_deletion.map_or_default(|deletion| deletion.event_time);
        with_deleted_through(Row { deletion: seen_deletion, ..row.clone() }, seen_time)
    });
    let update = aggregate::add_events(events, KeyRows { base: &base, overlay: &overlay }, context);
    Some(update.map(|update| Update {
        change: update.change.map(|(layer, row)| (layer, with_deleted_through(row, claimed_time))),
        ..update
    }))
}

fn with_deleted_through(mut row: Row, time: EventTime) -> Row {
    if let Some(Some(Cell::Aggregates(partials))) = row.cells.first_mut() {
        partials.iter_mut().for_each(|partial| partial.deleted_through = time);
    }
    row
}
