//! Decides which rows of a view's table an erasure or a fold removes. It has no IO.

#[cfg(test)]
mod tests;

use crate::{
    backfill::read_marks,
    data_file::times,
    gap::Baselines,
    table::{
        DELETED, DELETED_THROUGH, ERASED, LOOKUP_ID, LOOKUP_ROW, LOOKUP_TIME, NULLS, ORIGIN,
        REQUEST, REQUEST_ID, STALENESS, TableDefinition, VALUE_REGION, WRITE_TIME,
    },
};
use arrow_array::{
    Array, BooleanArray, RecordBatch,
    cast::AsArray as _,
    types::{Int32Type, Int64Type, TimestampMicrosecondType},
};
use arrow_buffer::{BooleanBuffer, BooleanBufferBuilder};
use arrow_schema::DataType;
use proto::{
    backfill::{BackfillMark, BackfillRules},
    erasure::{Erasure, ErasureKind, KeyDigest},
    hlc::Hlc,
    key::{EntityKey, KeyError, KeyHash},
    name::{EVENT_TIME, KNOWN_TIME},
    time::EventTime,
};
use smallvec::SmallVec;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    iter::repeat_n,
    mem,
    sync::atomic::{AtomicU64, Ordering},
};
use xxhash_rust::xxh3::xxh3_128;

/// How long after an erasure a fresh lookup can still have read the key, for clocks that differ.
/// The Python client hides logged lookups with the same margin.
const LOOKUP_MARGIN_MICROS: i64 = 2_000_000;

/// Event time, write time, origin, and whether it is a deletion, which wins a tie.
type Version = (i64, i64, i32, bool);

/// The key and the version of each row. A key is its hash of 128 bits.
fn identify(batch: &RecordBatch, key_count: usize) -> impl Iterator<Item = (u128, Version)> {
    // An erasure hides the events of a partial aggregate that began before it, whatever their own times.
    let event_times = times(batch, DELETED_THROUGH).or_else(|| times(batch, EVENT_TIME));
    let event_times = event_times.expect("the table of a view has it");
    let write_times = batch[WRITE_TIME].as_primitive::<Int64Type>();
    let origins = batch[ORIGIN].as_primitive::<Int32Type>();
    let deleted = batch[DELETED].as_boolean();
    hash_keys(batch, key_count).enumerate().map(move |(row, key)| {
        (key, (event_times[row], write_times.value(row), origins.value(row), deleted.value(row)))
    })
}

fn hash_keys(batch: &RecordBatch, key_count: usize) -> impl Iterator<Item = u128> {
    (0..batch.num_rows()).map(move |row| xxh3_128(read_key(batch, 0..key_count, row).as_bytes()))
}

/// Builds the canonical key of some columns. It leaves out nulls, which only the erasure of an owner
/// and a logged lookup can have.
pub(crate) fn read_key(
    batch: &RecordBatch,
    columns: impl Iterator<Item = usize>,
    row: usize,
) -> EntityKey {
    try_read_key(batch, columns, row).expect("the key was stored, so it is not too long")
}

/// Like [`read_key`], for values that may be too long for a key.
pub(crate) fn try_read_key(
    batch: &RecordBatch,
    columns: impl Iterator<Item = usize>,
    row: usize,
) -> Result<EntityKey, KeyError> {
    let mut key = EntityKey::new();
    for column in columns.map(|index| batch.column(index)).filter(|column| column.is_valid(row)) {
        let pushed = match column.data_type() {
            DataType::Boolean => key.push_number(column.as_boolean().value(row).into()),
            DataType::Int32 => {
                key.push_number(column.as_primitive::<Int32Type>().value(row).into())
            }
            DataType::Int64 => key.push_number(column.as_primitive::<Int64Type>().value(row)),
            DataType::Timestamp(..) => {
                key.push_number(column.as_primitive::<TimestampMicrosecondType>().value(row))
            }
            DataType::Utf8 => key.push_string(column.as_string::<i32>().value(row)),
            DataType::Binary => key.push_bytes(column.as_binary::<i32>().value(row)),
            other => unreachable!("no join key has the type {other}"),
        };
        pushed?;
    }
    Ok(key)
}

