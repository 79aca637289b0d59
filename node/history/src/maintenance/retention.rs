//! Decides which files have outlived the `history` of their view, and what happens to them.
//! [`Fold`](super::rows::Fold) then decides which rows of old changes must stay.
//!
//! Each function takes the region's files of one table, oldest first.

use super::{
    files::{SkipReason, archived_at, check_due, generation_of, has_erasure, is_folded},
    rows::FoldedBackfills,
    to_millis,
};
use crate::{data_file::FileTag, delta::AddFile};
use proto::id::{RowSetId, ViewId};
use raft::placement::archive::Archive;
use registry::{
    Registry,
    catalog::{CatalogView, ViewKind},
    state::View,
};
use std::{collections::BTreeSet, time::Duration};

/// A load that has written nothing for this long, and was not completed, has failed.
const ABANDONED_LOAD_MILLIS: u64 = 7 * 86_400_000;

/// What happens to the old files in the table of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetentionPolicy {
    /// Changes of this age are folded. They cannot simply be dropped, because a value is served
    /// until it is replaced.
    FoldChanges(Duration),
    /// Events of this age are dropped, because they have left the windows of the oldest example.
    DropEvents(Duration),
    /// The same for a stream, whose events stay for its `history` and the longest window of its views.
    DropStreamEvents,
    /// The view has no history, so its settled files are dropped. Newer files may belong to a
    /// history that was just turned on again.
    DropSettledFiles,
    /// The view has no history, but some shard has not recorded that yet. If the history returned
    /// now, that shard would write neither a gap nor a baseline for the dropped files.
    WaitForShards,
}

impl RetentionPolicy {
    pub fn choose(view: &CatalogView, archive: &Archive) -> Self {
        let is_skipped = archive
            .positions
            .values()
            .all(|position| position.skipped_views.contains(&view.row_set));
        // The old table of a converted view gets no further events, but older backups need it.
        match (view.definition.history(), &view.kind) {
            (Some(history), ViewKind::Rows) => Self::FoldChanges(history),
            (Some(history), ViewKind::Aggregate(aggregate)) => {
                Self::DropEvents(history + aggregate.definition.retention)
            }
            (Some(_), ViewKind::Stream(_)) => Self::DropStreamEvents,
            (None, _) if is_skipped => Self::DropSettledFiles,
            (None, _) => Self::WaitForShards,
        }
    }
}

/// Returns the time before which the logged lookups of a view with this `history` are dropped.
pub(super) fn lookups_expire_before(
    history: Option<Duration>,
    settled_before: u64,
    now_millis: u64,
) -> u64 {
    history.map_or(settled_before, |history| now_millis.saturating_sub(to_millis(history)))
}

pub(super) fn select_archived_before(mut files: Vec<AddFile>, millis: u64) -> Vec<AddFile> {
    files.retain(|file| archived_at(file) < millis);
    files
}

/// Returns the files to fold together. No row replaces a row of another generation, so a fold takes
/// one generation, and leaves the next one to the next maintenance.
pub(super) fn plan_fold(
    mut files: Vec<AddFile>,
    retention: Duration,
    now_millis: u64,
) -> Result<Vec<AddFile>, SkipReason> {
    files.retain(|file| is_expired(file, retention, now_millis));
    let oldest = files.iter().find(|file| !is_folded(file));
    check_due(oldest.map(archived_at), due_age_millis(retention), now_millis)?;
    let generation = oldest.and_then(generation_of);
    files.retain(|file| generation_of(file) == generation);
    Ok(files)
}

/// Says which backfills have become final. This node's registry may be old, so it may not show the completion
/// of a backfill that could still change at the time of the registry's last change.
pub(super) fn decide_backfills(
    view: &View,
    registry: &Registry,
    now_millis: u64,
) -> FoldedBackfills {
    let listed_at = registry.history.back().map_or(0, |change| change.at_millis).min(now_millis);
    let running = view.backfills.open.range(view.oldest_changeable_backfill(listed_at)..);
    FoldedBackfills {
        rules: view.backfills.rules_through(view.oldest_changeable_backfill(now_millis)),
        running: running.map(|(id, _)| id.0.cast_signed()).collect(),
    }
}

/// Files of events to drop, and the gap that must be published first.
#[derive(Debug, PartialEq)]
pub(super) struct EventExpiry {
    pub files: Vec<AddFile>,
    pub gap_end_millis: u64,
}

pub(super) fn plan_event_expiry(
    mut files: Vec<AddFile>,
    retention: Duration,
    now_millis: u64,
) -> Result<EventExpiry, SkipReason> {
    // An erasure stays until it is carried out, because other files may still contain its key.
    files.retain(|file| is_expired(file, retention, now_millis) && !has_erasure(file));
    check_due(files.first().map(archived_at), due_age_millis(retention), now_millis)?;
    Ok(EventExpiry { gap_end_millis: files.last().map_or(0, archived_at), files })
}

