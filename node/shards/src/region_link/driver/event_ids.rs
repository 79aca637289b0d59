//! Decides which copy of an event counts if two regions have accepted it.
//!
//! The ids of events arrive like other rows. Where one meets the id of another copy, the smaller
//! rank stays. If that displaces this region's own copy, the region retracts it. No other region
//! does, so a copy is retracted once, however many rivals it has.

use super::{RegionLinks, apply::RowOrigin};
use crate::{
    region_link::RowMergeError,
    shard::{
        ShardDriver,
        prepare::{
            CurrentRows, IndexedRowKey, damaged,
            event_ids::StoredId,
            retraction::{LostCopy, OwnLog},
        },
        write_preparer::PrimaryRows,
    },
};
use proto::{
    event_stream::{LogId, StreamPartition, StreamRowKey},
    hlc::Hlc,
    id::{RowSetId, ShardId},
    injected_bug::InjectedBug,
    record::{RecordView, UnsealedRecord},
    request::{RequestFingerprint, RequestId, RequestPartNumber, RowSummary},
};
use registry::{Catalog, catalog::CatalogView};
use replication::{
    ReplicaEvent, ReplicaProtocol,
    write::{PreparedRow, ReplyId, ShardWrite},
};
use std::{collections::BTreeMap, sync::Arc};

/// Nobody waits for a retraction, and no caller gets this number.
const NO_CALLER: ReplyId = ReplyId(u64::MAX);

/// What the lost copies of one retraction have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Conflict {
    ids: RowSetId,
    partition: StreamPartition,
    own_chunk: Option<(LogId, u64)>,
    winning_log: Option<LogId>,
}

impl RegionLinks {
    /// Handles the ids that meet a rival, and returns all other records.
    pub(super) fn settle_event_ids<'a>(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        mut records: Vec<RecordView<'a>>,
    ) -> Result<Vec<RecordView<'a>>, RowMergeError> {
        let catalog = Arc::clone(shards.catalog());
        let is_id = |record: &mut RecordView<'_>| {
            catalog.view(record.row_set()).is_some_and(|view| view.is_id_set())
        };
        let ids: Vec<_> = records.extract_if(.., is_id).collect();
        if ids.is_empty() {
            return Ok(records);
        }
        let keys: Vec<_> =
            ids.iter().map(|id| IndexedRowKey::from_record(id, id.index_hash())).collect();
        let stored_rows = PrimaryRows::new(shards.writer(), source.shard).read_all(&keys);
        let mut winners = Vec::new();
        let mut lost_copies = BTreeMap::<Conflict, Vec<LostCopy>>::new();
        for (record, stored) in ids.into_iter().zip(stored_rows) {
            let (view, stream) = find_views(record.row_set(), &catalog);
            let Some((stored, received)) = find_rivals(stored?.as_deref(), &record, view, stream)?
            else {
                records.push(record);
                continue;
            };
            let key = StreamRowKey::decode(record.key())?;
            if stored.rank() < received.rank() {
                if source.always_write {
                    winners.push(stored.to_image(&key, view)?);
                }
            } else if stored.version.origin == self.region
                && received.version.origin != self.region
                && !self.injected_bug.has(InjectedBug::LoserKeepsCopy)
            {
                let conflict = Conflict {
                    ids: view.row_set,
                    partition: key.partition,
                    own_chunk: stored.copy.map(|copy| (copy.log, copy.chunk)),
                    winning_log: received.copy.map(|copy| copy.log),
                };
                let copies = lost_copies.entry(conflict).or_default();
                copies.push(LostCopy { key, own: stored, winner: received });
            } else {
                winners.push(received.to_image(&key, view)?);
            }
        }
        self.append_in_entries(shards, source, winners)?;
        for (Conflict { ids, partition, .. }, copies) in lost_copies {
            self.retract(shards, source, ids, partition, &copies)?;
        }
        Ok(records)
    }

    /// Retracts copies that are in one chunk, and then stores the ids of their winners.
    fn retract(
        &mut self,
        shards: &mut ShardDriver,
        source: &RowOrigin<'_>,
        ids: RowSetId,
        partition: StreamPartition,
        copies: &[LostCopy],
    ) -> Result<(), RowMergeError> {
        let catalog = Arc::clone(shards.catalog());
        let (ids, stream) = find_views(ids, &catalog);
        let replica = shards.replica(source.shard).ok_or(RowMergeError::CannotAppend)?;
        let cluster = catalog.cluster_settings().expect("the cluster has a stream").id;
        let log = OwnLog {
            catalog: &catalog,
            stream,
            ids,
            partition,
            region: self.region,
            id: LogId::new(cluster, self.region, replica.fence().incarnation, partition),
        };
        let rows = PrimaryRows::new(shards.writer(), source.shard);
        let retraction = log.prepare_retraction(copies, &rows)?;
        let mut records: Vec<UnsealedRecord> =
            log.mark_leftovers(copies, retraction.is_some(), &rows)?.into_iter().collect();
        for LostCopy { key, winner, .. } in copies {
            records.push(winner.to_image(key, ids)?);
        }
        if let Some(retraction) = retraction {
            append_own_rows(shards, source.shard, stream, retraction)?;
        }
        self.append_in_entries(shards, source, records)
    }
}

/// The row set with some ids, and their stream.
fn find_views(ids: RowSetId, catalog: &Catalog) -> (&CatalogView, &CatalogView) {
    let ids = catalog.view(ids).expect("the caller has found it");
    let stream = ids.ids_of_stream.and_then(|stream| catalog.view(stream));
    (ids, stream.expect("the catalog has no ids without their stream"))
}

/// Returns the stored and the received id if they stand for two copies of one event.
fn find_rivals(
    stored: Option<&[u8]>,
    received: &RecordView<'_>,
    view: &CatalogView,
    stream: &CatalogView,
) -> Result<Option<(StoredId, StoredId)>, RowMergeError> {
    let Some(stored) = stored else { return Ok(None) };
    let stored = StoredId::parse(&RecordView::parse(stored).map_err(damaged)?, view)?;
    let ids = stream.definition.event_ids().expect("the stream has a row set of ids");
    Ok(stored.zip(StoredId::parse(received, view)?).filter(|(stored, received)| {
        stored.copy != received.copy
            && ids.are_copies(stored.version.event_time, received.version.event_time)
    }))
}

/// Appends an entry to this region's own replication stream.
fn append_own_rows(
    shards: &mut ShardDriver,
    shard: ShardId,
    stream: &CatalogView,
    rows: Vec<PreparedRow>,
) -> Result<(), RowMergeError> {
    let residency = stream.definition.residency;
    let find_last_write =
        |shards: &ShardDriver| shards.replica(shard).map(ReplicaProtocol::largest_hlc);
    let before = find_last_write(shards);
    let write = ShardWrite {
        reply_to: NO_CALLER,
        fence: shards.replica(shard).ok_or(RowMergeError::CannotAppend)?.fence(),
        request: RequestId::NONE,
        part: RequestPartNumber(0),
        residency,
        rows,
        outcome: RowSummary::default(),
        fingerprint: RequestFingerprint { revision: shards.catalog().revision(), digest: 0 },
        max_write_time: Hlc(u64::MAX),
    };
    shards.step(shard, ReplicaEvent::Write(write));
    // After a refusal, the link reads the other region's entries again.
    if find_last_write(shards) == before { Err(RowMergeError::CannotAppend) } else { Ok(()) }
}
