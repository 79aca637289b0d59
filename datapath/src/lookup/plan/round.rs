//! Plans one round of reads, and maps the rows that it fetched to the rows of the response.
//!
//! Most lookups have a single round, in which key *n* fills row *n*. A view whose key comes from a
//! feature is read in a round after that feature. Such keys often repeat, for example when 500
//! articles have 20 categories, so each of them is read once and then copied to its rows.

use super::{LookupPlan, RequestColumns, response_too_large_error};
use crate::{
    admission::LookupMemory,
    error::ApiError,
    keys::ShardLocator,
    lookup::{
        assemble::{GroupRows, ServedColumn},
        fetch::{EntityRead, EntityRows, KeyBatch, ValidatedRows},
        log::LoggedKeys,
        select::{EntityGroup, FeatureSelection, ValueOrigin},
        staging::StagedRows,
    },
};
use hashbrown::HashTable;
use proto::{id::ShardId, key::EntityKey, limits::MESSAGE_BYTES, shard::Sharding};
use registry::catalog::FeatureSource;
use std::{collections::BTreeMap, mem, ops::Range, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

/// The rows to read in one round.
pub struct RoundPlan<'a> {
    /// The shards to read, in the order in which the keys first need them.
    pub shards: Vec<ShardId>,
    /// The keys and views to read, for each entity group of the round.
    pub reads: Vec<EntityRead>,
    mappings: Vec<RowMapping<'a>>,
}

/// How the keys of one entity group fill the rows of the response.
struct RowMapping<'a> {
    group: &'a EntityGroup,
    /// The key of each row. `None` if key *n* fills row *n*.
    row_keys: Option<Vec<RowKey>>,
    /// The keys, if they are not read because none of the group's selected features is built.
    unread_keys: Option<KeyBatch>,
}

#[derive(Debug, Clone, Copy)]
enum RowKey {
    /// The index among the keys that are read.
    Index(u32),
    /// A join key has no value, so no stored row can match.
    Null,
    /// A join key comes from a feature that could not be read.
    Unavailable,
}

impl<'a> RoundPlan<'a> {
    /// Plans the reads of some groups. `key_columns` has the values of the features that supply
    /// their keys, by [`ValueOrigin::Feature`].
    pub fn new(
        selection: &'a FeatureSelection,
        plan: &LookupPlan<'_>,
        groups: Range<usize>,
        key_columns: &BTreeMap<usize, ServedColumn<'_>>,
        sharding: &Sharding,
    ) -> Result<Self, ApiError> {
        let mut shards = ShardNumbering::new(sharding);
        let mut reads = Vec::with_capacity(groups.len());
        let mut mappings = Vec::with_capacity(groups.len());
        for index in groups {
            let group = &selection.groups[index];
            let FeatureSource::View { entity, .. } = selection.source_of(group) else {
                unreachable!("a round contains only views");
            };
            let row_count = plan.row_count_of(index);
            let built_layout = |view: &usize| selection.views[*view].built_layout.clone();
            let mut collector = KeyCollector {
                locator: ShardLocator { project: selection.project, entity, sharding },
                shards: &mut shards,
                given: &plan.given_keys[index],
                row_count,
                read: EntityRead {
                    entity: entity.id,
                    keys: KeyBatch::with_capacity(row_count),
                    hashes: Vec::with_capacity(row_count),
                    shard_indexes: Vec::with_capacity(row_count),
                    views: group.views.iter().filter_map(built_layout).collect(),
                },
            };
            let row_keys = if group.key_features().next().is_some() {
                Some(collector.add_keys_from_features(&group.key_origins, key_columns))
            } else {
                collector.add_given_keys()?
            };
            let mut read = collector.read;
            let unread_keys = read.views.is_empty().then(|| mem::take(&mut read.keys));
            reads.push(read);
            mappings.push(RowMapping { group, row_keys, unread_keys });
        }
        Ok(Self { shards: shards.shards, reads, mappings })
    }