/// Returns the files of abandoned replacements, and of generations that ended before the view's
/// `history`. The registry lists neither of them any more.
pub(super) fn select_obsolete_generations(
    mut files: Vec<AddFile>,
    view: ViewId,
    registry: &Registry,
) -> Vec<AddFile> {
    let needed = match registry.generations.get(&view) {
        Some(all) => all.switches().map(|switch| switch.generation).chain(all.stored()).collect(),
        None => BTreeSet::from([view.first_generation()]),
    };
    files.retain(|file| {
        let generation =
            generation_of(file).map_or(view.first_generation(), |id| RowSetId(id as u32));
        // This node's copy of the registry may be older than the file.
        generation < registry.next_ids.row_set() && !needed.contains(&generation)
    });
    files
}

/// Returns the files of the loads that have failed, or that the registry has forgotten. This node's
/// registry may be old, so the age of a load is measured at `listed_at_millis`, when it was current.
pub(super) fn select_abandoned_loads(
    mut files: Vec<AddFile>,
    mut listed: BTreeSet<u64>,
    listed_at_millis: u64,
) -> Vec<AddFile> {
    let recent =
        files.iter().filter(|file| archived_at(file) + ABANDONED_LOAD_MILLIS > listed_at_millis);
    listed.extend(recent.filter_map(|file| FileTag::Load.get(file)));
    files.retain(|file| FileTag::Load.get(file).is_some_and(|load| !listed.contains(&load)));
    files
}

fn is_expired(file: &AddFile, retention: Duration, now_millis: u64) -> bool {
    archived_at(file).saturating_add(to_millis(retention)) <= now_millis
}

