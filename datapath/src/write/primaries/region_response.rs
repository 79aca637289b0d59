//! Merges the outcomes of a write's parts, which different regions may have accepted, into one
//! response. Pure.

use crate::write::{
    primaries::attempts::MAX_BACKOFF,
    writer::{WriteBatch, WriteBatchOutcome, WritePart, WritePartOutcome},
};
use proto::{
    id::{RegionId, ResidencyId, ShardId, StreamId},
    reason::{ErrorReason, RequestError},
    token::{ConsistencyToken, StreamPosition},
};
use std::collections::{BTreeMap, BTreeSet};

/// The outcome of a part in one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionWriteResponse {
    /// The response of the region.
    pub response: WritePartOutcome,
    /// The region that responded. It is the origin of the rows that it accepted.
    pub region: RegionId,
    /// The regions that are known to have the rows.
    pub confirmed_regions: BTreeSet<RegionId>,
}

impl RegionWriteResponse {
    /// Creates a response whose rows are only known to be in `region`.
    pub fn from_region(region: RegionId, response: WritePartOutcome) -> Self {
        Self { response, region, confirmed_regions: BTreeSet::from([region]) }
    }

    /// The replication stream and the position of the entry that contains the part, if it was
    /// written.
    pub fn stream_position(&self, shard: ShardId) -> Option<(StreamId, StreamPosition)> {
        let WritePartOutcome::Written { receipt, .. } = &self.response else {
            return None;
        };
        let stream = StreamId { origin: self.region, shard, residency: receipt.residency };
        let position =
            StreamPosition { incarnation: receipt.incarnation, sequence: receipt.sequence };
        Some((stream, position))
    }

    /// Extends a token so that it covers the part.
    pub fn add_to_token(&self, shard: ShardId, token: &mut ConsistencyToken) {
        if let WritePartOutcome::Written { receipt, .. } = &self.response
            && let Some((stream, position)) = self.stream_position(shard)
        {
            token.advance(stream, position, receipt.hlc);
        }
    }
}

/// Returns the last position in each of the region's replication streams to which the parts were
/// written. The map is empty if any part was not written, because then no region can have all
/// parts.
pub fn last_positions(
    region: RegionId,
    parts: &[WritePart],
    responses: &[RegionWriteResponse],
) -> BTreeMap<(ShardId, ResidencyId), StreamPosition> {
    let mut last: BTreeMap<(ShardId, ResidencyId), StreamPosition> = BTreeMap::new();
    for (part, response) in parts.iter().zip(responses) {
        match response.stream_position(part.shard) {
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
    responses: Vec<RegionWriteResponse>,
    region_name: impl Fn(RegionId) -> Option<String>,
) -> WriteBatchOutcome {
    let mut regions = BTreeSet::new();
    let mut confirmed: Option<BTreeSet<RegionId>> = None;
    for part in &responses {
        if matches!(part.response, WritePartOutcome::Written { .. }) {
            regions.insert(part.region);
            confirmed = Some(match confirmed {
                Some(all) if all == part.confirmed_regions => all,
                Some(all) => &all & &part.confirmed_regions,
                None => part.confirmed_regions.clone(),
            });
        }
    }
    let to_names = |regions: BTreeSet<RegionId>| {
        let first = regions.get(&own_region_id).copied();
        let others = regions.into_iter().filter(|region| *region != own_region_id);
        first.into_iter().chain(others).filter_map(&region_name).collect()
    };
    WriteBatchOutcome {
        parts: responses.into_iter().map(|part| part.response).collect(),
        regions: to_names(regions),
        confirmed: to_names(confirmed.unwrap_or_default()),
        token: bytes::Bytes::new(),
        slowest: None,
    }
}

/// Refuses all parts of a batch before anything was sent.
pub fn refuse_all(batch: &WriteBatch, error: &RequestError) -> WriteBatchOutcome {
    let refuse = |_| WritePartOutcome::Refused {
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
        request::{RequestPartNumber, WriteOutcome},
    };

    const EU: RegionId = RegionId(1);
    const US: RegionId = RegionId(2);

    /// A part that `region` accepted and that the regions `confirmed` have.
    fn written(region: RegionId, sequence: u64, confirmed: &[u16]) -> RegionWriteResponse {
        let receipt = replication::deduplication::WriteReceipt {
            position: Position(sequence),
            residency: ResidencyId(0),
            incarnation: Incarnation(1),
            sequence: Sequence(sequence),
            hlc: Hlc(sequence),
            outcome: WriteOutcome::default(),
            fingerprint: None,
        };
        RegionWriteResponse {
            response: WritePartOutcome::Written { receipt, copies: 2 },
            region,
            confirmed_regions: confirmed.iter().map(|region| RegionId(*region)).collect(),
        }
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
    fn check(parts: Vec<RegionWriteResponse>, regions: &[&str], confirmed: &[&str]) {
        let name = |region: RegionId| Some(["eu", "us", "ap"][usize::from(region.0) - 1].into());
        let outcome = merge_responses(US, parts, name);
        assert_eq!(outcome.regions, regions);
        assert_eq!(outcome.confirmed, confirmed);
    }

    #[test]
    fn response_names_accepting_regions_and_regions_with_all_rows() {
        let unknown = RegionWriteResponse::from_region(US, WritePartOutcome::Unknown);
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
        written(EU, 7, &[1]).add_to_token(ShardId(3), &mut token);
        written(US, 4, &[2]).add_to_token(ShardId(3), &mut token);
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
        responses[2].response = WritePartOutcome::Unknown;
        assert!(last_positions(US, &parts, &responses).is_empty());
    }
}
