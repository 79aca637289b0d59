//! Plans one round of reads, and maps the rows that it fetched to the rows of the response.
//!
//! Keys often repeat, for example when 500 articles have 20 categories. Each distinct key is
//! therefore read once, and all of its rows in the response refer to the same staged row.

use super::{LookupPlan, RequestColumns, response_too_large_error};
use crate::{
    admission::LookupMemory,
    error::ApiError,
    keys::ShardLocator,
    lookup::{
        assemble::{GroupRows, ServedColumn},
        fetch::{EntityRead, EntityRows, KeyBatch, NodeRows},
        log::LoggedKeys,
        select::{EntityGroup, FeatureSelection, ValueOrigin},
        staging::StagedRows,
    },
};
use hashbrown::HashTable;
use proto::{
    id::ShardId,
    key::{EntityKey, KeyHash},
    limits::MESSAGE_BYTES,
    shard::Sharding,
};
use registry::catalog::FeatureSource;
use std::{collections::BTreeMap, mem, ops::Range, sync::Arc};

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
    /// The index of the group in the selection.
    group_index: usize,
    /// The key of each row.
    row_keys: Vec<RowKey>,
    /// The number of distinct keys.
    key_count: usize,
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
                known_keys: HashTable::with_capacity(row_count),
                read: EntityRead {
                    entity: entity.id,
                    keys: KeyBatch::with_capacity(row_count),
                    hashes: Vec::with_capacity(row_count),
                    shard_indexes: Vec::with_capacity(row_count),
                    views: group.views.iter().filter_map(built_layout).collect(),
                },
            };
            let row_keys = if group.key_features().next().is_some() {
                collector.add_keys_from_features(&group.key_origins, key_columns)
            } else {
                collector.add_given_keys()?
            };
            let mut read = collector.read;
            let key_count = read.keys.len();
            let unread_keys = read.views.is_empty().then(|| mem::take(&mut read.keys));
            reads.push(read);
            mappings.push(RowMapping {
                group,
                group_index: index,
                row_keys,
                key_count,
                unread_keys,
            });
        }
        Ok(Self { shards: shards.shards, reads, mappings })
    }

    /// Joins what the nodes returned, and finds the staged row for each row of the response.
    pub fn complete_rows(
        &self,
        selection: &FeatureSelection,
        mut fetched: Vec<NodeRows>,
        memory: &LookupMemory,
    ) -> Result<Vec<GroupRows>, ApiError> {
        let complete_group = |(group, mapping): (usize, &RowMapping<'_>)| {
            let parts = fetched.iter_mut().map(|rows| &mut rows.groups[group]);
            let rows = mapping.complete_rows(selection, parts);
            if mapping.key_count < mapping.row_keys.len() {
                count_repeated_values(&rows, memory)?;
            }
            Ok(rows)
        };
        self.mappings.iter().enumerate().map(complete_group).collect()
    }

    /// Lists the key that each row used, for each group. `reads` are those that were planned.
    pub fn list_logged_keys(&self, plan: &LookupPlan<'_>, reads: &[EntityRead]) -> Vec<LoggedKeys> {
        let list_keys = |(mapping, read): (&RowMapping<'_>, &EntityRead)| {
            let keys = mapping.unread_keys.as_ref().unwrap_or(&read.keys);
            let given = &plan.given_keys[mapping.group_index];
            let mut logged = LoggedKeys::default();
            for (row, row_key) in mapping.row_keys.iter().enumerate() {
                if let RowKey::Index(index) = row_key {
                    logged.keys.push_canonical(keys.get(*index as usize));
                    logged.null_bits.push(0);
                } else {
                    let (key, null_bits) = mapping.build_incomplete_key(given, row);
                    logged.keys.push(&key);
                    logged.null_bits.push(null_bits);
                }
            }
            logged
        };
        self.mappings.iter().zip(reads).map(list_keys).collect()
    }
}

