//! Joins the parts that the readers of a source send to one shard at the same time.
//!
//! The events of a key may be in all partitions of a topic, and each update of a key rewrites a row. So all readers
//! send once a second, and the primary writes each key once for all of them.

use datapath::write::{
    primaries::part_attempt::PartAttempt,
    writer::{
        BatchKind, EventBatch, EventOrigin, EventTopic, ReaderToken, WriteBatch, WritePart,
        WriteRow,
    },
};
use parking_lot::Mutex;
use proto::{
    environment::{Clock, Entropy},
    id::{ResidencyId, Revision, ShardId},
    limits::ROWS_PER_ENTRY,
    request::{RequestId, RequestPartNumber, RowRejection, RowSummary},
    row::EventWriter,
};
use replication::{FencingToken, deduplication::WriteReceipt, write::WriteOutcome};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

/// How long the first part waits for others. Their readers decode a second's records meanwhile.
const LINGER: Duration = Duration::from_millis(100);

/// The groups of parts that may still grow.
pub struct EventCollector {
    open_groups: Mutex<BTreeMap<(ShardId, EventWriter), OpenGroup>>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

struct OpenGroup {
    conditions: Conditions,
    /// Leads to the caller with the first part.
    parts: mpsc::Sender<WaitingPart>,
}

/// What the parts of a group have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Conditions {
    topic: EventTopic,
    incarnations: u64,
    residency: ResidencyId,
    fence: FencingToken,
    revision: Revision,
}

struct WaitingPart {
    batch: Arc<WriteBatch>,
    index: usize,
    reply: oneshot::Sender<Option<WriteOutcome>>,
}

/// What the caller with a part does next.
pub(super) enum Collected {
    /// It writes only its own part.
    Alone,
    /// It writes the parts of a group.
    Joined(JoinedParts),
    /// Another caller has written its part.
    Done(WriteOutcome),
}

/// One part with the events of several. If it is dropped, the outcome of each is unknown.
pub(super) struct JoinedParts {
    /// The `write` of each row is the index of the part that it came from.
    pub(super) batch: Arc<WriteBatch>,
    /// The shard must accept each of them.
    pub(super) readers: Vec<ReaderToken>,
    first_row_count: usize,
    others: Vec<WaitingPart>,
}

impl WaitingPart {
    fn rows(&self) -> &[WriteRow] {
        &self.batch.parts[self.index].rows
    }
}

impl EventCollector {
    pub fn new(clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self { open_groups: Mutex::default(), clock, entropy }
    }

    pub(super) async fn collect(&self, first: PartAttempt<'_>) -> Collected {
        let batch = first.batch;
        let part = &first.batch.parts[first.index];
        let BatchKind::Events(EventBatch { origin, incarnations }) = batch.kind else {
            return Collected::Alone;
        };
        let EventOrigin::Topic { topic, is_synchronized: true, .. } = origin else {
            return Collected::Alone;
        };
        // A reader's further parts for this shard come too late.
        if part.number.0 > 0 {
            return Collected::Alone;
        }
        let conditions = Conditions {
            topic,
            incarnations,
            residency: part.residency,
            fence: first.fence,
            revision: batch.revision,
        };
        let (reply, outcome) = oneshot::channel();
        let waiting = WaitingPart { batch: Arc::clone(batch), index: first.index, reply };
        let key = (part.shard, topic.writer);
        let Some(mut arrivals) = self.join_or_open(key, conditions, waiting) else {
            let outcome = outcome.await.unwrap_or(Some(WriteOutcome::Unknown));
            return outcome.map_or(Collected::Alone, Collected::Done);
        };
        let mut others = Vec::new();
        let mut row_count = part.rows.len();
        let fill = async {
            while row_count < ROWS_PER_ENTRY
                && let Some(other) = arrivals.recv().await
            {
                row_count += other.rows().len();
                others.push(other);
            }
        };
        // Full or not, the group is written.
        let _ = timeout(LINGER, fill).await;
        arrivals.close();
        self.open_groups
            .lock()
            .extract_if(key..=key, |_, group| group.parts.is_closed())
            .for_each(drop);
        while let Some(other) = arrivals.recv().await {
            others.push(other);
        }
        if others.is_empty() {
            Collected::Alone
        } else {
            Collected::Joined(self.join(first, others))
        }
    }

