//! Batch sources, the periods that are due, and the backfills that fill them.

use super::{apply, check_refused, command, registry_in_format};
use crate::{
    Registry, RegistryOutcome, RegistryRequest,
    backfill::{BackfillChange, BackfillScope},
    batch::BatchChange,
    state::View,
    stream::load::Period,
};
use proto::{
    backfill::BackfillMark,
    event_stream::LoadId,
    format::ClusterFormat,
    id::{RegionId, ViewId},
    reason::ErrorReason::InvalidDefinition,
    state_machine::StateMachine as _,
    time::EventTime,
};

const STATS: &str = "
project: shop
entities:
  - { name: customer, keys: [{ name: customer_id, type: int64 }] }
views:
  - name: stats
    entity: customer
    features: [{ name: orders, type: int64 }]
    batch:
      connection: warehouse
      query: SELECT * FROM stats WHERE day >= $start AND day < $end
      event_time: day
      start: 2023-11-10
      every: 1d
      ready_after: 2h
";
const VIEW: ViewId = ViewId(1);
/// The time of all commands, which is 2023-11-14T22:13:20Z.
const NOW_MILLIS: u64 = 1_700_000_000_000;
const HOUR_MILLIS: u64 = 3_600_000;
const START_MILLIS: u64 = 1_699_574_400_000;

fn stats_registry() -> Registry {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, STATS).unwrap();
    registry
}

fn view(registry: &Registry) -> &View {
    &registry.views[&VIEW]
}

fn day(number: u64) -> Period {
    let at = |number| EventTime::saturating((START_MILLIS + number * 24 * HOUR_MILLIS) * 1_000);
    Period { start: at(number), end: at(number + 1) }
}

fn list_due(registry: &Registry, now_millis: u64) -> Vec<Period> {
    view(registry).list_due_periods(now_millis).collect()
}

fn change(registry: &mut Registry, change: BackfillChange) -> Result<(), String> {
    match registry.apply(command(RegistryRequest::ChangeBackfills { view: VIEW, change })) {
        RegistryOutcome::Done { .. } => Ok(()),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].message.clone()),
    }
}

fn begin(registry: &mut Registry, period: Period, is_repeat: bool) -> Result<LoadId, String> {
    change(registry, BackfillChange::Begin { scope: BackfillScope::Period(period), is_repeat })?;
    Ok(*view(registry).backfills.open.last_key_value().unwrap().0)
}

fn complete(registry: &mut Registry, id: LoadId) {
    change(registry, BackfillChange::Complete { id, region: RegionId(1) }).unwrap();
}

fn counts(registry: &Registry, id: LoadId, period: Period) -> bool {
    let mark = BackfillMark::Registered(id.0.cast_signed());
    view(registry).backfills.rules().counts(mark, period.start.micros().cast_signed())
}

#[test]
fn period_is_due_after_its_delay_and_overdue_a_quarter_of_its_length_later() {
    let registry = stats_registry();
    let ready = START_MILLIS + 26 * HOUR_MILLIS;
    assert_eq!(list_due(&registry, ready - 1), []);
    assert_eq!(list_due(&registry, ready), [day(0)]);
    assert_eq!(list_due(&registry, NOW_MILLIS), [0, 1, 2, 3].map(day));
    let overdue = |now| view(&registry).find_overdue_period(now).map(|(period, _)| period);
    assert_eq!(
        [-1, 0].map(|millis| overdue((ready + 6 * HOUR_MILLIS).strict_add_signed(millis))),
        [None, Some(day(0))]
    );
}

