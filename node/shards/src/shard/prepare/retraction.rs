//! Prepares what takes back this region's copies of events, once those of another region have won.
//!
//! The copies are appended to the partition's log of retractions, from which the follower subtracts them.

use super::{
    CurrentRows, damaged,
    event_ids::StoredId,
    stream::{encode_stream_row, read_head, read_stream_row},
};
use proto::{
    event_stream::{
        Chunk, ChunkOrigin, Leftovers, LogId, Retraction, StreamPartition, StreamRowKey,
        StreamRowKind,
    },
    id::RegionId,
    reason::RequestError,
    record::{RecordKind, UNKNOWN_WRITE_TIME, UnsealedRecord},
    time::EventTime,
    version::CellVersion,
};
use registry::{Catalog, catalog::CatalogView};
use replication::write::{PreparedRow, WriteOrder};

/// An event of which this region has accepted one copy, and another region a better one.
pub(crate) struct LostCopy {
    pub key: StreamRowKey,
    pub own: StoredId,
    pub winner: StoredId,
}

/// The log to which this region appends the events of a partition now.
pub(crate) struct OwnLog<'a> {
    pub catalog: &'a Catalog,
    pub stream: &'a CatalogView,
    pub ids: &'a CatalogView,
    pub partition: StreamPartition,
    pub region: RegionId,
    pub id: LogId,
}

impl OwnLog<'_> {
    /// Returns the rows of one entry that retracts copies of one chunk, whose winners are in one log.
    /// Returns `None` if the region accepts no writes, or if this log does not have the copies.
    pub fn prepare_retraction(
        &self,
        copies: &[LostCopy],
        rows: &impl CurrentRows,
    ) -> Result<Option<Vec<PreparedRow>>, RequestError> {
        let accepts_writes = self.catalog.registry().regions[&self.region].state.accepts_writes();
        let Some(first) = copies[0].own.copy.filter(|copy| copy.log == self.id && accepts_writes)
        else {
            return Ok(None);
        };
        let key = self.key(StreamRowKind::Chunk { log: self.id, number: first.chunk });
        let Some(stored) = read_stream_row(self.stream, &key, rows)? else { return Ok(None) };
        let original = Chunk::decode(&stored.cell).map_err(damaged)?;
        let find_event =
            |lost: &LostCopy| original.events.get(usize::from(lost.own.copy?.index)).cloned();
        let Some(mut events) = copies.iter().map(find_event).collect::<Option<Vec<_>>>() else {
            return Ok(None);
        };
        events.iter_mut().for_each(|event| event.record = None);

        let winners = copies.iter().filter_map(|lost| lost.winner.copy);
        let last_winner =
            winners.max_by_key(|copy| copy.chunk).expect("an id without a copy never wins");
        let retraction = Retraction {
            chunk: first.chunk,
            accepted_at: EventTime::saturating(stored.written_at.micros()),
            winner: copies[0].winner.version.origin,
            winning_log: last_winner.log,
            winning_chunk: last_winner.chunk,
        };
        let log = self.id.of_retractions();
        let mut head = read_head(self.stream, self.partition, log, rows)?;
        let chunk = Chunk {
            first_offset: head.event_count,
            origin: ChunkOrigin::Retraction(retraction),
            ends_write: false,
            events,
            ..original
        };
        let chunk_kind = StreamRowKind::Chunk { log, number: head.chunk_count };
        head.chunk_count += 1;
        head.event_count += chunk.events.len() as u64;
        head.revision = head.revision.max(chunk.revision);
        let origin = self.region;
        let version =
            CellVersion { event_time: EventTime::MAX, write_time: UNKNOWN_WRITE_TIME, origin };
        let log_rows = [(chunk_kind, chunk.encode()), (StreamRowKind::Head(log), head.encode())];
        let log_rows = log_rows.into_iter().map(|(kind, cell)| {
            encode_stream_row(
                self.stream,
                &self.key(kind),
                cell,
                version,
                RecordKind::ImageAndDelta,
            )
        });
        // If a failover loses the winners' ids, their second arrival must not retract the copies again.
        let id_rows = copies.iter().map(|LostCopy { key, own, .. }| {
            let version = CellVersion { write_time: UNKNOWN_WRITE_TIME, ..own.version };
            StoredId { version, copy: None }.to_image(key, self.ids)
        });
        Ok(Some(vec![
            PreparedRow {
                records: log_rows.collect::<Result<_, _>>()?,
                order: WriteOrder::WriteTime,
            },
            PreparedRow {
                records: id_rows.collect::<Result<_, _>>()?,
                order: WriteOrder::EventTime,
            },
        ]))
    }

    /// Returns the log's new [`Leftovers`], if the copies change them. The row stays in this region,
    /// so even a region that accepts no writes can store it.
    pub fn mark_leftovers(
        &self,
        copies: &[LostCopy],
        are_retracted: bool,
        rows: &impl CurrentRows,
    ) -> Result<Option<UnsealedRecord>, RequestError> {
        let digest_of = |id: StoredId| id.copy.map(|copy| copy.digest);
        if are_retracted && copies.iter().all(|lost| digest_of(lost.own) == digest_of(lost.winner))
        {
            return Ok(None);
        }
        let key = self.key(StreamRowKind::Leftovers(self.id));
        let stored = read_stream_row(self.stream, &key, rows)?;
        let stored = stored.map(|row| Leftovers::decode(&row.cell)).transpose().map_err(damaged)?;
        let mut leftovers = stored.unwrap_or_default();
        let head = read_head(self.stream, self.partition, self.id, rows)?;
        let revision = head.revision.max(self.catalog.definitions_revision());
        let newest = if are_retracted {
            &mut leftovers.of_different_copy
        } else {
            &mut leftovers.of_whole_copy
        };
        if *newest >= revision {
            return Ok(None);
        }
        *newest = revision;
        let write_time = copies[0].own.version.write_time;
        let version =
            CellVersion { event_time: write_time.event_time(), write_time, origin: self.region };
        encode_stream_row(self.stream, &key, leftovers.encode(), version, RecordKind::Image)
            .map(Some)
    }

    const fn key(&self, kind: StreamRowKind) -> StreamRowKey {
        StreamRowKey { partition: self.partition, kind }
    }
}
