//! Serves this node's log to other regions: the committed entries of its replication streams, and a
//! heartbeat with the closed timestamps four times a second. It never sends entries that could
//! still be truncated.

use super::protocol::{FrameReader, ReaderFrame, ServerFrame, VERSION};
use crate::region_link::OwnStreamTable;
use bytes::{Bytes, BytesMut};
use datapath::routing::region_view::RegionView;
use net::network::Connection;
use peer::links::LinkEndpoint;
use proto::{
    entry::EntryView,
    id::{ClusterId, NodeId, Position, RegionId, ResidencyId, Sequence, ShardId},
    limits::SHARDS,
    link::encode_entry,
};
use replication::{limits::HEARTBEAT_INTERVAL, link::ReadStart};
use runtime::{
    BlockingExecutor,
    workers::{Workers, record_error},
};
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};
use store::{LogReadError, Store};
use tokio::{
    io::{AsyncWriteExt, WriteHalf, split},
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

/// The approximate limit on the bytes that are read from one shard's log before the next shard's
/// turn. It is also the limit on the bytes of all shards in one round.
const MAX_BATCH_BYTES: usize = 256 << 10;
/// How long the server waits for more entries after a change. One write adds entries to many
/// shards, and they are sent together.
const COALESCE_DELAY: Duration = Duration::from_millis(2);
/// How long a reader may take to send its first frame.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// A reader that accepts no bytes for this long is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on queued frames from one reader.
const MAX_QUEUED_FRAMES: usize = 4_096;
/// The limit on readers. A node of another region has one for each residency if it leads a shard that this node leads.
const MAX_SESSIONS: usize = 256;

/// Serves this node's log to nodes of other regions.
#[derive(Clone)]
pub struct DirectLogServer {
    pub cluster: ClusterId,
    pub store: Arc<Store>,
    /// The state of the replication streams that this node leads.
    pub table: OwnStreamTable,
    /// Names the leader of each shard.
    pub region: RegionView,
    /// Runs the reads of the log.
    pub blocking: BlockingExecutor,
}

impl DirectLogServer {
    /// Serves the readers of other regions until the node stops.
    pub fn start(self, endpoint: Arc<dyn LinkEndpoint>, workers: &Workers) {
        workers.spawn_consumer("link-server", self.serve(endpoint));
    }

    /// Accepts readers until the node stops.
    pub async fn serve(self, endpoint: Arc<dyn LinkEndpoint>) {
        let session_permits = Arc::new(tokio::sync::Semaphore::new(MAX_SESSIONS));
        loop {
            let (connection, from) = match endpoint.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    record_error(&error);
                    tracing::error!(%error, "nodes of other regions can no longer read this node's log: the endpoint of listen.links is closed; restart the node");
                    return;
                }
            };
            let Ok(permit) = Arc::clone(&session_permits).try_acquire_owned() else {
                tracing::warn!(%from, "too many nodes of other regions read this node's log; refusing a connection, which is tried again");
                continue;
            };
            let server = self.clone();
            tokio::spawn(async move {
                if let Err(error) = server.serve_reader(connection).await {
                    tracing::debug!(%from, %error, "a connection from another region ended");
                }
                drop(permit);
            });
        }
    }

    async fn serve_reader(&self, connection: Box<dyn Connection>) -> io::Result<()> {
        let (read, write) = split(connection);
        let mut frames = FrameReader::new(read);
        let hello = timeout(HELLO_TIMEOUT, frames.next()).await??;
        let Ok(ReaderFrame::Hello { version: VERSION, cluster, region, residency, node }) =
            ReaderFrame::decode(&hello)
        else {
            return Err(io::Error::other(
                "the first frame is not a hello of this protocol version; run the same release in all regions",
            ));
        };
        if cluster != self.cluster {
            return Err(io::Error::other("the node belongs to another cluster"));
        }
        let (sender, reader_frames) = mpsc::channel(MAX_QUEUED_FRAMES);
        let receiving = async move {
            loop {
                let frame = frames.next().await?;
                let reader_frame = ReaderFrame::decode(&frame).map_err(io::Error::other)?;
                if sender.send(reader_frame).await.is_err() {
                    return Ok(());
                }
            }
        };
        let session = ReaderSession {
            server: self,
            node,
            region,
            residency,
            reader_frames,
            write,
            cursors: BTreeMap::new(),
            last_served: ShardId(0),
        };
        tokio::select! {
            result = receiving => result,
            result = session.run() => result,
        }
    }
}

impl DirectLogServer {
    /// Returns the position before the first entry that the log still has.
    async fn position_before_first_entry(self, shard: ShardId) -> Position {
        let store = self.store;
        self.blocking.run(move || store.log_start(shard)).await
    }