    /// Returns the rows of each group, numbered as the response numbers them. Rows that did not
    /// need to be read are added as if a node had returned them.
    pub fn complete_rows(
        &self,
        selection: &FeatureSelection,
        fetched: ValidatedRows,
        memory: &LookupMemory,
    ) -> Result<Vec<GroupRows>, ApiError> {
        let new_group = |unavailable_rows| GroupRows { parts: Vec::new(), unavailable_rows };
        let mut groups: Vec<GroupRows> = fetched.missing_keys.into_iter().map(new_group).collect();
        for node_rows in fetched.node_rows {
            for (group, part) in groups.iter_mut().zip(node_rows.groups) {
                group.parts.push(part);
            }
        }
        for (rows, mapping) in groups.iter_mut().zip(&self.mappings) {
            if selection.has_unbuilt_features {
                mapping.add_unbuilt_columns(selection, rows);
            }
            mapping.renumber_rows(selection, rows, memory)?;
        }
        Ok(groups)
    }

    /// Lists the key that each row used, for each group. `reads` are those that were planned.
    pub fn list_logged_keys(&self, reads: &[EntityRead]) -> impl Iterator<Item = LoggedKeys> {
        self.mappings.iter().zip(reads).map(|(mapping, read)| {
            let keys = mapping.unread_keys.as_ref().unwrap_or(&read.keys);
            let Some(row_keys) = &mapping.row_keys else {
                return LoggedKeys { keys: keys.clone(), rows: (0..).take(keys.len()).collect() };
            };
            let mut logged = LoggedKeys { keys: KeyBatch::default(), rows: Vec::new() };
            for (row, row_key) in (0..).zip(row_keys) {
                if let RowKey::Index(index) = row_key {
                    logged.keys.push_canonical(keys.get(*index as usize));
                    logged.rows.push(row);
                }
            }
            logged
        })
    }
}

impl RowMapping<'_> {
    /// Gives the fetched rows empty columns for the features that are not built.
    fn add_unbuilt_columns(&self, selection: &FeatureSelection, rows: &mut GroupRows) {
        for part in &mut rows.parts {
            for (index, view) in self.group.views.iter().enumerate() {
                let selected = &selection.views[*view];
                let layout = Arc::clone(&selected.layout);
                if selected.built_layout.is_none() {
                    let mut unread = StagedRows::with_capacity(layout, part.keys.len());
                    part.keys.iter().for_each(|_| unread.push_unavailable());
                    part.views.insert(index, unread);
                } else if selected.built_column_count() < layout.columns().len() {
                    part.views[index].append_empty_columns(layout);
                }
            }
        }
        if let Some(keys) = &self.unread_keys {
            rows.unavailable_rows = (0..).take(keys.len()).collect();
        }
    }

    /// Turns the indexes of keys into those of rows, and repeats the rows that several of them share.
    fn renumber_rows(
        &self,
        selection: &FeatureSelection,
        rows: &mut GroupRows,
        memory: &LookupMemory,
    ) -> Result<(), ApiError> {
        let Some(row_keys) = &self.row_keys else {
            return Ok(());
        };
        // For each key that was returned: the index of its part, and of its staged row there.
        let mut places = vec![None; row_keys.len()];
        for (part_index, part) in rows.parts.iter_mut().enumerate() {
            for (staged_row, key) in part.keys.drain(..).enumerate() {
                places[key as usize] = Some((part_index, staged_row));
            }
        }
        let mut staged_rows_by_part = vec![Vec::new(); rows.parts.len()];
        let mut null_rows = Vec::new();
        rows.unavailable_rows.clear();
        for (row, row_key) in (0..).zip(row_keys) {
            match row_key {
                RowKey::Index(key) => match places[*key as usize] {
                    Some((part_index, staged_row)) => {
                        rows.parts[part_index].keys.push(row);
                        staged_rows_by_part[part_index].push(staged_row);
                    }
                    None => rows.unavailable_rows.push(row),
                },
                RowKey::Null => null_rows.push(row),
                RowKey::Unavailable => rows.unavailable_rows.push(row),
            }
        }
        let mut repeated_bytes = 0;
        for (part, staged_rows) in rows.parts.iter_mut().zip(&staged_rows_by_part) {
            // Keys are numbered as they first occur, so without repeats the rows are in order.
            for staged in part.views.iter_mut().filter(|view| view.row_count() < staged_rows.len())
            {
                let bytes = staged.count_value_bytes(staged_rows);
                repeated_bytes += bytes;
                if repeated_bytes > MESSAGE_BYTES {
                    return Err(response_too_large_error());
                }
                memory.add(2 * bytes + staged.count_cell_bytes(staged_rows))?;
                staged.repeat_rows(staged_rows);
            }
        }
        if !null_rows.is_empty() {
            let absent_rows = |view: &usize| {
                let layout = Arc::clone(&selection.views[*view].layout);
                let mut staged = StagedRows::with_capacity(layout, null_rows.len());
                null_rows.iter().for_each(|_| staged.push_absent());
                staged
            };
            let views = self.group.views.iter().map(absent_rows).collect();
            rows.parts.push(EntityRows { keys: null_rows, views });
        }
        Ok(())
    }
}

