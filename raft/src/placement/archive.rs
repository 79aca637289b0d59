//! How far a region's writes are archived. The group accepts each range of a shard's log once, and
//! numbers the batches that wait for their tables. `docs/internals/history.md` has the whole protocol.

use super::{command::PlacementError, state::ShardConfig};
use proto::id::{Epoch, Incarnation, NodeId, Position, RegionId, RowSetId, ShardId, ViewId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Beyond this, batches are refused and their changes stay in the log. Each takes about 100 bytes.
const MAX_WAITING_BATCHES: usize = 2_000;
/// More than the batches of the changes that a group can lose with its majority.
const LOST_BATCH_NUMBERS: u64 = 1 << 32;
/// A flush that is further ahead of the next one came from a wrong clock.
const MAX_FLUSH_LEAD_MILLIS: u64 = 60_000;

/// The state of a region's archive. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Archive {
    /// Where the next batch of each shard begins. A shard without one was never archived.
    pub positions: BTreeMap<ShardId, ArchivePosition>,
    /// The accepted batches that some table may still lack, by their numbers.
    pub waiting: BTreeMap<u64, WaitingBatch>,
    pub last_batch: u64,
    /// The store has every write that the region acknowledged before this time, or a gap for it. A stuck table does
    /// not list these files yet, so readers go by [`Self::complete_through_millis`].
    pub published_through_millis: u64,
    /// Someone waits until the tables are complete through this time.
    pub flush_through_millis: u64,
    /// Batches that began earlier are refused, because their files may be deleted.
    pub refused_before_millis: u64,
    /// The views whose tables the region has published to. If one of them is missing, it was lost.
    /// The view of a stream has only the table of its logged lookups.
    pub tables: BTreeSet<ViewId>,
    /// The tables to which the last publication could not commit, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stuck_tables: BTreeMap<String, StuckTable>,
    /// About how large the region's files in the tables of each view are.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub table_bytes: BTreeMap<ViewId, u64>,
    /// How the last attempt to copy the history from before a restore has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyState>,
    /// Commands about the object stores of earlier epochs are refused, because those stores are being left.
    #[serde(default, skip_serializing_if = "is_first_epoch")]
    pub first_open_store_epoch: u32,
    /// The last batch of the last publication that added rows to a view. A copy of the store must have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_batch_with_rows: Option<u64>,
}

const fn is_first_epoch(epoch: &u32) -> bool {
    *epoch == 0
}

/// Batches are published to the tables in this order, so a reader that sees a baseline also sees its gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableId {
    /// The periods in which a table lacks changes.
    Gaps,
    /// The writes of other regions that took more than a second to arrive.
    Delays,
    /// The changes of a view, or the entries of an erasure list.
    View(ViewId),
    /// What logged lookups returned from a view.
    Lookups(ViewId),
}

/// A table whose commits wait in its backlog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StuckTable {
    pub id: TableId,
    /// What [`Archive::published_through_millis`] was when the table got stuck.
    pub complete_through_millis: u64,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// At least one table could not be copied, for this reason.
    Failed(String),
    Complete,
}

/// What a publication has done.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publication {
    /// Each table has the batches up to this number, in its log or in its backlog.
    pub through_batch: u64,
    pub new_tables: BTreeSet<ViewId>,
    /// The paths of all tables that have a backlog, each with the reason. Since version 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stuck_tables: BTreeMap<String, (TableId, String)>,
    /// Since version 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub added_bytes: BTreeMap<ViewId, u64>,
}

/// The last archived entry of a shard's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchivePosition {
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub position: Position,
    /// Every write that was acknowledged before this time is at or before the position.
    pub complete_through_millis: u64,
    /// The views whose tables lack earlier changes. They need a baseline once they have a history.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub skipped_views: BTreeSet<RowSetId>,
    /// The nodes whose replicas were in sync at the position, and so have the log after it. A replica that
    /// joined later may have begun with a snapshot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<NodeId>,
    /// The removed regions whose cells the tables have. They may not have archived their last writes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_regions: BTreeSet<RegionId>,
    /// The views whose changes were left out since the history ran out of space. Since version 7.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub paused_views: BTreeSet<RowSetId>,
    /// The time of the shard's last baseline, in microseconds since 1970. Since version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline_micros: Option<u64>,
    /// The generations that got a baseline after a data loss, and whose lost deletions may still return from other
    /// regions. Each has the time of that baseline. Since version 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recovering_views: BTreeMap<RowSetId, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitingBatch {
    /// The name of the object that lists its files. `None` if it has no files.
    pub manifest: Option<String>,
    /// [`Archive::published_through_millis`] once this batch is published.
    pub complete_through_millis: u64,
}

