//! Finds the shards and regions for the rows of a backup. Pure.
//!
//! This cluster may have another number of shards than the backup, and its regions have other ids.

use crate::erasure::ListEntries;
use bytes::{Bytes, BytesMut};
use datapath::write::{
    primaries::rpc::shard_of,
    rows::RoutedRow,
    writer::{RowChange, WriteRow},
};
use proto::{
    codec::DecodeError,
    erasure::{Erasure, KeyDigest},
    id::{Position, ProjectId, RegionId},
    key::EntityKey,
    record::{RecordView, encode, seal},
    shard::Sharding,
};
use registry::{Catalog, catalog::CatalogView, restore::RestoreProgress};
use std::collections::BTreeMap;

/// Rows by destination.
#[derive(Debug, Default)]
pub(super) struct RoutedRows {
    /// Rows that this region holds.
    pub(super) own_region: Vec<(ProjectId, RoutedRow)>,
    /// Unchanged records for regions that hold views that this one does not.
    pub(super) other_regions: BTreeMap<RegionId, BytesMut>,
    /// The copies of erasures for this cluster's shards. They replace the copies in the backup.
    pub(super) erasure_copies: ListEntries,
    /// The number of those copies, and of rows whose views were removed while the backup was taken.
    pub(super) skipped: u64,
}

/// Routes concatenated records.
pub(super) fn route_rows(
    records: &Bytes,
    catalog: &Catalog,
    progress: &RestoreProgress,
    own_region_id: RegionId,
) -> Result<RoutedRows, DecodeError> {
    let mut rows = RoutedRows::default();
    let sharding = catalog.cluster_settings().map(|founding| founding.sharding);
    let mut rest = &records[..];
    while !rest.is_empty() {
        let record = RecordView::parse(rest)?;
        record.verify()?;
        rest = &rest[record.bytes().len()..];
        let view_and_sharding = catalog.view(record.row_set()).zip(sharding.as_ref());
        let Some((view, sharding)) = view_and_sharding else {
            rows.skipped += 1;
            continue;
        };
        if view.is_erasure_list()
            && let Some(digest) = KeyDigest::from_bytes(record.key())
        {
            if digest.is_copy() {
                rows.skipped += 1;
                continue;
            }
            let erasure = Erasure::from_record(&record, view.newest_schema())?;
            rows.erasure_copies.add_copies(view.row_set, digest, erasure, catalog);
        }
        let is_local = view.regions.contains(&own_region_id);
        if let Some(region) = view.regions.first().filter(|_| !is_local) {
            let records = rows.other_regions.entry(*region).or_default();
            records.extend_from_slice(record.bytes());
            continue;
        }
        let bytes = records.slice_ref(record.bytes());
        let mut row =
            route_row(with_local_regions(&bytes, &record, view, progress)?, view, sharding)?;
        row.row.row = rows.own_region.len() as u32;
        rows.own_region.push((view.definition.project, row));
    }
    Ok(rows)
}

pub(super) fn route_row(
    bytes: Bytes,
    view: &CatalogView,
    sharding: &Sharding,
) -> Result<RoutedRow, DecodeError> {
    let record = RecordView::parse(&bytes)?;
    let malformed = |error| DecodeError { format: "record of a backup", fault: error };
    let key = EntityKey::from_canonical(record.key());
    let shard = shard_of(view, &key, sharding);
    Ok(RoutedRow {
        shard: shard.ok_or(malformed("its key does not match the entity's key types"))?,
        residency: view.definition.residency,
        entry_bytes: bytes.len(),
        row: WriteRow {
            write: 0,
            row: 0,
            row_set: record.row_set(),
            schema: record.schema_version(),
            hash: key.hash(),
            key,
            event_time: Some(record.version().event_time),
            content: RowChange::Restore(bytes).into(),
        },
    })
}