/// The newest erasure of each erased key.
#[derive(Default)]
pub struct Erasures {
    /// Whether the listed entries come from deletion lists, and so must not touch other views.
    pub are_deletions: bool,
    key_count: usize,
    owner_columns: Vec<usize>,
    /// From the rows of the table itself.
    versions: BTreeMap<u128, Version>,
    /// From erasure lists, and from the table's erasures of owners.
    listed: BTreeMap<KeyHash, SmallVec<(KeyDigest, Erasure), 1>>,
    /// The largest write time of the table's own erasures that have hidden an event which no list covers.
    last_deletion: AtomicU64,
}

impl Erasures {
    pub fn new(key_count: usize) -> Self {
        Self { key_count, ..Self::default() }
    }

    pub fn for_table(table: &TableDefinition) -> Self {
        Self { owner_columns: table.owner_columns.clone(), ..Self::new(table.key_count) }
    }

    /// Adds the erasures among some rows of the table.
    pub fn add(&mut self, batch: &RecordBatch) {
        let erased = batch[ERASED].as_boolean();
        let rows = identify(batch, self.key_count).enumerate();
        for (row, (key, version)) in rows.filter(|(row, _)| erased.value(*row)) {
            if batch.columns()[..self.key_count].iter().any(|column| column.is_null(row)) {
                let owner = read_key(batch, self.owner_columns.iter().copied(), row);
                let erasure = Erasure::dated(to_event_time(version.0));
                self.add_listed(KeyDigest::new(owner.as_bytes(), 0), erasure);
            } else {
                let newest = self.versions.entry(key).or_insert(version);
                *newest = version.max(*newest);
            }
        }
    }

    pub fn add_listed(&mut self, digest: KeyDigest, erasure: Erasure) {
        self.listed.entry(digest.key_hash()).or_default().push((digest, erasure));
    }

    /// False for the logged lookup of an anonymous user. Its other keys, such as an item, must not
    /// be mistaken for the key of an erased user.
    fn has_owner(&self, batch: &RecordBatch, row: usize) -> bool {
        self.owner_columns.iter().all(|column| batch.column(*column).is_valid(row))
    }

    /// The entries of a row's key, and those of its owner.
    fn list_entries(&self, batch: &RecordBatch, row: usize) -> [SmallVec<Erasure, 1>; 2] {
        if self.listed.is_empty() || !self.has_owner(batch, row) {
            return Default::default();
        }
        let owner = read_key(batch, self.owner_columns.iter().copied(), row);
        [read_key(batch, 0..self.key_count, row), owner].map(|key| {
            let candidates = self.listed.get(&key.hash()).into_iter().flatten();
            let entries = candidates.filter(|(digest, _)| digest.is_digest_of(key.as_bytes()));
            entries.map(|(_, erasure)| *erasure).collect()
        })
    }

    /// The latest listed erasure of a row's key or of its owner. This ignores a block, because another
    /// file of the list may lift it. No primary accepts a blocked row, and the eraser archives a notice
    /// for the rows that came before the block had arrived.
    fn find_listed(&self, batch: &RecordBatch, row: usize) -> Option<Erasure> {
        self.list_entries(batch, row).into_iter().flatten().map(Erasure::without_block).max()
    }

    /// Whether a logged lookup has a blocked key, or may have read what a list erases.
    fn is_lookup_listed(&self, batch: &RecordBatch, row: usize) -> bool {
        self.list_entries(batch, row).iter().any(|entries| {
            let last_step = entries.iter().filter(|entry| entry.blocks_writes()).max();
            last_step.is_some_and(|step| step.kind == ErasureKind::Blocking)
                || entries.iter().any(|entry| may_have_read(batch, row, entry.through))
        })
    }

