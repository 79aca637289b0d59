//! Merges the outcomes of a write's parts, which different regions may have accepted, into one
//! response. Pure.

use crate::write::{
    primaries::retry_policy::MAX_BACKOFF,
    writer::{WriteBatch, WriteBatchOutcome, WritePart},
};
use proto::{
    id::{RegionId, ResidencyId, ShardId, StreamId},
    reason::{ErrorReason, RequestError},
    token::{ConsistencyToken, StreamPosition},
};
use replication::write::WriteOutcome;
use std::collections::{BTreeMap, BTreeSet};

/// The replication stream and the position of the entry that contains a part, if it was written.
fn stream_position(
    own_region_id: RegionId,
    outcome: &WriteOutcome,
    shard: ShardId,
) -> Option<(StreamId, StreamPosition)> {
    let WriteOutcome::Written { receipt, copies } = outcome else {
        return None;
    };
    let stream =
        StreamId { origin: copies.origin(own_region_id), shard, residency: receipt.residency };
    let position = StreamPosition { incarnation: receipt.incarnation, sequence: receipt.sequence };
    Some((stream, position))
}

/// Extends a token so that it covers a part.
pub fn add_to_token(
    own_region_id: RegionId,
    outcome: &WriteOutcome,
    shard: ShardId,
    token: &mut ConsistencyToken,
) {
    if let WriteOutcome::Written { receipt, .. } = outcome
        && let Some((stream, position)) = stream_position(own_region_id, outcome, shard)
    {
        token.advance(stream, position, receipt.hlc);
    }
}

/// Returns the last position in each of the region's replication streams to which the parts were
/// written. The map is empty if any part was not written, because then no region can have all
/// parts.
pub fn last_positions(
    region: RegionId,
    parts: &[WritePart],
    responses: &[WriteOutcome],
) -> BTreeMap<(ShardId, ResidencyId), StreamPosition> {
    let mut last: BTreeMap<(ShardId, ResidencyId), StreamPosition> = BTreeMap::new();
    for (part, response) in parts.iter().zip(responses) {
        match stream_position(region, response, part.shard) {
            None => return BTreeMap::new(),
            Some((stream, position)) if stream.origin == region => {
                let last_position = last.entry((stream.shard, stream.residency)).or_default();
                *last_position = (*last_position).max(position);
            }
            Some(_) => {}
        }
    }
    last
}

/// Merges the responses of all parts. The region `own_region_id` comes first in the lists of
/// regions.
pub fn merge_responses(
    own_region_id: RegionId,
    responses: Vec<WriteOutcome>,
    region_name: impl Fn(RegionId) -> Option<String>,
) -> WriteBatchOutcome {
    let mut regions = BTreeSet::new();
    let mut confirmed: Option<BTreeSet<RegionId>> = None;
    for part in &responses {
        if let WriteOutcome::Written { copies, .. } = part {
            let origin = copies.origin(own_region_id);
            regions.insert(origin);
            confirmed
                .get_or_insert_with(|| copies.regions(own_region_id))
                .retain(|region| *region == origin || copies.confirmed_by.contains(region));
        }
    }
    let to_names = |regions: BTreeSet<RegionId>| {
        let first = regions.get(&own_region_id).copied();
        let others = regions.into_iter().filter(|region| *region != own_region_id);
        first.into_iter().chain(others).filter_map(&region_name).collect()
    };
    WriteBatchOutcome {
        parts: responses,
        regions: to_names(regions),
        confirmed: to_names(confirmed.unwrap_or_default()),
        token: bytes::Bytes::new(),
        slowest: None,
    }
}

/// Refuses all parts of a batch before anything was sent.
pub fn refuse_all(batch: &WriteBatch, error: &RequestError) -> WriteBatchOutcome {
    let refuse = |_| WriteOutcome::Refused {
        error: error.clone(),
        retry_after: (error.reason == ErrorReason::Overloaded).then_some(MAX_BACKOFF),
    };
    WriteBatchOutcome {
        parts: batch.parts.iter().map(refuse).collect(),
        regions: Vec::new(),
        confirmed: Vec::new(),
        token: bytes::Bytes::new(),
        slowest: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{Incarnation, Position, Sequence},
        request::{RequestPartNumber, RowSummary},
    };
    use replication::write::Copies;

    const EU: RegionId = RegionId(1);
    const US: RegionId = RegionId(2);

    /// A part that `region` accepted and that the regions `confirmed` have.
    fn written(region: RegionId, sequence: u64, confirmed: &[u16]) -> WriteOutcome {
        let receipt = replication::deduplication::WriteReceipt {
            position: Position(sequence),
            residency: ResidencyId(0),
            incarnation: Incarnation(1),
            sequence: Sequence(sequence),
            hlc: Hlc(sequence),
            outcome: RowSummary::default(),
            fingerprint: None,
        };
        let copies = Copies {
            replicas: 2,
            forwarded_to: (region != US).then_some(region),
            confirmed_by: confirmed.iter().copied().map(RegionId).collect(),
        };
        WriteOutcome::Written { receipt, copies }
    }

    fn part(shard: u16) -> WritePart {
        WritePart {
            shard: ShardId(shard),
            residency: ResidencyId(0),
            number: RequestPartNumber(0),
            rows: Vec::new(),
        }
    }

    #[track_caller]
    fn check(parts: Vec<WriteOutcome>, regions: &[&str], confirmed: &[&str]) {
        let name = |region: RegionId| Some(["eu", "us", "ap"][usize::from(region.0) - 1].into());
        let outcome = merge_responses(US, parts, name);
        assert_eq!(outcome.regions, regions);
        assert_eq!(outcome.confirmed, confirmed);
    }

    #[test]
    fn response_names_accepting_regions_and_regions_with_all_rows() {
        let unknown = WriteOutcome::Unknown;
        check(vec![written(US, 1, &[2])], &["us"], &["us"]);
        check(vec![written(EU, 1, &[1, 3])], &["eu"], &["eu", "ap"]);
        let mixed = vec![written(US, 1, &[1, 2]), written(EU, 1, &[1]), unknown.clone()];
        check(mixed, &["us", "eu"], &["eu"]);
        check(vec![written(US, 1, &[2]), written(EU, 1, &[1])], &["us", "eu"], &[]);
        check(vec![unknown], &[], &[]);
    }

    #[test]
    fn token_covers_each_part_in_the_stream_of_its_accepting_region() {
        let mut token = ConsistencyToken::default();
        add_to_token(US, &written(EU, 7, &[1]), ShardId(3), &mut token);
        add_to_token(US, &written(US, 4, &[2]), ShardId(3), &mut token);
        let streams =
            token.streams().map(|(stream, position)| (stream.origin, position.sequence.0));
        assert_eq!(streams.collect::<Vec<_>>(), [(EU, 7), (US, 4)]);
    }

    #[test]
    fn confirmation_requires_last_positions_of_own_streams() {
        let parts = [part(3), part(3), part(4), part(5)];
        let mut responses = vec![
            written(US, 7, &[2]),
            written(US, 8, &[2]),
            written(EU, 9, &[1]),
            written(US, 2, &[2]),
        ];
        let positions = last_positions(US, &parts, &responses);
        let positions =
            positions.iter().map(|((shard, _), position)| (shard.0, position.sequence.0));
        assert_eq!(positions.collect::<Vec<_>>(), [(3, 8), (5, 2)]);
        responses[2] = WriteOutcome::Unknown;
        assert!(last_positions(US, &parts, &responses).is_empty());
    }
}
