//! Computes the digests of this node's rows for consistency checks. The digest of a hash range is
//! cached until one of its rows is written, so checking a shard without writes reads no rows.

use super::messages::{RowListing, RowSetDigest, ShardDigest};
use crate::{
    erasure::find_erasure,
    shard::write_preparer::{CommittedRows, DiskAccess},
};
use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use proto::{
    erasure::{Erasure, KeyDigest},
    event_stream::{StreamRowKey, StreamRowKind},
    id::{Position, ResidencyId, Revision, RowSetId, ShardId},
    record::{RecordKind, RecordView, encode},
};
use registry::{Catalog, catalog::CatalogView};
use replication::link::RowDigest;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use store::{HASH_RANGES, HashRangeSet, HashRangeWrites, RowSetScan, Store, hash_range_of};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The approximate size of the rows that are in memory at once.
const PAGE_BYTES: usize = 1 << 20;
/// The approximate limit on the records in one response. The checker requests the others again.
const MAX_RECORDS_BYTES: usize = 4 << 20;
/// The cached digests of a shard's hash ranges.
#[derive(Default)]
pub(super) struct DigestCache {
    revision: Revision,
    /// Identifies the incarnation of the local replica that the digests were read from: it changes
    /// when the replica is reset.
    started: u64,
    /// The digests by hash range; `None` if the range must be read.
    ranges: Vec<Option<HashRangeDigests>>,
}

/// The digests of the rows in one hash range.
struct HashRangeDigests {
    /// The log position at which the rows were read.
    applied: Position,
    digests: BTreeMap<ResidencyId, RowSetDigest>,
}

/// The rows of a shard in this node's store, interpreted with one revision of the definitions.
pub(super) struct LocalRows {
    pub(super) store: Arc<Store>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) shard: ShardId,
}

impl DigestCache {
    /// Drops the digests that are out of date.
    fn drop_outdated(&mut self, revision: Revision, writes: &HashRangeWrites) {
        if (self.revision, self.started) != (revision, writes.reset_group) || self.ranges.is_empty()
        {
            *self = Self {
                revision,
                started: writes.reset_group,
                ranges: (0..HASH_RANGES).map(|_| None).collect(),
            };
        }
        for (hash_range, digests) in (0..=u8::MAX).zip(&mut self.ranges) {
            *digests = digests
                .take()
                .filter(|cached| writes.is_unchanged_since(hash_range, cached.applied));
        }
    }

    /// The hash ranges without cached digests.
    fn missing_ranges(&self) -> HashRangeSet {
        let ranges = (0..=u8::MAX).zip(&self.ranges);
        ranges.filter(|(_, digests)| digests.is_none()).map(|(hash_range, _)| hash_range).collect()
    }

    fn by_residency(&self) -> BTreeMap<ResidencyId, Vec<RowSetDigest>> {
        let mut digests: BTreeMap<ResidencyId, Vec<RowSetDigest>> = BTreeMap::new();
        for (hash_range, range_digests) in self.ranges.iter().enumerate() {
            for (residency, digest) in range_digests.iter().flat_map(|range| &range.digests) {
                let residency_digests = digests.entry(*residency);
                residency_digests.or_insert_with(|| vec![RowSetDigest::default(); HASH_RANGES])
                    [hash_range] = *digest;
            }
        }
        digests
    }
}

impl LocalRows {
    /// Returns the digests of all hash ranges. It reads only the ranges that were written since
    /// they were cached.
    pub(super) fn digests(&self, cache: &mut DigestCache) -> anyhow::Result<ShardDigest> {
        let revision = self.catalog.revision();
        cache.drop_outdated(revision, &self.store.hash_range_writes(self.shard));
        let ranges = cache.missing_ranges();
        if !ranges.is_empty() {
            let scan =
                self.scan(self.catalog.views().map(|view| view.row_set).collect(), ranges)?;
            let applied = scan.applied_position();
            let mut digests = vec![BTreeMap::<ResidencyId, RowSetDigest>::new(); HASH_RANGES];
            self.for_each_row(scan, |residency, hash, RowDigest { digest, .. }, _| {
                if digest != 0 {
                    let of_range = digests[usize::from(hash_range_of(hash))].entry(residency);
                    of_range.or_default().add(RowSetDigest { rows: 1, hash: digest });
                }
                true
            })?;
            for range in ranges.iter().map(usize::from) {
                let digests = std::mem::take(&mut digests[range]);
                cache.ranges[range] = Some(HashRangeDigests { applied, digests });
            }
        }
        Ok(ShardDigest { revision, in_sync: BTreeSet::new(), digests: cache.by_residency() })
    }