    /// The logged lookups of a key remain if they have read only its new data, after a lift or a deletion.
    pub fn find_remaining_lookups(&self, batch: &RecordBatch) -> BooleanArray {
        let remains = |(row, key)| {
            let is_erased = self.versions.get(&key).is_some_and(|(through, ..)| {
                self.has_owner(batch, row) && may_have_read(batch, row, to_event_time(*through))
            });
            !is_erased && !self.is_lookup_listed(batch, row)
        };
        hash_keys(batch, self.key_count).enumerate().map(remains).collect::<BooleanBuffer>().into()
    }

    /// Adds the ids of the logged lookups whose rows in other tables tell of an erased person too. That is so if
    /// the whole lookup was made for that person, or if it has request features or a request id.
    pub fn find_personal_lookups(&self, batch: &RecordBatch, ids: &mut BTreeSet<i64>) {
        if self.are_deletions {
            return;
        }
        for row in 0..batch.num_rows() {
            let is_personal = batch[LOOKUP_ROW].is_null(row)
                || batch[REQUEST].is_valid(row)
                || batch[REQUEST_ID].is_valid(row)
                || !self.owner_columns.is_empty();
            if is_personal && self.is_lookup_listed(batch, row) {
                ids.insert(batch[LOOKUP_ID].as_primitive::<Int64Type>().value(row));
            }
        }
    }

    /// When the last deletion was made for which [`Self::find_remaining`] has removed events, or 0.
    pub fn last_deletion_millis(&self) -> u64 {
        Hlc(self.last_deletion.load(Ordering::Relaxed)).millis()
    }

    /// Only what was written after the erasure of its key remains.
    pub fn find_remaining(&self, batch: &RecordBatch) -> BooleanArray {
        if self.versions.is_empty() && self.listed.is_empty() {
            return BooleanBuffer::new_set(batch.num_rows()).into();
        }
        let event_times = times(batch, EVENT_TIME).expect("the table of a view has it");
        let deleted_through = times(batch, DELETED_THROUGH);
        let remains = |(row, (key, version)): (usize, (u128, Version))| {
            let covers = |erasure: Erasure| {
                erasure.covers(to_event_time(event_times[row]))
                    || deleted_through
                        .is_some_and(|times| erasure.covers_totals(to_event_time(times[row])))
            };
            if self.find_listed(batch, row).is_some_and(covers) {
                return false;
            }
            let Some((_, write_time, ..)) =
                self.versions.get(&key).filter(|erasure| version <= **erasure)
            else {
                return true;
            };
            let (.., is_deletion) = version;
            if deleted_through.is_some() && !is_deletion {
                self.last_deletion.fetch_max(write_time.cast_unsigned(), Ordering::Relaxed);
            }
            false
        };
        identify(batch, self.key_count).enumerate().map(remains).collect::<BooleanBuffer>().into()
    }

    /// Like [`Self::find_remaining`], but the erasures from `settled_before` on remain too. A batch
    /// that began before such an erasure can still add its key, for example with the lookups that a
    /// gateway has buffered. So a later maintenance must carry out the erasure again.
    pub fn find_remaining_or_unsettled(
        &self,
        batch: &RecordBatch,
        settled_before: u64,
    ) -> BooleanArray {
        let is_unsettled =
            &find_unsettled(batch, settled_before) & batch[ERASED].as_boolean().values();
        (&is_unsettled | self.find_remaining(batch).values()).into()
    }
}

/// Whether a logged lookup may have read data that is erased up to a time. A replica serves such data
/// until the erasure arrives, and reports the delay as its staleness.
fn may_have_read(lookups: &RecordBatch, row: usize, erased_through: EventTime) -> bool {
    let began_at = times(lookups, LOOKUP_TIME).expect("the table of lookups has it")[row];
    let staleness = lookups[STALENESS].as_primitive::<Int64Type>();
    staleness.is_null(row)
        || began_at.saturating_sub(staleness.value(row)).saturating_sub(LOOKUP_MARGIN_MICROS)
            <= erased_through.micros().cast_signed()
}