    /// Reads the next entries of several shards, up to the limit of one round.
    async fn read_batches(
        self,
        residency: ResidencyId,
        after: Vec<(ShardId, Position)>,
    ) -> Vec<(ShardId, Option<LogBatch>)> {
        let executor = self.blocking;
        let read = move || {
            let mut batches = Vec::new();
            let mut bytes = 0;
            for (shard, after) in after {
                let batch = self.read_batch(shard, residency, after);
                bytes += batch.as_ref().map_or(0, |batch| batch.bytes);
                batches.push((shard, batch));
                if bytes >= MAX_BATCH_BYTES {
                    break;
                }
            }
            batches
        };
        executor.run(read).await
    }

    /// Reads a shard's next entries after a position. Returns `None` if the log no longer has them.
    fn read_batch(
        &self,
        shard: ShardId,
        residency: ResidencyId,
        after: Position,
    ) -> Option<LogBatch> {
        let mut batch = LogBatch { frames: Vec::new(), read_through: after, bytes: 0 };
        let entries = match self.store.read_committed(shard, after, MAX_BATCH_BYTES) {
            Ok(entries) => entries,
            Err(LogReadError::Gap(_)) => return None,
            Err(error) => {
                tracing::warn!(%shard, %error, "reading the log for another region failed");
                return None;
            }
        };
        for bytes in entries {
            let view = EntryView::parse(&bytes).ok()?;
            let header = view.header();

            batch.read_through = header.position;
            batch.bytes += bytes.len();
            let is_shipped = header.origin == self.region.id()
                && header.residency == residency
                && header.sequence > Sequence(0);
            let record = is_shipped.then(|| encode_entry(self.cluster, &view));
            if let Some(record) = record.flatten() {
                let position = batch.read_through.0;
                batch.frames.push(ServerFrame::Record { shard, position, record });
            }
        }
        Some(batch)
    }
}

/// The next entries of a shard, ready to be sent.
struct LogBatch {
    frames: Vec<ServerFrame>,
    /// The position up to which the log was read.
    read_through: Position,
    /// How many bytes of the log were read.
    bytes: usize,
}

/// How far a reader has read a shard.
#[derive(Debug, Clone, Copy)]
struct ShardCursor {
    /// The position of the last entry that was sent or skipped.
    read_through: Position,
    is_flowing: bool,
}

struct ReaderSession<'a> {
    server: &'a DirectLogServer,
    /// The reader.
    node: NodeId,
    /// The region of the reader.
    region: RegionId,
    residency: ResidencyId,
    reader_frames: mpsc::Receiver<ReaderFrame>,
    write: WriteHalf<Box<dyn Connection>>,
    cursors: BTreeMap<ShardId, ShardCursor>,
    /// The shard whose entries were sent last.
    last_served: ShardId,
}