impl RowMapping<'_> {
    /// Returns the values that the caller gave for a key that was not read, and a bit for each other
    /// join key. They are logged because an erasure must find a pair by its user, even without an item.
    fn build_incomplete_key(&self, given: &RequestColumns<'_>, row: usize) -> (EntityKey, u8) {
        let origins = &self.group.key_origins;
        let mut key = EntityKey::new();
        let mut null_bits = 0;
        for position in 0..origins.len().max(given.columns.len()) {
            // The origins are only listed if a feature supplies one of the keys.
            let origin = origins.get(position).copied().unwrap_or(ValueOrigin::Request(position));
            let mut longer_key = key.clone();
            if let ValueOrigin::Request(index) = origin
                && !given.is_null(index, row)
                && given.append_to_key(index, row, &mut longer_key).is_ok()
            {
                key = longer_key;
            } else {
                null_bits |= 1 << position;
            }
        }
        (key, null_bits)
    }

    /// Takes the rows out of `parts`, which are what each node returned for this group.
    fn complete_rows<'p>(
        &self,
        selection: &FeatureSelection,
        parts: impl Iterator<Item = &'p mut EntityRows>,
    ) -> GroupRows {
        let mut staged_rows_by_key = vec![None; self.key_count];
        let mut fetched_count = 0;
        let mut fetched_views = Vec::new();
        for part in parts.filter(|part| !part.keys.is_empty()) {
            for (staged_row, key) in (fetched_count..).zip(&part.keys) {
                staged_rows_by_key[*key as usize] = Some(staged_row);
            }
            fetched_count += part.keys.len() as u32;
            let views = mem::take(&mut part.views);
            if fetched_views.is_empty() {
                fetched_views = views;
            } else {
                for (joined, rows) in fetched_views.iter_mut().zip(&views) {
                    joined.append(rows);
                }
            }
        }
        let mut views = self.add_unbuilt_columns(selection, fetched_views, fetched_count);

        // All rows with a null key share one more staged row, and so do all that could not be read.
        let mut add_row = |push: fn(&mut StagedRows)| {
            views.iter_mut().for_each(push);
            views[0].row_count() as u32 - 1
        };
        let mut absent_row = None;
        let mut unavailable_row = None;
        let find_staged_row = |row_key: &RowKey| {
            let fetched_row = match row_key {
                RowKey::Index(key) => staged_rows_by_key[*key as usize],
                RowKey::Null => {
                    return *absent_row.get_or_insert_with(|| add_row(StagedRows::push_absent));
                }
                RowKey::Unavailable => None,
            };
            fetched_row.unwrap_or_else(|| {
                *unavailable_row.get_or_insert_with(|| add_row(StagedRows::push_unavailable))
            })
        };
        let staged_rows = self.row_keys.iter().map(find_staged_row).collect();
        GroupRows { views, staged_rows }
    }

    /// Returns the rows of all views of the group, with empty columns for the features that are not
    /// built. `fetched` has `row_count` rows of each view that was read, or nothing if no row arrived.
    fn add_unbuilt_columns(
        &self,
        selection: &FeatureSelection,
        fetched: Vec<StagedRows>,
        row_count: u32,
    ) -> Vec<StagedRows> {
        let mut fetched = fetched.into_iter();
        let complete_view = |view: &usize| {
            let selected = &selection.views[*view];
            let layout = || Arc::clone(&selected.layout);
            let Some(mut rows) = selected.built_layout.as_ref().and_then(|_| fetched.next()) else {
                let mut unread = StagedRows::with_capacity(layout(), row_count as usize);
                (0..row_count).for_each(|_| unread.push_unavailable());
                return unread;
            };
            if selected.built_column_count() < selected.layout.columns().len() {
                rows.append_empty_columns(layout());
            }
            rows
        };
        self.group.views.iter().map(complete_view).collect()
    }
}

/// The fetch has counted each key once, but the response contains its values for each of its rows.
/// They count twice, because they are gathered into columns and then encoded.
fn count_repeated_values(rows: &GroupRows, memory: &LookupMemory) -> Result<(), ApiError> {
    let bytes: usize =
        rows.views.iter().map(|view| view.count_value_bytes(&rows.staged_rows)).sum();
    if bytes > MESSAGE_BYTES {
        return Err(response_too_large_error());
    }
    Ok(memory.add(2 * bytes)?)
}

/// Builds the keys of one entity group, and finds their shards.
struct KeyCollector<'a> {
    locator: ShardLocator<'a>,
    shards: &'a mut ShardNumbering,
    given: &'a RequestColumns<'a>,
    row_count: usize,
    /// The hash and the index of each key in `read`.
    known_keys: HashTable<(KeyHash, u32)>,
    read: EntityRead,
}

impl KeyCollector<'_> {
    /// Adds the keys that the caller gave, and returns the key of each row.
    fn add_given_keys(&mut self) -> Result<Vec<RowKey>, ApiError> {
        let given = self.given;
        let has_nulls = given.has_nulls();
        let mut row_keys = Vec::with_capacity(self.row_count);
        let mut key = EntityKey::new();
        for row in 0..self.row_count {
            if has_nulls && given.has_null_in(row) {
                row_keys.push(RowKey::Null);
                continue;
            }
            key.clear();
            for key_index in 0..given.columns.len() {
                given.append_to_key(key_index, row, &mut key)?;
            }
            row_keys.push(self.find_or_add(&key));
        }
        Ok(row_keys)
    }

    /// Adds the keys that come from features, and returns the key of each row.
    fn add_keys_from_features(
        &mut self,
        origins: &[ValueOrigin],
        key_columns: &BTreeMap<usize, ServedColumn<'_>>,
    ) -> Vec<RowKey> {
        let given = self.given;
        let features: Vec<_> =
            origins.iter().filter_map(|origin| key_columns.get(&origin.feature()?)).collect();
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
            row_keys.push(if is_complete { self.find_or_add(&key) } else { RowKey::Null });
        }
        row_keys
    }

    /// Adds a key to the read, unless an earlier row has it too.
    #[inline]
    fn find_or_add(&mut self, key: &EntityKey) -> RowKey {
        let read = &mut self.read;
        let hash = key.hash();
        let is_same_key = |(known_hash, index): &(KeyHash, u32)| {
            *known_hash == hash && read.keys.get(*index as usize) == key.as_bytes()
        };
        let entry = self.known_keys.entry(hash.0, is_same_key, |(hash, _)| hash.0);
        let entry = entry.or_insert_with(|| {
            let index = read.keys.len() as u32;
            read.keys.push(key);
            if !read.views.is_empty() {
                read.hashes.push(hash);
                read.shard_indexes.push(self.shards.index_of(self.locator.shard_of(key)));
            }
            (hash, index)
        });
        RowKey::Index(entry.get().1)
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
