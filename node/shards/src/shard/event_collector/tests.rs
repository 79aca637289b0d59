use super::*;
use crate::shard::prepare::tests::{catalog, row};
use bytes::Bytes;
use datapath::{
    deadline::Deadline,
    write::{
        primaries::part_attempt::deadline_response,
        writer::{
            AckLevel, BatchKind, EventBatch, EventOffset, EventOrigin, EventTopic, EventWrite,
            RowChange, WriteContent,
        },
    },
};
use futures::future::join_all;
use proto::{
    cell_list::CellList,
    environment::ClockReading,
    hlc::Hlc,
    id::{Epoch, Incarnation, Position, ProjectId, RegionId, Sequence, SourceId, SourcePartition},
    reason::{ErrorReason, RequestError},
};
use replication::write::Copies;

struct Constant;

impl Clock for Constant {
    fn now(&self) -> ClockReading {
        ClockReading::new(Duration::ZERO, 0)
    }
}

impl Entropy for Constant {
    fn bits(&self) -> u128 {
        u128::MAX
    }
}

/// What the readers of all partitions have in common.
#[derive(Debug, Clone, Copy)]
struct Sender {
    writer: EventWriter,
    topic: u32,
    incarnations: u64,
    is_synchronized: bool,
}

const SENDER: Sender = Sender {
    writer: EventWriter::Source(SourceId(1)),
    topic: 7,
    incarnations: 4,
    is_synchronized: true,
};

/// The batch of a partition, with an event for each of these keys.
fn batch(partition: u16, keys: &[i64], sender: Sender) -> Arc<WriteBatch> {
    let event = |(key, number): (&i64, u32)| WriteRow {
        row: number,
        content: WriteContent::Event(EventWrite {
            fields: CellList::default(),
            offset: Some(EventOffset {
                partition: SourcePartition(partition.into()),
                offset: number.into(),
            }),
            is_erased: false,
        }),
        ..row(&catalog(), "log", *key, 0, RowChange::Delete)
    };
    let rows = keys.iter().zip(0..).map(event).collect();
    let origin = EventOrigin::Topic {
        topic: EventTopic { writer: sender.writer, id_hash: sender.topic },
        reader: ReaderToken {
            shard: ShardId(partition),
            incarnation: Incarnation(1),
            epoch: Epoch(1),
        },
        is_synchronized: sender.is_synchronized,
    };
    Arc::new(WriteBatch {
        project: ProjectId(1),
        revision: Revision(1),
        id: RequestId::from_parts(0, partition.into()),
        ack: AckLevel::Region,
        token: Bytes::new(),
        value_region: RegionId(1),
        deadline: Deadline(0),
        trace: None,
        kind: BatchKind::Events(EventBatch { origin, incarnations: sender.incarnations }),
        parts: vec![WritePart {
            shard: ShardId(0),
            residency: ResidencyId(0),
            number: RequestPartNumber(0),
            rows,
        }],
    })
}

/// Returns the outcome for each caller, or `None` if it writes alone.
async fn collect_all(
    batches: &[Arc<WriteBatch>],
    write: impl Fn(JoinedParts) -> Option<WriteOutcome>,
) -> Vec<Option<WriteOutcome>> {
    let collector = EventCollector::new(Arc::new(Constant), Arc::new(Constant));
    let collect = async |batch| {
        let part =
            PartAttempt { batch, index: 0, fence: FencingToken::default(), after_hlc: Hlc::ZERO };
        match collector.collect(part).await {
            Collected::Alone => None,
            Collected::Joined(parts) => write(parts),
            Collected::Done(outcome) => Some(outcome),
        }
    };
    join_all(batches.iter().map(collect)).await
}

fn written(outcome: RowSummary) -> WriteOutcome {
    let receipt = WriteReceipt {
        position: Position(9),
        residency: ResidencyId(0),
        incarnation: Incarnation(1),
        sequence: Sequence(9),
        hlc: Hlc(9),
        outcome,
        fingerprint: None,
    };
    WriteOutcome::Written { receipt, copies: Copies::in_own_region(2) }
}

#[tokio::test(start_paused = true)]
async fn events_of_a_key_are_written_together_and_each_reader_gets_its_own_rejections() {
    let batches = [batch(0, &[1, 1, 2], SENDER), batch(1, &[2, 1], SENDER), batch(2, &[1], SENDER)];
    let rejection = |write| RowRejection {
        write,
        row: 1,
        error: RequestError::new(ErrorReason::InvalidRequest, "bad"),
    };
    let outcomes = collect_all(&batches, |parts| {
        let place = |row: &WriteRow| {
            row.content
                .as_event()
                .unwrap()
                .offset
                .map(|place| (place.partition.0, place.offset))
                .unwrap()
        };
        let keys = parts.batch.parts[0].rows.chunk_by(WriteRow::is_event_of_same_key);
        let mut places: Vec<_> =
            keys.map(|rows| rows.iter().map(place).collect::<Vec<_>>()).collect();
        places.sort();
        assert_eq!(places, [vec![(0, 0), (0, 1), (1, 1), (2, 0)], vec![(0, 2), (1, 0)]]);
        let readers = parts.batch.kind.reader().into_iter().chain(parts.readers.clone());
        assert_eq!(readers.map(|reader| reader.shard.0).collect::<Vec<_>>(), [0, 1, 2]);
        assert!(batches.iter().all(|batch| batch.id != parts.batch.id));
        parts.answer(&written(RowSummary {
            accepted: 5,
            superseded: 2,
            rejected: vec![rejection(1)],
            ..RowSummary::default()
        }))
    });
    let expected = [(3, 2, vec![]), (1, 0, vec![rejection(0)]), (1, 0, vec![])].map(
        |(accepted, superseded, rejected)| {
            Some(written(RowSummary { accepted, superseded, rejected, ..RowSummary::default() }))
        },
    );
    assert_eq!(outcomes.await, expected);
}

#[tokio::test(start_paused = true)]
async fn parts_are_written_alone_after_a_refusal_and_are_unknown_if_their_writer_ends() {
    let batches = [batch(0, &[1], SENDER), batch(1, &[1], SENDER)];
    assert_eq!(
        collect_all(&batches, |parts| parts.answer(&deadline_response())).await,
        [None, None]
    );
    assert_eq!(collect_all(&batches, |_| None).await, [None, Some(WriteOutcome::Unknown)]);
}

#[tokio::test(start_paused = true)]
async fn parts_of_other_sources_topics_or_incarnations_are_not_joined() {
    for other in [
        Sender { writer: EventWriter::Source(SourceId(2)), ..SENDER },
        Sender { topic: 8, ..SENDER },
        Sender { incarnations: 5, ..SENDER },
        Sender { is_synchronized: false, ..SENDER },
    ] {
        let batches = [batch(0, &[1], SENDER), batch(1, &[1], other)];
        assert_eq!(collect_all(&batches, |_| panic!("{other:?} was joined")).await, [None, None]);
    }
}