/// The part of a shard's log that a batch has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveRange {
    pub shard: ShardId,
    pub from: Option<ArchivePosition>,
    pub to: ArchivePosition,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ArchiveCommand {
    /// Accepts a batch if each range begins at its shard's position. A backfill has no ranges.
    Accept { manifest: Option<String>, began_at_millis: u64, ranges: Vec<ArchiveRange> },
    /// Removes the published batches from the queue.
    Published(Publication),
    /// Asks all nodes to archive now.
    Flush { through_millis: u64 },
    /// Raises [`Archive::refused_before_millis`].
    RefuseBefore { millis: u64 },
    /// Files of these views were found missing while `batch` was published, so they need a baseline.
    /// Refused if that batch no longer waits: the proposer may have found files that were cleaned up.
    Rebuild { views: BTreeSet<RowSetId>, batch: u64 },
    /// Corrects [`Archive::table_bytes`] for these views. Since version 7.
    RecordSizes { bytes: BTreeMap<ViewId, u64> },
    /// Since version 7.
    RecordCopy(CopyState),
    /// Ends the proposer's store epoch, so that the last files of its object store can be copied. Since version 7.
    CloseStore,
    /// A command of a node whose object store has this epoch. All other commands have epoch 0. Since version 7.
    InStore { epoch: u32, command: Box<ArchiveCommand> },
}

impl Archive {
    /// Whether a shard has lost data, and the history does not know yet which of its deletions are gone for good.
    pub fn awaits_recovery(&self, shard: ShardId, incarnation: Incarnation) -> bool {
        self.positions.get(&shard).is_some_and(|position| {
            position.incarnation != incarnation || !position.recovering_views.is_empty()
        })
    }

    /// The tables with these paths list every write that the region acknowledged before the returned time, or a gap
    /// for it. No paths stand for all tables.
    pub fn complete_through_millis(&self, paths: &[String]) -> u64 {
        self.list_stuck(paths)
            .map(|(_, table)| table.complete_through_millis)
            .fold(self.published_through_millis, u64::min)
    }

    /// Those of these tables that are stuck. No paths stand for all tables.
    pub fn list_stuck(&self, paths: &[String]) -> impl Iterator<Item = (&String, &StuckTable)> {
        let stuck = self.stuck_tables.iter();
        stuck.filter(move |(path, _)| paths.is_empty() || paths.contains(path))
    }

    /// Whether changes are being left out because the history has run out of space.
    pub fn is_paused(&self) -> bool {
        self.positions.values().any(|position| !position.paused_views.is_empty())
    }

    /// Whether a node's replica has all entries that the archive still needs.
    pub fn has_log_on(&self, shard: ShardId, node: NodeId) -> bool {
        self.positions.get(&shard).is_none_or(|position| position.nodes.contains(&node))
    }