/// Replaces the region ids of the backup with those of this cluster.
fn with_local_regions(
    bytes: &Bytes,
    record: &RecordView<'_>,
    view: &CatalogView,
    progress: &RestoreProgress,
) -> Result<Bytes, DecodeError> {
    if progress.region_ids.iter().all(|(backup_region, local_region)| backup_region == local_region)
    {
        return Ok(bytes.clone());
    }
    let malformed = |error| DecodeError { format: "record of a backup", fault: error };
    let schema = view.schema(record.schema_version());
    let schema = schema.ok_or(malformed("its schema is not in the backup"))?;
    let row = record.to_row(schema)?;
    let row = row.map_regions(|backup_region| progress.map_region(backup_region));
    let encoded = encode(&row, record.kind(), record.key(), schema);
    let mut encoded = encoded.map_err(|_| malformed("it cannot be encoded"))?;
    seal(&mut encoded.bytes, Position(0));
    Ok(encoded.bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{ClusterId, RowSetId, SchemaVersion},
        name::Name,
        record::RecordKind,
        row::{Cell, CellValue, RegionalValue, Row},
        shard::ShardHashAlgorithm,
        time::EventTime,
        version::CellVersion,
    };
    use registry::{
        Registry, RegistryCommand, RegistryRequest, parse_yaml, region, restore::RestoreSource,
    };
    use smallvec::SmallVec;
    use std::collections::BTreeSet;

    const DEFINITIONS: &str = "
project: shop
entities: [{ name: customer, keys: [{ name: id, type: int64 }] }]
views:
  - { name: counts, entity: customer, features: [{ name: n, type: int64, combine: sum }] }
  - { name: local, entity: customer, regions: [us], features: [{ name: n, type: int64 }] }
";

    fn initialized_registry(regions: &[&str], shards: u16) -> Registry {
        let settings = |name: &&str| region::RegionConfig {
            name: Name::new(name).unwrap(),
            copies: 1,
            min_in_sync: 1,
            durability: region::Durability::Fsync,
            kafka: None,
            objects: None,
        };
        let mut registry = Registry::default();
        let founding = region::ClusterSettings {
            id: ClusterId(1),
            name: "test".into(),
            sharding: Sharding {
                shards,
                seed: shards.into(),
                algorithm: ShardHashAlgorithm::Xxh3Multiply,
            },
            transport: region::LinkTransport::Direct,
            max_offset_millis: 500,
            max_future_millis: 300_000,
        };
        let request = RegistryRequest::CreateCluster {
            settings: founding,
            regions: regions.iter().map(settings).collect(),
            security: None,
            format: Default::default(),
        };
        change(&mut registry, request);
        registry
    }

    fn change(registry: &mut Registry, request: RegistryRequest) {
        registry.apply(RegistryCommand {
            idempotency_key: None,
            author: "test".into(),
            at_millis: 1,
            request,
        });
    }

    /// A cluster with the regions us and eu that restores a backup of a cluster with eu and us.
    fn restored_catalog() -> Catalog {
        let mut backed_up = initialized_registry(&["eu", "us"], 4);
        let apply = RegistryRequest::Apply {
            definitions: parse_yaml("x", DEFINITIONS).unwrap(),
            prune: false,
            expect_revision: None,
            breaking_changes: Default::default(),
            keeps_removed_rows: true,
        };
        change(&mut backed_up, apply);
        let mut registry = initialized_registry(&["us", "eu"], 64);
        let source = RestoreSource { id: "a".into(), part_count: 1 };
        let backup_registry = Box::new(Registry::from_backup(&backed_up.to_backup()).unwrap());
        let restore = RegistryRequest::Restore { source, registry: backup_registry };
        change(&mut registry, restore);
        Catalog::from_registry(&registry, &Catalog::default())
    }

    /// A row with a value of each region in the backup.
    fn record(catalog: &Catalog, view: u32, customer: i64) -> Vec<u8> {
        let version = |origin| CellVersion {
            event_time: EventTime::saturating(5),
            write_time: Hlc(7),
            origin: RegionId(origin),
        };
        let content = || CellValue::Value(vec![1; 8].into());
        let regional_value = |region| RegionalValue {
            region: RegionId(region),
            version: version(region),
            content: content(),
        };
        let cell = match view {
            1 => Cell::Regional(SmallVec::from([regional_value(1), regional_value(2)])),
            _ => Cell::Latest { version: version(2), content: content() },
        };
        let row = Row { deletion_mark: None, deletion: None, cells: vec![Some(cell)] };
        let mut key = EntityKey::new();
        key.push_number(customer).unwrap();
        let schema = catalog.view(RowSetId(view)).unwrap().newest_schema();
        let mut record = encode(&row, RecordKind::Image, key.as_bytes(), schema).unwrap();
        seal(&mut record.bytes, Position(3));
        record.bytes
    }

    #[test]
    fn rows_are_routed_to_new_shards_with_the_region_ids_of_this_cluster() {
        let catalog = restored_catalog();
        let progress = catalog.registry().restore_progress.as_deref().unwrap();
        let records: Vec<u8> =
            (0..100).flat_map(|customer| record(&catalog, 1, customer)).collect();
        let rows = route_rows(&records.into(), &catalog, progress, RegionId(2)).unwrap();
        assert_eq!((rows.own_region.len(), rows.skipped), (100, 0));
        let shards: BTreeSet<u16> = rows.own_region.iter().map(|(_, row)| row.shard.0).collect();
        assert!(shards.len() > 40, "{shards:?}");
        let schema = catalog.view(RowSetId(1)).unwrap().schema(SchemaVersion(1));
        for (_, row) in rows.own_region {
            let Some(RowChange::Restore(record)) = row.row.content.change().cloned() else {
                panic!("the change is no restore");
            };
            let record = RecordView::parse(&record).unwrap();
            record.verify().unwrap();
            let row = record.to_row(schema.unwrap()).unwrap();
            let Some(Some(Cell::Regional(regional_values))) = row.cells.first() else {
                panic!("the cell has no regional values");
            };
            // In the backup eu has the id 1, here 2. Each region continues with its own count.
            let regions = regional_values
                .iter()
                .map(|regional_value| (regional_value.region.0, regional_value.version.origin.0));
            assert!(regions.eq([(1, 1), (2, 2)]));
        }
    }

    #[test]
    fn rows_that_this_region_does_not_hold_are_routed_to_one_that_does() {
        let catalog = restored_catalog();
        let progress = catalog.registry().restore_progress.as_deref().unwrap();
        let records: Bytes = record(&catalog, 2, 1).into();
        let us = RegionId(1);
        let eu = RegionId(2);
        let rows = route_rows(&records, &catalog, progress, eu).unwrap();
        assert_eq!(rows.other_regions[&us], records);
        assert_eq!(route_rows(&records, &catalog, progress, us).unwrap().own_region.len(), 1);
        let truncated = records.slice(..records.len() - 16);
        assert!(route_rows(&truncated, &catalog, progress, us).is_err());
    }
}
