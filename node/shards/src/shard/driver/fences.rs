//! Refuses the senders of events that a failover or a data loss has outdated.

use super::admit::{RETRY_AFTER, Refusal};
use datapath::write::writer::ReaderToken;
use proto::{
    id::ShardId,
    reason::{ErrorReason, RequestError},
};
use replication::FencingToken;
use std::{cmp::Ordering, collections::BTreeMap};

/// The fencing tokens of all shards of the region.
///
/// They must be those that the log thread has applied: a primary that was replaced then learns both
/// at once, and accepts no rows of the new reader (`docs/internals/streams.md`).
#[derive(Default)]
pub struct RegionFences {
    by_shard: BTreeMap<ShardId, FencingToken>,
    /// These two sums are needed for each write of events.
    all_shards: Option<ReaderToken>,
    incarnations: u64,
}

impl RegionFences {
    pub fn update(&mut self, fences: impl IntoIterator<Item = (ShardId, FencingToken)>) {
        self.by_shard.extend(fences);
        let fences = || self.by_shard.values().map(|fence| (fence.incarnation, fence.epoch));
        self.all_shards = Some(ReaderToken::for_all_shards(fences()));
        self.incarnations = fences().map(|(incarnation, _)| u64::from(incarnation.0)).sum();
    }

    /// Checks that the node that read rows from a Kafka topic still reads that partition.
    pub fn check_reader(&self, reader: ReaderToken) -> Result<(), Refusal> {
        let order = if reader.is_for_all_shards() {
            // Nobody waits until both nodes know the same, because the sender has a token for each shard too.
            if Some(reader) == self.all_shards { Ordering::Equal } else { Ordering::Less }
        } else {
            let fence = FencingToken { incarnation: reader.incarnation, epoch: reader.epoch };
            fence.cmp(&self.by_shard.get(&reader.shard).copied().unwrap_or_default())
        };
        match order {
            Ordering::Equal => Ok(()),
            Ordering::Less => {
                Err(refuse_as_outdated("another reader has taken over the partition of the topic"))
            }
            Ordering::Greater => Err(refuse_as_early(
                "this node does not know the reader of the topic yet; try again",
            )),
        }
    }

    /// Checks that a sender of events began after the region's last data loss.
    pub fn check_no_loss_since(&self, incarnations_at_start: u64) -> Result<(), Refusal> {
        match incarnations_at_start.cmp(&self.incarnations) {
            Ordering::Equal => Ok(()),
            Ordering::Less => Err(refuse_as_outdated(
                "the region has lost data since the first of these events was sent; send them all again",
            )),
            Ordering::Greater => {
                Err(refuse_as_early("this node does not know the newest placement yet; try again"))
            }
        }
    }
}

fn refuse_as_outdated(message: &str) -> Refusal {
    Refusal { error: RequestError::new(ErrorReason::RevisionChanged, message), retry_after: None }
}

fn refuse_as_early(message: &str) -> Refusal {
    let error = RequestError::new(ErrorReason::NotReady, message);
    Refusal { error, retry_after: Some(RETRY_AFTER) }
}