impl ReaderSession<'_> {
    async fn run(mut self) -> io::Result<()> {
        let mut changes = self.server.table.watch();
        let heartbeat_interval = Duration::from_micros(HEARTBEAT_INTERVAL.0);
        let mut next_heartbeat = Instant::now() + heartbeat_interval;
        let mut sent_report_count = self.server.table.report_count();
        loop {
            changes.mark_unchanged();
            while let Ok(frame) = self.reader_frames.try_recv() {
                self.handle_frame(frame).await?;
            }
            let has_more = self.send_batches().await?;
            let report_count = self.server.table.report_count();
            let has_reports = report_count != sent_report_count && !self.cursors.is_empty();
            if has_reports || Instant::now() >= next_heartbeat {
                sent_report_count = report_count;
                next_heartbeat = Instant::now() + heartbeat_interval;
                self.send_heartbeat().await?;
            }
            if has_more {
                continue;
            }
            let frame = tokio::select! {
                frame = self.reader_frames.recv() => Some(frame.ok_or(io::ErrorKind::UnexpectedEof)?),
                changed = changes.changed() => {
                    changed.map_err(io::Error::other)?;
                    sleep(COALESCE_DELAY).await;
                    None
                }
                () = sleep_until(next_heartbeat) => None,
            };
            if let Some(frame) = frame {
                self.handle_frame(frame).await?;
            }
        }
    }

    async fn handle_frame(&mut self, frame: ReaderFrame) -> io::Result<()> {
        match frame {
            ReaderFrame::Hello { .. } => {
                return Err(io::Error::other("the node sent a second hello"));
            }
            ReaderFrame::Read(shard, from) => {
                if usize::from(shard.0) >= usize::from(SHARDS) * 2 {
                    return Err(io::Error::other("the node requested a shard that does not exist"));
                }
                self.start_shard(shard, from).await?;
            }
            ReaderFrame::Stop(shard) => drop(self.cursors.remove(&shard)),
            ReaderFrame::Flow(shard, is_flowing) => {
                if let Some(cursor) = self.cursors.get_mut(&shard) {
                    cursor.is_flowing = is_flowing;
                }
            }
        }
        Ok(())
    }

    /// Starts to send a shard's entries from a position, or redirects the reader to the shard's
    /// leader.
    async fn start_shard(&mut self, shard: ShardId, start: ReadStart) -> io::Result<()> {
        self.cursors.remove(&shard);
        self.send_frames(&[ServerFrame::Started(shard)]).await?;
        if !self.server.table.is_leading(shard) {
            return self.redirect(shard).await;
        }
        let through = match start {
            ReadStart::Position(position) => Position(position),
            // The reader gets everything that the log still has, so a start time makes no
            // difference.
            ReadStart::Beginning | ReadStart::Time(_) => {
                self.server.clone().position_before_first_entry(shard).await
            }
        };
        let cursor = ShardCursor { read_through: through, is_flowing: true };
        self.cursors.insert(shard, cursor);
        Ok(())
    }

    async fn redirect(&mut self, shard: ShardId) -> io::Result<()> {
        let target = self.server.region.write_target(shard);
        let placement = self.server.region.placement();
        let member = target.and_then(|target| placement.nodes.get(&target.primary.node));
        let address = member.map(|member| member.addresses.link.clone());
        self.send_frames(&[ServerFrame::Redirect(shard, address.unwrap_or_default())]).await
    }

    /// Sends a batch of the shards that have new entries. Returns whether there may be more.
    async fn send_batches(&mut self) -> io::Result<bool> {
        let shards = self.shards_with_new_entries().await?;
        if shards.is_empty() {
            return Ok(false);
        }
        let batches = self.server.clone().read_batches(self.residency, shards).await;
        for (shard, batch) in batches {
            self.last_served = shard;
            let Some(batch) = batch else {
                // The cursor stays until the reader asks for another position, so that it still gets the reports.
                self.cursors.entry(shard).and_modify(|cursor| cursor.is_flowing = false);
                self.send_frames(&[ServerFrame::PositionUnavailable(shard)]).await?;
                continue;
            };
            self.send_frames(&batch.frames).await?;
            if let Some(cursor) = self.cursors.get_mut(&shard) {
                cursor.read_through = batch.read_through;
            }
            self.server.table.record_sent(
                shard,
                self.residency,
                self.region.0,
                batch.read_through,
                batch.frames.len(),
            );
        }
        Ok(true)
    }

    /// Returns the shards that have new entries, and the positions to continue from. The shards
    /// after the last one served come first.
    async fn shards_with_new_entries(&mut self) -> io::Result<Vec<(ShardId, Position)>> {
        let table = &self.server.table;
        let no_longer_led = self.cursors.extract_if(.., |shard, _| !table.is_leading(*shard));
        for (shard, _) in no_longer_led.collect::<Vec<_>>() {
            self.redirect(shard).await?;
        }
        let has_more = |(shard, cursor): &(&ShardId, &ShardCursor)| {
            cursor.is_flowing && self.server.store.applied_position(**shard) > cursor.read_through
        };
        let mut due: Vec<_> = self
            .cursors
            .iter()
            .filter(has_more)
            .map(|(shard, cursor)| (*shard, cursor.read_through))
            .collect();
        let served_count = due.partition_point(|(shard, _)| *shard <= self.last_served);
        due.rotate_left(served_count);
        Ok(due)
    }

    /// Sends a heartbeat with the closed timestamps of everything sent so far.
    async fn send_heartbeat(&mut self) -> io::Result<()> {
        let is_read = |shard| self.cursors.contains_key(&shard);
        let Some(mut heartbeat) = self.server.table.heartbeat_for(self.node, is_read) else {
            return Ok(());
        };
        let closed_timestamp = |(shard, cursor): (&ShardId, &ShardCursor)| {
            self.server.table.closed_timestamp(
                *shard,
                self.residency,
                cursor.read_through,
                heartbeat.clock_micros,
            )
        };
        heartbeat.closed_timestamps = self.cursors.iter().filter_map(closed_timestamp).collect();
        let positions = self.cursors.iter().map(|(shard, cursor)| (*shard, cursor.read_through.0));
        let frame = ServerFrame::Heartbeat {
            positions: positions.collect(),
            heartbeat: heartbeat.encode(),
        };
        self.send_frames(&[frame]).await
    }

    async fn send_frames(&mut self, frames: &[ServerFrame]) -> io::Result<()> {
        if frames.is_empty() {
            return Ok(());
        }
        let mut out = BytesMut::new();
        frames.iter().for_each(|frame| frame.encode(&mut out));
        let out: Bytes = out.freeze();
        let deadline = Instant::now() + SEND_TIMEOUT;
        timeout_at(deadline, self.write.write_all(&out)).await??;
        timeout_at(deadline, self.write.flush()).await?
    }
}

#[cfg(test)]
mod tests;
