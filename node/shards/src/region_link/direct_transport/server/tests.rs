//! Tests what the heartbeats of a session say to its reader.

use super::*;
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{Epoch, Incarnation, ProcessRunId, StreamId},
    link::{self, DurabilityReport, Heartbeat, LinkRecord, NodeClockEcho},
    request::{RequestId, RequestPartNumber},
    token::StreamPosition,
};
use std::collections::BTreeSet;
use store::{StoreConfig, disk::FaultDisk};
use tokio::{
    io::{DuplexStream, ReadHalf, duplex},
    sync::watch,
};

const CLUSTER: ClusterId = ClusterId(7);
const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const RESIDENCY: ResidencyId = ResidencyId(0);
const SERVER: NodeId = NodeId(1);
const READER: NodeId = NodeId(2);
const SHARD: ShardId = ShardId(3);
/// The server leads it too, but the reader does not read it.
const OTHER_SHARD: ShardId = ShardId(4);

/// Returns a store that got `SHARD` as a snapshot at position 1, and so lacks that entry.
fn store_without_first_entry() -> Arc<Store> {
    let open = || Store::open(Arc::new(FaultDisk::new(1)), StoreConfig::default()).unwrap();
    let (source, mut writer, _) = open();
    let entry = EntryBuilder::new(EntryHeader {
        shard: SHARD,
        origin: EU,
        kind: EntryKind::Rows,
        epoch: Epoch(1),
        previous_epoch: Epoch(0),
        position: Position(1),
        incarnation: Incarnation(1),
        residency: RESIDENCY,
        part: RequestPartNumber(0),
        sequence: Sequence(1),
        hlc: Hlc(1),
        request: RequestId::NONE,
        transport_position: 0,
    });
    writer.append(&[entry.finish()]).unwrap();
    writer.sync().unwrap();
    writer.commit(SHARD, Position(1)).unwrap();

    let (store, mut writer, _) = open();
    let mut installer = writer.begin_install(SHARD).unwrap();
    writer.sync().unwrap();
    let mut snapshot = source.snapshot(SHARD).unwrap();
    while let Some(chunk) = snapshot.next_chunk(MAX_BATCH_BYTES).unwrap() {
        installer.receive_chunk(&chunk).unwrap();
    }
    installer.seal(b"").unwrap();
    writer.finish_install(installer).unwrap();
    store
}

fn leading_table() -> OwnStreamTable {
    let table = OwnStreamTable::default();
    let shards = [SHARD, OTHER_SHARD];
    for shard in shards {
        table.start_leading(shard, BTreeSet::new());
    }
    let echo = |node| NodeClockEcho { node, process_run: ProcessRunId(1), clock_micros: 5 };
    let report = |shard| DurabilityReport {
        stream: StreamId { origin: US, shard, residency: RESIDENCY },
        position: StreamPosition::default(),
        closed_timestamp: Hlc(1),
    };
    table.set_heartbeat(Heartbeat {
        cluster: CLUSTER,
        origin: EU,
        node: SERVER,
        process_run: ProcessRunId(1),
        clock_micros: 9,
        echoes: vec![echo(READER), echo(NodeId(3))],
        closed_timestamps: Vec::new(),
        reports: shards.map(report).into(),
    });
    table
}

/// The reader's end of a session.
struct TestReader {
    frames: FrameReader<ReadHalf<DuplexStream>>,
    write: WriteHalf<DuplexStream>,
}

impl TestReader {
    /// Starts a server, and reads `SHARD` from it after this position.
    async fn start(position: u64) -> Self {
        let server = DirectLogServer {
            cluster: CLUSTER,
            store: store_without_first_entry(),
            table: leading_table(),
            region: RegionView::new(SERVER, EU, "eu".into(), watch::channel(Arc::default()).1),
            blocking: BlockingExecutor::Inline,
        };
        let (near, far) = duplex(MAX_BATCH_BYTES);
        tokio::spawn(async move { server.serve_reader(Box::new(far)).await });
        let (read, write) = split(near);
        let mut reader = Self { frames: FrameReader::new(read), write };
        let hello = ReaderFrame::Hello {
            version: VERSION,
            cluster: CLUSTER,
            region: US,
            residency: RESIDENCY,
            node: READER,
        };
        reader.send(hello).await;
        reader.send(ReaderFrame::Read(SHARD, ReadStart::Position(position))).await;
        assert_eq!(reader.receive().await, ServerFrame::Started(SHARD));
        reader
    }

    async fn send(&mut self, frame: ReaderFrame) {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        self.write.write_all(&out).await.unwrap();
    }

    async fn receive(&mut self) -> ServerFrame {
        ServerFrame::decode(&self.frames.next().await.unwrap()).unwrap()
    }

    /// Returns the nodes that the next heartbeat echoes, and the shards that it reports.
    async fn receive_heartbeat(&mut self) -> (Vec<NodeId>, Vec<ShardId>) {
        let frame = self.receive().await;
        let ServerFrame::Heartbeat { heartbeat, .. } = &frame else { panic!("{frame:?}") };
        let Ok(LinkRecord::Heartbeat(heartbeat)) = link::decode(heartbeat) else {
            panic!("{frame:?}")
        };
        (
            heartbeat.echoes.iter().map(|echo| echo.node).collect(),
            heartbeat.reports.iter().map(|report| report.stream.shard).collect(),
        )
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_has_only_the_readers_clock_and_shards() {
    let mut reader = TestReader::start(1).await;
    assert_eq!(reader.receive_heartbeat().await, (vec![READER], vec![SHARD]));
    reader.send(ReaderFrame::Stop(SHARD)).await;
    assert_eq!(reader.receive_heartbeat().await, (vec![READER], vec![]));
}

/// These reports confirm the reader's own stream, so they continue until it asks for another position.
#[tokio::test(start_paused = true)]
async fn reader_that_is_behind_the_log_still_gets_the_shards_reports() {
    let mut reader = TestReader::start(0).await;
    assert_eq!(reader.receive().await, ServerFrame::PositionUnavailable(SHARD));
    assert_eq!(reader.receive_heartbeat().await, (vec![READER], vec![SHARD]));
}