/// Which rows became known at `settled_before` or later.
pub(super) fn find_unsettled(batch: &RecordBatch, settled_before: u64) -> BooleanBuffer {
    let known_times = times(batch, KNOWN_TIME).expect("the table of a view has it");
    known_times.iter().map(|micros| micros.cast_unsigned() / 1_000 >= settled_before).collect()
}

/// Which rows of a table of logged lookups belong to none of these lookups.
pub(super) fn find_other_lookups(batch: &RecordBatch, ids: &BTreeSet<i64>) -> BooleanArray {
    let of_rows = batch[LOOKUP_ID].as_primitive::<Int64Type>().values();
    of_rows.iter().map(|id| !ids.contains(id)).collect::<BooleanBuffer>().into()
}

const fn to_event_time(micros: i64) -> EventTime {
    EventTime::saturating(micros.cast_unsigned())
}

/// One bit for each feature.
type FeatureSet = SmallVec<u64, 2>;

/// What a fold knows about a row.
struct FoldedRow {
    /// A backfill must not replace what lookups have served, so its rows are folded apart. So are the
    /// rows that a baseline has ended, because they may have been lost.
    group: (u128, bool, Option<i64>),
    version: Version,
    known_micros: i64,
    /// Examples after this time see the row. Its event time counts too, because that may be ahead of
    /// its known time. Only an erasure applies at once, although it is dated ahead.
    visible_micros: i64,
    /// When its backfill began. Other rows have none, and neither do backfills in files without this column.
    backfill_micros: Option<i64>,
    /// Whether it takes back the rows of earlier backfills with its key and event time.
    replaces: bool,
    /// Whether it sets all features, or deletes its key.
    is_whole: bool,
    value_region: Option<i32>,
    /// An erasure always is.
    is_needed: bool,
    /// See [`Winner::deletion_micros`].
    deletion_micros: Option<i64>,
    features: FeatureSet,
    file: usize,
    row: usize,
}

impl FoldedRow {
    fn has_features(&self) -> bool {
        self.features.iter().any(|bits| *bits != 0)
    }

    /// The order in which rows win. Among backfills, the known time counts first, and then the later backfill.
    const fn precedence(&self) -> (i64, i64, Option<i64>, Version) {
        let (_, is_backfill, _) = self.group;
        let known_micros = if is_backfill { self.known_micros } else { 0 };
        (self.version.0, known_micros, self.backfill_micros, self.version)
    }
}

/// Among the rows of one key and event time, those that a backfill has taken back neither set nor delete anything.
/// The row that takes them back also hides rows outside the fold, such as those in the files of another region.
/// It therefore stays, unless the key's later rows would hide those too.
fn apply_replacements(rows: &mut [FoldedRow], has_later_rows: bool) {
    let replacing = rows.iter().filter(|row| row.replaces);
    let replaced_before = replacing.filter_map(|row| row.backfill_micros).max();
    for row in rows {
        if row.backfill_micros < replaced_before {
            let (.., is_deletion) = &mut row.version;
            *is_deletion = false;
            row.features.fill(0);
        } else {
            row.is_needed |= row.replaces && !(row.is_whole && has_later_rows);
        }
    }
}

/// A row that decides the values of some features, or is the last deletion of its key.
pub(crate) struct Winner {
    pub file: usize,
    pub row: usize,
    /// For that deletion: the latest event time that it covers, and that no value of its key has.
    pub deletion_micros: Option<i64>,
    features: FeatureSet,
}

impl Winner {
    pub fn decides(&self, feature: usize) -> bool {
        self.features[feature / 64] & 1 << (feature % 64) != 0
    }
}

/// What a fold does with backfilled rows. It drops those that will never count.
#[derive(Default)]
pub(crate) struct FoldedBackfills {
    pub rules: BackfillRules,
    /// The backfills that may still be completed. Their rows stay, and displace no others.
    pub running: BTreeSet<i64>,
}

impl FoldedBackfills {
    /// This node's copy of the registry may be older than a backfill.
    fn is_undecided(&self, mark: BackfillMark) -> bool {
        matches!(mark, BackfillMark::Registered(id) if id > self.rules.last_id || self.running.contains(&id))
    }
}