/// Builds the keys of one entity group, and finds their shards.
struct KeyCollector<'a> {
    locator: ShardLocator<'a>,
    shards: &'a mut ShardNumbering,
    given: &'a RequestColumns<'a>,
    row_count: usize,
    read: EntityRead,
}

impl KeyCollector<'_> {
    /// Adds the keys that the caller gave. Returns the key of each row if some of them are null.
    fn add_given_keys(&mut self) -> Result<Option<Vec<RowKey>>, ApiError> {
        let given = self.given;
        let mut row_keys = given.has_nulls().then(|| vec![RowKey::Null; self.row_count]);
        let mut key = EntityKey::new();
        for row in 0..self.row_count {
            if row_keys.is_some() && given.has_null_in(row) {
                continue;
            }
            let shard = self.locator.replace_and_locate(&mut key, |key_index, key| {
                given.append_to_key(key_index, row, key)
            })?;
            let index = self.push(&key, shard);
            if let Some(row_keys) = &mut row_keys {
                row_keys[row] = RowKey::Index(index);
            }
        }
        Ok(row_keys)
    }

    /// Adds each distinct key once, and returns the key of each row.
    fn add_keys_from_features(
        &mut self,
        origins: &[ValueOrigin],
        key_columns: &BTreeMap<usize, ServedColumn<'_>>,
    ) -> Vec<RowKey> {
        let given = self.given;
        let features: Vec<_> =
            origins.iter().filter_map(|origin| key_columns.get(&origin.feature()?)).collect();
        let mut known_keys = HashTable::<(u64, u32)>::with_capacity(self.row_count);
        let mut key = EntityKey::new();
        let mut row_keys = Vec::with_capacity(self.row_count);
        for row in 0..self.row_count {
            if features.iter().any(|feature| feature.is_unavailable(row)) {
                row_keys.push(RowKey::Unavailable);
                continue;
            }
            key.clear();
            // A value that is too long for a key counts as null, because no stored row can have it.
            let is_complete = !given.has_null_in(row)
                && origins.iter().all(|origin| match origin {
                    ValueOrigin::Request(index) => {
                        given.append_to_key(*index, row, &mut key).is_ok()
                    }
                    ValueOrigin::Feature(index) => key_columns[index].append_to_key(row, &mut key),
                });
            if !is_complete {
                row_keys.push(RowKey::Null);
                continue;
            }
            let hash = xxh3_64(key.as_bytes());
            let is_same_key =
                |(_, index): &(u64, u32)| self.read.keys.get(*index as usize) == key.as_bytes();
            let entry = known_keys.entry(hash, is_same_key, |(hash, _)| *hash);
            let entry =
                entry.or_insert_with(|| (hash, self.push(&key, self.locator.shard_of(&key))));
            row_keys.push(RowKey::Index(entry.get().1));
        }
        row_keys
    }

    /// Adds a key, and returns its index.
    #[inline]
    fn push(&mut self, key: &EntityKey, shard: ShardId) -> u32 {
        let index = self.read.keys.len() as u32;
        self.read.keys.push(key);
        if !self.read.views.is_empty() {
            self.read.hashes.push(key.hash());
            self.read.shard_indexes.push(self.shards.index_of(shard));
        }
        index
    }
}

/// Numbers the shards that a lookup reads.
struct ShardNumbering {
    shards: Vec<ShardId>,
    /// For each shard of the cluster, its number from 1; 0 if the lookup does not read it.
    numbers: Vec<u16>,
}

impl ShardNumbering {
    fn new(sharding: &Sharding) -> Self {
        let shard_count = sharding.shard_ids().count();
        Self { shards: Vec::with_capacity(shard_count), numbers: vec![0; shard_count] }
    }

    /// Returns the index of `shard` in the list of shards, to which it is added if necessary.
    fn index_of(&mut self, shard: ShardId) -> u16 {
        let number = &mut self.numbers[usize::from(shard.0)];
        if *number == 0 {
            self.shards.push(shard);
            *number = u16::try_from(self.shards.len()).expect("shards are counted in 16 bits");
        }
        *number - 1
    }
}