    /// Returns the further parts of a new group, or `None` if the part has joined an open one.
    fn join_or_open(
        &self,
        key: (ShardId, EventWriter),
        conditions: Conditions,
        part: WaitingPart,
    ) -> Option<mpsc::Receiver<WaitingPart>> {
        let mut groups = self.open_groups.lock();
        let open = groups.get(&key).filter(|group| group.conditions == conditions);
        if open.is_some_and(|group| group.parts.try_send(part).is_ok()) {
            return None;
        }
        let (parts, arrivals) = mpsc::channel(aggregate::limits::PARTITIONS);
        groups.insert(key, OpenGroup { conditions, parts });
        Some(arrivals)
    }

    fn join(&self, first: PartAttempt<'_>, others: Vec<WaitingPart>) -> JoinedParts {
        let batch = &**first.batch;
        let part = &first.batch.parts[first.index];
        let parts = [&part.rows[..]].into_iter().chain(others.iter().map(WaitingPart::rows));
        let mut rows: Vec<_> = parts
            .zip(0..)
            .flat_map(|(rows, write)| rows.iter().map(move |row| (row, write)))
            .collect();
        // The events of a key become adjacent, and those of each partition keep their order.
        // Newer generations of a view stay first, as the followers of streams send them.
        rows.sort_by_key(|(row, _)| (Reverse(row.row_set), row.hash, &row.key));
        let rows = rows.into_iter().map(|(row, write)| WriteRow { write, ..row.clone() }).collect();
        let joined = WriteBatch {
            // The next attempt of a part has other companions. Offsets keep its events from counting twice.
            id: RequestId::from_parts(self.clock.now().wall_millis(), self.entropy.bits()),
            token: batch.token.clone(),
            parts: vec![WritePart { rows, number: RequestPartNumber(0), ..*part }],
            ..*batch
        };
        JoinedParts {
            batch: Arc::new(joined),
            readers: others.iter().filter_map(|other| other.batch.kind.reader()).collect(),
            first_row_count: part.rows.len(),
            others,
        }
    }
}

impl JoinedParts {
    /// Answers the other callers, and returns the outcome of the first part. After a refusal that is `None`, and each
    /// caller writes its part alone, because the reason may concern only one of them.
    pub(super) fn answer(self, outcome: &WriteOutcome) -> Option<WriteOutcome> {
        let share_of = |write: u32, row_count: usize| match outcome {
            WriteOutcome::Written { receipt, copies } => {
                let outcome = find_share(&receipt.outcome, write, row_count);
                Some(WriteOutcome::Written {
                    receipt: WriteReceipt { outcome, ..*receipt },
                    copies: copies.clone(),
                })
            }
            WriteOutcome::Unknown => Some(WriteOutcome::Unknown),
            WriteOutcome::Refused { .. } => None,
        };
        for (other, write) in self.others.into_iter().zip(1..) {
            let share = share_of(write, other.rows().len());
            // It is no error if the caller no longer exists.
            let _ = other.reply.send(share);
        }
        share_of(0, self.first_row_count)
    }
}

/// Skipped events are only counted for the whole source, so the first part gets all of them.
fn find_share(total: &RowSummary, write: u32, row_count: usize) -> RowSummary {
    let own = total.rejected.iter().filter(|rejection| rejection.write == write);
    let rejected: Vec<_> =
        own.map(|rejection| RowRejection { write: 0, ..rejection.clone() }).collect();
    let accepted = (row_count - rejected.len()) as u32;
    if write == 0 {
        RowSummary { accepted, rejected, ..*total }
    } else {
        RowSummary { accepted, rejected, ..RowSummary::default() }
    }
}

#[cfg(test)]
mod tests;