    /// Whether so many batches wait for their tables that further ones are refused.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING_BATCHES
    }

    pub(super) fn execute(
        &mut self,
        command: ArchiveCommand,
        shards: &BTreeMap<ShardId, Arc<ShardConfig>>,
    ) -> Result<(), PlacementError> {
        match command {
            ArchiveCommand::InStore { epoch, command } => {
                self.execute_in_store(epoch, *command, shards)
            }
            command => self.execute_in_store(0, command, shards),
        }
    }

    fn execute_in_store(
        &mut self,
        epoch: u32,
        command: ArchiveCommand,
        shards: &BTreeMap<ShardId, Arc<ShardConfig>>,
    ) -> Result<(), PlacementError> {
        let needs_open_store =
            !matches!(command, ArchiveCommand::Flush { .. } | ArchiveCommand::CloseStore);
        if needs_open_store && epoch < self.first_open_store_epoch {
            return Err(PlacementError::StoreClosed);
        }
        let mut first_open_epoch = epoch;
        match command {
            ArchiveCommand::CloseStore => first_open_epoch = epoch.saturating_add(1),
            ArchiveCommand::InStore { .. } => return self.execute(command, shards),
            ArchiveCommand::Accept { manifest, began_at_millis, ranges } => {
                let continues = |range: &ArchiveRange| {
                    self.positions.get(&range.shard) == range.from.as_ref()
                        && shards.get(&range.shard).map(|config| config.incarnation)
                            == Some(range.to.incarnation)
                };
                if began_at_millis < self.refused_before_millis || !ranges.iter().all(continues) {
                    return Err(PlacementError::ArchiveAdvanced);
                }
                if self.is_full() {
                    return Err(PlacementError::TooManyWaitingBatches);
                }
                self.positions.extend(ranges.into_iter().map(|range| (range.shard, range.to)));
                let complete_through = |shard| {
                    self.positions.get(shard).map_or(0, |position| position.complete_through_millis)
                };
                let complete_through_millis =
                    shards.keys().map(complete_through).min().unwrap_or(0);
                self.add_batch(WaitingBatch { manifest, complete_through_millis });
            }
            ArchiveCommand::Published(publication) => self.record_publication(publication),
            ArchiveCommand::RecordSizes { bytes } => self.table_bytes.extend(bytes),
            ArchiveCommand::RecordCopy(state) => self.copy = Some(state),
            ArchiveCommand::Flush { through_millis } => {
                let lead = self.flush_through_millis.saturating_sub(through_millis);
                if lead == 0 || lead > MAX_FLUSH_LEAD_MILLIS {
                    self.flush_through_millis = through_millis;
                }
            }
            ArchiveCommand::RefuseBefore { millis } => {
                self.refused_before_millis = self.refused_before_millis.max(millis);
            }
            ArchiveCommand::Rebuild { views, batch } => {
                if !self.waiting.contains_key(&batch) {
                    return Err(PlacementError::ArchiveAdvanced);
                }
                self.require_baselines(&views);
            }
        }
        self.first_open_store_epoch = self.first_open_store_epoch.max(first_open_epoch);
        Ok(())
    }

    /// Removes the published batches, and notes which tables lack them.
    pub fn record_publication(&mut self, publication: Publication) {
        self.tables.extend(publication.new_tables);
        // The late report of a former leader says nothing about the batches that were published since.
        let Some((_, last)) =
            self.waiting.extract_if(..=publication.through_batch, |_, _| true).last()
        else {
            return;
        };
        let to_stuck_table = |(path, (id, reason))| {
            let complete_through_millis = self.complete_through_millis(std::slice::from_ref(&path));
            (path, StuckTable { id, complete_through_millis, reason })
        };
        self.stuck_tables = publication.stuck_tables.into_iter().map(to_stuck_table).collect();
        self.published_through_millis = last.complete_through_millis;
        if !publication.added_bytes.is_empty() {
            self.last_batch_with_rows = Some(publication.through_batch);
        }
        for (view, added) in publication.added_bytes {
            let bytes = self.table_bytes.entry(view).or_default();
            *bytes = bytes.saturating_add(added);
        }
    }

    /// A batch without files replaces another one, so that idle nodes do not fill the queue.
    fn add_batch(&mut self, batch: WaitingBatch) {
        if let Some(last) = self.waiting.last_entry()
            && last.get().manifest.is_none()
        {
            last.remove();
        }
        self.last_batch = self.last_batch.saturating_add(1);
        self.waiting.insert(self.last_batch, batch);
    }

    fn require_baselines(&mut self, views: &BTreeSet<RowSetId>) {
        for position in self.positions.values_mut() {
            position.skipped_views.extend(views);
            position.complete_through_millis = 0;
        }
        self.waiting.values_mut().for_each(|batch| batch.complete_through_millis = 0);
        self.stuck_tables.values_mut().for_each(|table| table.complete_through_millis = 0);
        self.published_through_millis = 0;
    }

    /// How often the group was recovered without its majority.
    pub const fn count_group_recoveries(&self) -> u64 {
        self.last_batch / LOST_BATCH_NUMBERS
    }

    /// The group may have lost its last changes. A table would ignore a batch whose number it has seen.
    pub(super) const fn skip_lost_numbers(&mut self) {
        self.last_batch = self.last_batch.saturating_add(LOST_BATCH_NUMBERS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::{ProcessRunId, ReplicaId, StoreId};

    fn execute(archive: &mut Archive, command: ArchiveCommand) -> Result<(), PlacementError> {
        let config = Arc::new(ShardConfig {
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            primary: ReplicaId { node: NodeId(1), store: StoreId(1), process_run: None },
            process_run: ProcessRunId(1),
            in_sync: BTreeSet::new(),
            joining: BTreeSet::new(),
            committed: Position(0),
        });
        archive.execute(command, &[0, 1].map(|id| (ShardId(id), Arc::clone(&config))).into())
    }

    /// The position 7 is complete through the time 700.
    fn at(position: u64) -> ArchivePosition {
        ArchivePosition {
            incarnation: Incarnation(1),
            epoch: Epoch(1),
            position: Position(position),
            complete_through_millis: 100 * position,
            skipped_views: BTreeSet::new(),
            nodes: BTreeSet::new(),
            removed_regions: BTreeSet::new(),
            paused_views: BTreeSet::new(),
            baseline_micros: None,
            recovering_views: BTreeMap::new(),
        }
    }

    fn batch(shard: u16, from: Option<u64>, to: ArchivePosition) -> ArchiveCommand {
        let ranges = vec![ArchiveRange { shard: ShardId(shard), from: from.map(at), to }];
        ArchiveCommand::Accept { manifest: Some("files".into()), began_at_millis: 50, ranges }
    }

    #[test]
    fn closed_store_gets_no_batch_and_no_publication_and_the_next_one_continues() {
        let in_store =
            |epoch, command| ArchiveCommand::InStore { epoch, command: Box::new(command) };
        let mut archive = Archive::default();
        execute(&mut archive, batch(0, None, at(1))).unwrap();
        execute(&mut archive, ArchiveCommand::CloseStore).unwrap();
        for command in [batch(0, Some(1), at(2)), published(1)] {
            assert_eq!(execute(&mut archive, command.clone()), Err(PlacementError::StoreClosed));
            // A former leader that repeats its step does not close the new store.
            execute(&mut archive, ArchiveCommand::CloseStore).unwrap();
            execute(&mut archive, in_store(1, command)).unwrap();
        }
        // A store that is replaced without a move is closed by the first batch in its successor.
        execute(&mut archive, in_store(2, batch(1, None, at(1)))).unwrap();
        assert_eq!(
            execute(&mut archive, in_store(1, published(2))),
            Err(PlacementError::StoreClosed)
        );
    }

    fn published(through_batch: u64) -> ArchiveCommand {
        ArchiveCommand::Published(Publication { through_batch, ..Publication::default() })
    }

    #[test]
    fn range_is_accepted_once_and_only_in_time_and_from_the_present_incarnation() {
        let archive = &mut Archive::default();
        let refused = Err(PlacementError::ArchiveAdvanced);
        execute(archive, batch(0, None, at(7))).unwrap();
        assert_eq!(execute(archive, batch(0, None, at(9))), refused);
        let other_log = ArchivePosition { incarnation: Incarnation(2), ..at(9) };
        assert_eq!(execute(archive, batch(0, Some(7), other_log)), refused);
        execute(archive, batch(0, Some(7), at(9))).unwrap();
        execute(archive, ArchiveCommand::RefuseBefore { millis: 51 }).unwrap();
        assert_eq!(execute(archive, batch(0, Some(9), at(10))), refused);
        assert_eq!(archive.waiting.keys().collect::<Vec<_>>(), [&1, &2]);
    }

    #[test]
    fn tables_are_as_complete_as_the_slowest_shard_of_the_published_batches() {
        let archive = &mut Archive::default();
        for command in [batch(0, None, at(7)), batch(1, None, at(3)), batch(1, Some(3), at(8))] {
            execute(archive, command).unwrap();
        }
        for (batch, millis) in [(1, 0), (2, 300), (1, 300), (3, 700)] {
            execute(archive, published(batch)).unwrap();
            assert_eq!(archive.published_through_millis, millis);
        }
    }

    #[test]
    fn stuck_table_stays_behind_alone_until_a_newer_publication_reaches_it() {
        let archive = &mut Archive::default();
        let stuck = |through_batch| {
            let stuck_tables = [("delays".into(), (TableId::Delays, String::new()))].into();
            ArchiveCommand::Published(Publication {
                through_batch,
                stuck_tables,
                ..Publication::default()
            })
        };
        let commands = [
            batch(0, None, at(9)),
            batch(1, None, at(3)),
            published(2),
            batch(1, Some(3), at(4)),
            stuck(3),
            batch(1, Some(4), at(5)),
            stuck(4),
            // A former leader reports an earlier success.
            published(3),
        ];
        for command in commands {
            execute(archive, command).unwrap();
        }
        assert_eq!(archive.complete_through_millis(&["gaps".into()]), 500);
        assert_eq!(archive.complete_through_millis(&["delays".into()]), 300);
        assert_eq!(archive.complete_through_millis(&[]), 300);
        for command in [batch(1, Some(5), at(6)), published(5)] {
            execute(archive, command).unwrap();
        }
        assert_eq!(archive.complete_through_millis(&[]), 600);
    }

    #[test]
    fn lost_table_makes_the_archive_incomplete_unless_the_report_is_outdated() {
        let archive = &mut Archive::default();
        let rebuild = |batch| ArchiveCommand::Rebuild { views: [RowSetId(5)].into(), batch };
        for command in [batch(0, None, at(7)), batch(1, None, at(3)), published(2)] {
            execute(archive, command).unwrap();
        }
        assert!(execute(archive, rebuild(2)).is_err());
        assert_eq!(archive.published_through_millis, 300);
        for command in [batch(1, Some(3), at(8)), rebuild(3), published(3)] {
            execute(archive, command).unwrap();
        }
        assert_eq!(archive.published_through_millis, 0);
        assert_eq!(archive.positions[&ShardId(0)].skipped_views, [RowSetId(5)].into());
        assert!(execute(archive, batch(0, Some(7), at(9))).is_err(), "it lacks the baseline");
    }
}