/// Finds the rows of some files that still decide a value: the winner of each cell, and the last deletion.
/// If the rows of all keys do not fit in memory, it takes several passes over the files.
pub(crate) struct Fold {
    pub baselines: Baselines,
    pub backfills: FoldedBackfills,
    /// If set, a backfilled row has no values, and cancels the writes with its key and event time.
    pub backfills_cancel_writes: bool,
    key_count: usize,
    /// The index of each feature, by the name of its column. Features are the last columns.
    features: BTreeMap<String, usize>,
    remaining_passes: u128,
    pass_count: u128,
    next: (usize, usize),
    rows: Vec<FoldedRow>,
    /// For each file, which of its rows remain.
    remaining: Vec<BooleanBufferBuilder>,
    last_replacement_micros: Option<i64>,
}

impl Fold {
    pub fn new(table: &TableDefinition, row_counts: &[usize], max_bytes: usize) -> Self {
        let names = table.schema.fields().iter().map(|field| field.name().clone());
        let features: BTreeMap<_, _> =
            names.skip_while(|name| name != NULLS).skip(1).zip(0..).collect();
        let row_bytes = size_of::<FoldedRow>() + features.len() / 8;
        let pass_count =
            (row_counts.iter().sum::<usize>() * row_bytes).div_ceil(max_bytes).max(1) as u128;
        let all_rows = |count: &usize| {
            let mut bits = BooleanBufferBuilder::new(*count);
            bits.append_n(*count, true);
            bits
        };
        Self {
            baselines: Baselines::default(),
            backfills: FoldedBackfills::default(),
            backfills_cancel_writes: false,
            key_count: table.key_count,
            features,
            remaining_passes: pass_count,
            pass_count,
            next: (0, 0),
            rows: Vec::new(),
            remaining: row_counts.iter().map(all_rows).collect(),
            last_replacement_micros: None,
        }
    }

    /// Returns false after the last pass.
    pub const fn begin_pass(&mut self) -> bool {
        let has_pass = self.remaining_passes > 0;
        self.remaining_passes = self.remaining_passes.saturating_sub(1);
        has_pass
    }

    pub const fn begin_file(&mut self, index: usize) {
        self.next = (index, 0);
    }

    /// Adds the next rows of the file.
    pub fn add(&mut self, batch: &RecordBatch) {
        let (file, first_row) = self.next;
        let known_times = times(batch, KNOWN_TIME).expect("the table of a view has it");
        let mark_of = read_marks(batch);
        let erased = batch[ERASED].as_boolean();
        let value_regions = batch[VALUE_REGION].as_primitive::<Int32Type>();
        for (row, (key, version)) in identify(batch, self.key_count).enumerate() {
            let backfill_micros = mark_of(row).and_then(BackfillMark::time);
            let cancels = self.backfills_cancel_writes && mark_of(row).is_some();
            let mark = if cancels { None } else { mark_of(row) };
            if key % self.pass_count != self.remaining_passes
                || mark.is_some_and(|mark| self.backfills.is_undecided(mark))
            {
                continue;
            }
            if mark.is_some_and(|mark| !self.backfills.rules.counts(mark, version.0)) {
                self.remaining[file].set_bit(first_row + row, false);
                continue;
            }
            let mut features = self.find_set_features(batch, row);
            if cancels {
                features.fill(0);
            }
            let feature_count: u32 = features.iter().map(|bits| bits.count_ones()).sum();
            self.rows.push(FoldedRow {
                group: (key, mark.is_some(), self.baselines.find_end(batch, row)),
                version,
                known_micros: known_times[row],
                visible_micros: if erased.value(row) {
                    known_times[row]
                } else {
                    known_times[row].max(version.0)
                },
                backfill_micros,
                replaces: cancels || mark.is_some_and(|mark| self.backfills.rules.replaces(mark)),
                is_whole: version.3 || feature_count as usize == self.features.len(),
                value_region: value_regions.is_valid(row).then(|| value_regions.value(row)),
                is_needed: erased.value(row),
                deletion_micros: None,
                features,
                file,
                row: first_row + row,
            });
        }
        self.next.1 += batch.num_rows();
    }