    /// Lists all rows of some hash ranges.
    pub(super) fn rows(
        &self,
        residency: ResidencyId,
        hash_ranges: HashRangeSet,
    ) -> anyhow::Result<RowListing> {
        let scan = self.scan(self.views_in_residency(residency), hash_ranges)?;
        let mut listing = RowListing {
            revision: self.catalog.revision(),
            applied: scan.applied_position(),
            // Read after the scan began, so it covers every tombstone that was collected before.
            collected: self.store.tombstone_watermarks(self.shard).collected,
            ..RowListing::default()
        };
        self.for_each_row(scan, |_, hash, row_digest, _| {
            // Two keys with the same hash count as one row.
            let listed = listing.rows.entry(hash).or_default();
            listed.digest = listed.digest.wrapping_add(row_digest.digest);
            listed.newest = listed.newest.max(row_digest.newest);
            true
        })?;
        Ok(listing)
    }

    /// Returns the records of some rows, as far as they fit into one response.
    pub(super) fn records(
        &self,
        residency: ResidencyId,
        hashes: &BTreeSet<u64>,
    ) -> anyhow::Result<Bytes> {
        let hash_ranges = hashes.iter().map(|hash| hash_range_of(*hash)).collect();
        let scan = self.scan(self.views_in_residency(residency), hash_ranges)?;
        let mut records = BytesMut::new();
        self.for_each_row(scan, |_, hash, _, record| {
            if hashes.contains(&hash) {
                records.extend_from_slice(record.bytes());
            }
            records.len() < MAX_RECORDS_BYTES
        })?;
        Ok(records.freeze())
    }

    fn views_in_residency(&self, residency: ResidencyId) -> BTreeSet<RowSetId> {
        self.catalog
            .views()
            .filter(|view| view.definition.residency == residency)
            .map(|view| view.row_set)
            .collect()
    }

    fn scan(
        &self,
        views: BTreeSet<RowSetId>,
        hash_ranges: HashRangeSet,
    ) -> anyhow::Result<RowSetScan> {
        Ok(self
            .store
            .scan_row_sets(self.shard, views)?
            .with_hash_ranges(hash_ranges)
            .with_tombstones())
    }

    /// Calls `visit` for each row with its residency, its hash in the index, its digest and its
    /// record, until `visit` returns false.
    fn for_each_row(
        &self,
        mut scan: RowSetScan,
        mut visit: impl FnMut(ResidencyId, u64, RowDigest, &RecordView<'_>) -> bool,
    ) -> anyhow::Result<()> {
        let rows = CommittedRows::new(&self.store, self.shard, DiskAccess::Allowed);
        while let Some(page) = scan.next_records(PAGE_BYTES)? {
            let mut rest = &page[..];
            while !rest.is_empty() {
                let record = RecordView::parse(rest)?;
                rest = &rest[record.bytes().len()..];
                let Some(view) = self.catalog.view(record.row_set()) else {
                    continue;
                };
                // Each region has markers of its own.
                let is_leftovers = view.is_stream()
                    && matches!(
                        StreamRowKey::decode(record.key())?.kind,
                        StreamRowKind::Leftovers(_)
                    );
                if is_leftovers
                    || KeyDigest::from_bytes(record.key()).is_some_and(KeyDigest::is_marker)
                {
                    continue;
                }
                let erasure = find_erasure(view, record.key(), &self.catalog, &rows)?;
                if !visit(
                    view.definition.residency,
                    record.index_hash(),
                    digest_row(&record, view, erasure)?,
                    &record,
                ) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Hashes the cells and versions in the view's newest schema, not the stored bytes. A row that lies
/// entirely below the expiry watermark of its view has the digest 0.
fn digest_row(
    record: &RecordView<'_>,
    view: &CatalogView,
    erasure: Option<Erasure>,
) -> anyhow::Result<RowDigest> {
    let version = record.schema_version();
    let schema = view.schema(version).with_context(|| {
        let label = view.definition.label();
        format!("this node does not have schema {version} of view {label} yet; try again")
    })?;
    let newest = view.newest_schema();
    // Most rows have one version, and are already in the form in which they would be encoded below.
    if record.is_full()
        && erasure.is_none()
        && version == newest.version()
        && record.version().event_time >= view.expiry_watermark
    {
        return Ok(RowDigest {
            digest: digest_content(record),
            newest: record.version().write_time,
        });
    }
    let row = record.to_row(schema)?;
    let mut row = row.widened(schema, newest);
    let newest_write_time = row.newest_write_time();
    row.drop_expired(view.expiry_watermark);
    // Each region removes erased rows in its own time.
    if let Some(erasure) = erasure {
        row.drop_erased(erasure, newest);
    }
    // Each replica collects tombstones in its own time, so collectable ones are left out.
    if view.definition.longest_lateness().is_some() {
        row.retain_deletion(|_| false);
    }
    let digest = if row.is_empty() {
        0
    } else {
        let encoded = encode(&row, RecordKind::Image, record.key(), newest)?;
        digest_content(&RecordView::parse(&encoded.bytes)?)
    };
    Ok(RowDigest { digest, newest: newest_write_time })
}

/// Leaves out the log position, the checksum and the kind, which differ between regions. Never 0, which means that
/// there is no row.
fn digest_content(record: &RecordView<'_>) -> u64 {
    let (header, body) = record.content();
    xxh3_64_with_seed(body, xxh3_64_with_seed(&header, 0)).max(1)
}