/// Each round adds a gap, and a fold reads all earlier winners again. So a round waits until the
/// oldest file has exceeded the retention by 10 %.
fn due_age_millis(retention: Duration) -> u64 {
    (to_millis(retention) / 10).saturating_mul(11)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{file, times_of};
    use proptest::{collection::btree_set, prelude::*};
    use proto::id::{Epoch, Incarnation, Position, Revision, ShardId};
    use raft::placement::archive::ArchivePosition;
    use registry::generation::{Generations, RetiredGeneration, Switch};

    const RETENTION: Duration = Duration::from_millis(100);
    const FEATURES: &str = "features: [{ name: a, type: int64 }]";

    /// Chooses the policy of a view in a region with two shards, some of which skip the view.
    fn choose_policy(fields: &str, skipping_shards: u16) -> RetentionPolicy {
        let definitions = format!(
            "project: lab
entities: [{{ name: thing, keys: [{{ name: id, type: int64 }}] }}]
views: [{{ name: state, entity: thing, {fields} }}]"
        );
        let catalog = registry::testing::catalog_with(&["eu"], &definitions);
        let view = catalog.views().next().unwrap();
        let position = |shard| ArchivePosition {
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            position: Position(1),
            complete_through_millis: 0,
            skipped_views: (shard < skipping_shards).then_some(view.row_set).into_iter().collect(),
            nodes: BTreeSet::new(),
            removed_regions: BTreeSet::new(),
            paused_views: BTreeSet::new(),
            baseline_micros: None,
            recovering_views: [].into(),
        };
        let positions = [0, 1].map(|shard| (ShardId(shard), position(shard))).into();
        RetentionPolicy::choose(view, &Archive { positions, ..Archive::default() })
    }

    fn fold(files: &[AddFile], now_millis: u64) -> Result<Vec<u64>, SkipReason> {
        plan_fold(files.to_vec(), RETENTION, now_millis).map(|files| times_of(&files))
    }

    #[test]
    fn view_with_a_history_keeps_its_changes_even_while_all_shards_skip_it() {
        let policy = choose_policy(&format!("history: 2d, {FEATURES}"), 2);
        assert_eq!(policy, RetentionPolicy::FoldChanges(Duration::from_hours(48)));
    }

    #[test]
    fn events_are_kept_for_the_history_plus_the_longest_window() {
        let fields =
            "history: 2d, events: {}, features: [{ name: n, aggregate: count, window: 1d }]";
        let RetentionPolicy::DropEvents(age) = choose_policy(fields, 0) else {
            panic!("events cannot be folded");
        };
        assert!((72..96).contains(&(age.as_secs() / 3_600)), "{age:?}");
    }

    #[test]
    fn view_without_a_history_loses_its_files_only_when_all_shards_skip_it() {
        let fields = format!("history: none, {FEATURES}");
        assert_eq!(choose_policy(&fields, 1), RetentionPolicy::WaitForShards);
        assert_eq!(choose_policy(&fields, 2), RetentionPolicy::DropSettledFiles);
    }

    #[test]
    fn logged_lookups_are_kept_for_the_history_or_else_until_they_are_settled() {
        let dropped = |history| {
            let before = lookups_expire_before(history, 490, 500);
            times_of(&select_archived_before([399, 400, 489, 490].map(file).into(), before))
        };
        assert_eq!(dropped(Some(RETENTION)), [399]);
        assert_eq!(dropped(None), [399, 400, 489]);
    }

    #[test]
    fn fold_waits_for_a_tenth_of_the_retention_and_then_takes_all_expired_files() {
        let files = [0, 10, 11].map(file);
        assert_eq!(fold(&files, 99), Err(SkipReason::NoFiles));
        assert_eq!(fold(&files, 109), Err(SkipReason::NotDueUntil(110)));
        assert_eq!(fold(&files, 110), Ok(vec![0, 10]));
    }

    #[test]
    fn earlier_winners_are_folded_again_only_together_with_new_changes() {
        let files = [file(0).with(FileTag::Folded, 1), file(500)];
        assert_eq!(fold(&files, 599), Err(SkipReason::NoFiles));
        assert_eq!(fold(&files, 610), Ok(vec![0, 500]));
    }

    #[test]
    fn fold_takes_only_the_generation_of_the_oldest_file_that_is_not_folded() {
        let second = |millis| file(millis).with(FileTag::Generation, 2);
        let files = [file(0).with(FileTag::Folded, 1), second(1), file(2), second(3)];
        assert_eq!(fold(&files, 900), Ok(vec![1, 3]));
    }

    #[test]
    fn expired_events_leave_a_gap_through_the_newest_dropped_file() {
        let plan = |now| plan_event_expiry([0, 10, 11].map(file).into(), RETENTION, now);
        assert_eq!(plan(109), Err(SkipReason::NotDueUntil(110)));
        assert_eq!(
            plan(110),
            Ok(EventExpiry { files: vec![file(0), file(10)], gap_end_millis: 10 })
        );
    }

    #[test]
    fn expired_file_of_events_stays_while_it_contains_an_erasure() {
        let files = vec![file(0).with(FileTag::ErasedAt, 0), file(1)];
        assert_eq!(plan_event_expiry(files, RETENTION, 900).unwrap().files, [file(1)]);
    }

    #[test]
    fn unlisted_load_is_dropped_a_week_after_its_last_file() {
        let loaded = |millis, load| file(millis).with(FileTag::Load, load);
        let files = vec![file(0), loaded(1, 7), loaded(2, 8), loaded(3, 9), loaded(5, 9)];
        let dropped = select_abandoned_loads(files, [7].into(), ABANDONED_LOAD_MILLIS + 4);
        assert_eq!(times_of(&dropped), [2]);
    }

    #[test]
    fn generation_is_kept_if_the_registry_lists_it_or_does_not_know_it_yet() {
        let switch = |id| Switch { revision: Revision(1), ..Switch::initial(RowSetId(id)) };
        let generations = Generations {
            retired: vec![RetiredGeneration {
                switch: switch(2),
                drop_at_millis: 0,
                is_previous: true,
            }],
            earlier: vec![switch(3)],
            current: switch(4),
            replacement: None,
            builds: [].into(),
            patch: None,
        };
        let mut registry = Registry::default();
        registry.next_ids.view = ViewId(6);
        registry.generations.insert(ViewId(1), generations.into());
        let mut files = vec![file(1)];
        files.extend((2..=6).map(|id| file(id).with(FileTag::Generation, id)));
        assert_eq!(times_of(&select_obsolete_generations(files, ViewId(1), &registry)), [1, 5]);
    }

    proptest! {
        #[test]
        fn no_file_within_the_retention_is_folded_or_dropped(
            times in btree_set(0..300u64, 0..20),
            retention_millis in 1..200u64,
            now in 0..400u64,
        ) {
            let files: Vec<_> = times.into_iter().map(file).collect();
            let retention = Duration::from_millis(retention_millis);
            for file in plan_fold(files.clone(), retention, now).unwrap_or_default() {
                prop_assert!(archived_at(&file) + retention_millis <= now);
            }
            if let Ok(expiry) = plan_event_expiry(files, retention, now) {
                prop_assert!(expiry.gap_end_millis + retention_millis <= now);
                for file in &expiry.files {
                    prop_assert!(archived_at(file) <= expiry.gap_end_millis);
                }
            }
        }
    }
}