    fn find_set_features(&self, batch: &RecordBatch, row: usize) -> FeatureSet {
        let columns = &batch.columns()[batch.num_columns() - self.features.len()..];
        let with_values = columns.iter().enumerate().filter(|(_, column)| column.is_valid(row));
        let nulls = batch[NULLS].as_list::<i32>().value(row);
        let with_nulls =
            nulls.as_string::<i32>().iter().filter_map(|name| self.features.get(name?).copied());
        let mut set: FeatureSet = repeat_n(0, self.features.len().div_ceil(64)).collect();
        for index in with_values.map(|(index, _)| index).chain(with_nulls) {
            set[index / 64] |= 1 << (index % 64);
        }
        set
    }

    pub fn end_pass(mut self) -> Self {
        for row in self.decide_rows().iter().filter(|row| !row.is_needed) {
            self.remaining[row.file].set_bit(row.row, false);
            self.last_replacement_micros =
                self.last_replacement_micros.max(Some(row.visible_micros));
        }
        self
    }

    /// Ends a pass, and returns its winners, in the order of the files.
    pub fn take_winners(&mut self) -> Vec<Winner> {
        let rows = self.decide_rows().into_iter();
        let rows = rows.filter(|row| row.has_features() || row.deletion_micros.is_some());
        let mut winners: Vec<_> = rows
            .map(|winner| Winner {
                file: winner.file,
                row: winner.row,
                deletion_micros: winner.deletion_micros,
                features: winner.features,
            })
            .collect();
        winners.sort_unstable_by_key(|winner| (winner.file, winner.row));
        winners
    }

    /// Leaves each row of the pass the features that it decides, and gives it the time after which
    /// all rows of its key are visible.
    fn decide_rows(&mut self) -> Vec<FoldedRow> {
        let mut rows = mem::take(&mut self.rows);
        rows.sort_unstable_by_key(|row| (row.group, Reverse(row.precedence()), row.known_micros));
        for group in rows.chunk_by_mut(|one, other| one.group == other.group) {
            let of_each_time = group.chunk_by_mut(|one, other| one.version.0 == other.version.0);
            for (index, rows) in of_each_time.enumerate() {
                apply_replacements(rows, index > 0);
            }
            let mut decided = BTreeMap::<Option<i32>, FeatureSet>::new();
            let mut is_deleted = false;
            let mut oldest_value_micros = i64::MAX;
            let last_visible_micros = group.iter().map(|row| row.visible_micros).max().unwrap_or(0);
            for row in group {
                let decided = decided
                    .entry(row.value_region)
                    .or_insert_with(|| repeat_n(0, row.features.len()).collect());
                for (decided, set) in decided.iter_mut().zip(&mut row.features) {
                    *set &= if is_deleted { 0 } else { !*decided };
                    *decided |= *set;
                    row.is_needed |= *set != 0;
                }
                if row.has_features() {
                    oldest_value_micros = row.version.0;
                }
                if row.version.3 && !is_deleted {
                    row.is_needed = true;
                    row.deletion_micros = Some(row.version.0.min(oldest_value_micros - 1));
                }
                row.visible_micros = last_visible_micros;
                is_deleted |= row.version.3;
            }
        }
        rows
    }

    /// After this time, the remaining rows give the same values as all rows. `None` if all remain.
    pub fn last_replacement_millis(&self) -> Option<u64> {
        self.last_replacement_micros.map(|micros| micros.cast_unsigned().div_ceil(1_000))
    }

    pub fn find_remaining(&self, file: usize, first_row: usize, count: usize) -> BooleanArray {
        (first_row..first_row + count)
            .map(|row| self.remaining[file].get_bit(row))
            .collect::<BooleanBuffer>()
            .into()
    }
}