#[test]
fn only_the_first_of_two_syncs_counts_and_only_once_it_is_completed() {
    let mut registry = stats_registry();
    let [slow, fast] = [(); 2].map(|()| begin(&mut registry, day(1), false).unwrap());
    assert!(!counts(&registry, fast, day(1)));
    complete(&mut registry, fast);
    complete(&mut registry, slow);
    assert_eq!([slow, fast].map(|id| counts(&registry, id, day(1))), [false, true]);
    assert_eq!(list_due(&registry, NOW_MILLIS), [0, 2, 3].map(day));
    assert!(view(&registry).batch_progress.unserved.as_ref().unwrap().corrected.is_empty());
    assert!(begin(&mut registry, day(4), false).unwrap_err().contains("is not due yet"));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), registry);
}

#[test]
fn correction_hides_its_period_until_it_is_undone() {
    let mut registry = stats_registry();
    let ids = [false, true].map(|is_repeat| {
        let id = begin(&mut registry, day(0), is_repeat).unwrap();
        complete(&mut registry, id);
        id
    });
    assert_eq!(ids.map(|id| counts(&registry, id, day(0))), [false, true]);
    assert_eq!(view(&registry).batch_progress.unserved.as_ref().unwrap().corrected, [day(0)]);
    change(&mut registry, BackfillChange::Undo { id: None }).unwrap();
    assert_eq!(ids.map(|id| counts(&registry, id, day(0))), [true, false]);
    let again = change(&mut registry, BackfillChange::Undo { id: None });
    assert!(again.unwrap_err().contains("undone already"));
}

#[test]
fn registry_merges_the_records_of_old_periods_without_changing_what_counts() {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    apply(&mut registry, &STATS.replace("every: 1d", "every: 5m")).unwrap();
    let mut synced = Vec::new();
    for (number, period) in list_due(&registry, NOW_MILLIS).into_iter().enumerate() {
        let hidden = (number % 100 == 7).then(|| begin(&mut registry, period, false).unwrap());
        hidden.into_iter().for_each(|id| complete(&mut registry, id));
        let id = begin(&mut registry, period, hidden.is_some()).unwrap();
        complete(&mut registry, id);
        synced.push((period, id, hidden));
    }
    let rules = view(&registry).backfills.rules();
    assert!(synced.len() > 1_300 && rules.periods.len() < 1_050, "{}", rules.periods.len());
    for (period, id, hidden) in synced {
        let counts = |id: LoadId| {
            rules.counts(
                BackfillMark::Registered(id.0.cast_signed()),
                period.start.micros().cast_signed(),
            )
        };
        assert!(counts(id) && !hidden.is_some_and(counts), "{period}");
    }
}

#[test]
fn new_schedule_leaves_out_the_finished_parts_of_its_periods() {
    let mut registry = stats_registry();
    let id = begin(&mut registry, day(1), false).unwrap();
    complete(&mut registry, id);
    apply(&mut registry, &STATS.replace("every: 1d", "every: 4d")).unwrap();
    let rest = Period { start: day(2).start, end: day(3).end };
    assert_eq!(list_due(&registry, NOW_MILLIS), [day(0), rest]);
    assert!(begin(&mut registry, rest, false).is_ok());
}

#[test]
fn empty_period_is_finished_and_remembered() {
    let mut registry = stats_registry();
    let change = BatchChange::FinishEmptyPeriod(day(2));
    registry.apply(command(RegistryRequest::ChangeBatch { view: VIEW, change }));
    assert_eq!(list_due(&registry, NOW_MILLIS), [0, 1, 3].map(day));
    assert_eq!(view(&registry).batch_progress.last_empty, Some(day(2)));
}

#[test]
fn sources_that_no_sync_could_run_are_refused() {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    for (right, wrong, advice) in [
        (" AND day < $end", "", "must select one period"),
        ("      every: 1d\n", "", "add batch.every"),
        ("      start: 2023-11-10\n", "", "needs batch.start"),
        ("      event_time: day\n", "", "needs batch.event_time"),
        ("every: 1d", "every: 1s", "at least 1m"),
        ("    batch:", "    history: none\n    batch:", "set `history`"),
    ] {
        check_refused(&mut registry, &STATS.replace(right, wrong), InvalidDefinition, &[advice]);
    }
}
