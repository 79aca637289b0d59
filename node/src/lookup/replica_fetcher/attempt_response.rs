//! The response to one attempt: evaluates its quality for each shard, and merges the responses of
//! several attempts into one. Pure.

use super::{
    super::fetch::{NodeFetchRequest, NodeFetchResponse, ResponseQuality, ShardReadStatus},
    origin_regions::OriginRegions,
};
use gateway::{
    environment::MonotonicInstant,
    lookup::fetch::{FetchRequest, FetchResponse, NodeRows},
};
use proto::{
    id::{ClusterId, RegionId},
    reason::{ErrorReason, RequestError},
    token::ConsistencyToken,
};
use replication::token::TokenCoverage;
use std::{collections::BTreeSet, time::Duration};

/// The response of one node, or of several nodes of another region.
pub struct AttemptResponse {
    request: NodeFetchRequest,
    parts: Vec<NodeRows>,
    /// The other region that answered; `None` for this region.
    region: Option<RegionId>,
    /// When the request was sent. The nodes may have determined their staleness at once, so it
    /// counts from then.
    started_at_micros: u64,
    shards: Vec<ShardReadStatus>,
    applied_token: ConsistencyToken,
    /// The shards with rows that could not be read, as indexes into the fetch in ascending order.
    damaged_shards: Vec<u16>,
}

/// Returns the time before which rows have every write of a region, if they had this staleness
/// relative to it at `started_at_micros`. `None` means unknown.
fn complete_as_of(staleness: Option<Duration>, started_at_micros: u64) -> Option<MonotonicInstant> {
    // A time before the start of the clock becomes 0, the oldest time that the clock can express.
    let micros =
        |staleness: Duration| started_at_micros.saturating_sub(staleness.as_micros() as u64);
    staleness.map(|staleness| MonotonicInstant(micros(staleness)))
}

/// Returns the times before which all acknowledged writes are in a shard's rows: for this region, if
/// it holds one of the views, and for each other origin region.
fn complete_times<'a>(
    shard: &'a ShardReadStatus,
    started_at_micros: u64,
    origins: &'a OriginRegions,
) -> impl Iterator<Item = Option<MonotonicInstant>> + 'a {
    let staleness_of = |region: RegionId| {
        let mut origins = shard.staleness_by_origin.iter();
        let found = origins.find(|(origin, _)| *origin == region);
        found.and_then(|(_, staleness)| *staleness)
    };
    let others = origins.other_regions.iter();
    let others = others.map(move |(region, _)| staleness_of(*region));
    let own = origins.own_region.iter().map(move |_| shard.staleness);
    own.chain(others)
        .map(move |staleness| complete_as_of(staleness, started_at_micros))
}

/// The status of a shard that no node read.
const UNREAD: ShardReadStatus = ShardReadStatus {
    is_read: false,
    coverage: TokenCoverage::NotYet,
    staleness: None,
    staleness_by_origin: Vec::new(),
};

impl AttemptResponse {
    /// Wraps the response of one node. The staleness is counted from `started_at_micros`, when the
    /// request was sent: the node may have determined it at once, and more time has passed since
    /// then.
    pub fn new(
        response: NodeFetchResponse,
        request: NodeFetchRequest,
        started_at_micros: u64,
    ) -> Self {
        Self::from_region(None, vec![response], request, started_at_micros)
    }

    /// Wraps the responses of a region's nodes, each of which read some of the shards. `region` is
    /// `None` for this region.
    pub fn from_region(
        region: Option<RegionId>,
        responses: Vec<NodeFetchResponse>,
        request: NodeFetchRequest,
        started_at_micros: u64,
    ) -> Self {
        let mut attempt_response = Self {
            damaged_shards: Vec::new(),
            parts: Vec::new(),
            region,
            started_at_micros,
            shards: Vec::new(),
            applied_token: ConsistencyToken::default(),
            request,
        };
        let shards = &mut attempt_response.shards;
        for response in responses {
            if shards.is_empty() {
                *shards = response.shards;
            } else {
                for (status, new) in shards.iter_mut().zip(response.shards) {
                    if !status.is_read {
                        *status = new;
                    }
                }
            }
            attempt_response.damaged_shards.extend(
                response
                    .rows
                    .shards_with_unavailable_rows(&attempt_response.request.fetch),
            );
            attempt_response.parts.push(response.rows);
            attempt_response.applied_token.merge(&response.token);
        }
        shards.resize(attempt_response.request.shard_indexes.len(), UNREAD);
        attempt_response.damaged_shards.sort_unstable();
        attempt_response
    }

    /// Converts the response for another region that sent the request. It keeps only the shards for
    /// which `is_selected` returns true. Returns `None` if there are none.
    pub fn into_node_response(
        self,
        is_selected: impl Fn(u16) -> bool,
        now_micros: u64,
    ) -> Option<NodeFetchResponse> {
        let Self {
            request,
            parts,
            started_at_micros,
            shards,
            applied_token,
            ..
        } = self;
        let age = |staleness: &mut Option<Duration>| {
            let complete_as_of = complete_as_of(*staleness, started_at_micros);
            *staleness = complete_as_of.map(|complete_as_of| complete_as_of.age(now_micros));
        };
        let mut statuses = vec![UNREAD; request.fetch.shards.len()];
        for (index, mut shard) in request.shard_indexes.iter().zip(shards) {
            if shard.is_read && is_selected(*index) {
                age(&mut shard.staleness);
                let origins = shard.staleness_by_origin.iter_mut();
                origins.for_each(|(_, staleness)| age(staleness));
                statuses[usize::from(*index)] = shard;
            }
        }
        let mut rows = parts.into_iter().next()?;
        rows.retain_shards(&request.fetch, |index| statuses[usize::from(index)].is_read);
        statuses
            .iter()
            .any(|shard| shard.is_read)
            .then_some(NodeFetchResponse {
                rows,
                shards: statuses,
                token: applied_token,
            })
    }

    /// The quality for each requested shard. The staleness relative to every origin region must be
    /// within the limit.
    pub fn evaluate(&self, origins: &OriginRegions, now_micros: u64) -> Vec<ResponseQuality> {
        let limit = self.request.fetch.max_staleness;
        let quality_of = |(index, shard): (&u16, &ShardReadStatus)| {
            let exceeds_limit = |limit: Duration| {
                let mut complete_times = complete_times(shard, self.started_at_micros, origins);
                complete_times.any(|complete_as_of| {
                    complete_as_of
                        .is_none_or(|complete_as_of| complete_as_of.age(now_micros) > limit)
                })
            };
            let is_too_stale = limit.is_some_and(exceeds_limit);
            if !shard.is_read {
                ResponseQuality::Refused
            } else if shard.coverage == TokenCoverage::NotYet || is_too_stale {
                ResponseQuality::Behind
            } else if self.damaged_shards.binary_search(index).is_ok() {
                ResponseQuality::Damaged
            } else {
                // This includes a token that names lost entries: they are lost on every replica, so
                // another replica would not do better.
                ResponseQuality::Good
            }
        };
        let shards = self.request.shard_indexes.iter().zip(&self.shards);
        shards.map(quality_of).collect()
    }

    /// Whether the response satisfies the request for every shard.
    pub fn satisfies_request(&self, origins: &OriginRegions, now_micros: u64) -> bool {
        let qualities = self.evaluate(origins, now_micros);
        qualities
            .iter()
            .all(|quality| *quality == ResponseQuality::Good)
    }
}

/// Merges the responses of several attempts into one.
pub struct ResponseMerger<'a> {
    fetch: &'a FetchRequest,
    origins: &'a OriginRegions,
    parts: Vec<NodeRows>,
    applied_token: ConsistencyToken,
    /// The regions whose rows are used; `None` is this region.
    regions: BTreeSet<Option<RegionId>>,
    /// For each origin region, this region first: the instant before which all its acknowledged
    /// writes are in the response. It is the earliest one of all shards so far.
    complete_as_of: Vec<Option<MonotonicInstant>>,
    is_read: Vec<bool>,
    is_covered: Vec<bool>,
}

impl<'a> ResponseMerger<'a> {
    /// Starts without responses.
    pub fn new(
        fetch: &'a FetchRequest,
        origins: &'a OriginRegions,
        token: &ConsistencyToken,
    ) -> Self {
        let shards = fetch.shards.len();
        let is_in_token =
            |shard: &proto::id::ShardId| token.streams().any(|(stream, _)| stream.shard == *shard);
        Self {
            fetch,
            origins,
            parts: Vec::new(),
            applied_token: token.clone(),
            regions: BTreeSet::new(),
            complete_as_of: vec![Some(MonotonicInstant(u64::MAX)); origins.region_names().count()],
            is_read: vec![false; shards],
            is_covered: fetch
                .shards
                .iter()
                .map(|shard| !is_in_token(shard))
                .collect(),
        }
    }

    /// Adds the shards of a response for which `is_selected` returns true.
    pub fn add(&mut self, response: AttemptResponse, is_selected: impl Fn(u16) -> bool) {
        let AttemptResponse {
            request,
            mut parts,
            region,
            started_at_micros,
            shards,
            applied_token,
            ..
        } = response;
        let mut has_selected_shard = false;
        for (index, shard) in request.shard_indexes.iter().zip(shards) {
            let shard_index = usize::from(*index);
            if shard.is_read && is_selected(*index) {
                has_selected_shard = true;
                self.is_read[shard_index] = true;
                let complete_times = complete_times(&shard, started_at_micros, self.origins);
                for (oldest, complete_as_of) in self.complete_as_of.iter_mut().zip(complete_times) {
                    *oldest = oldest
                        .zip(complete_as_of)
                        .map(|(one, other)| one.min(other));
                }
                self.is_covered[shard_index] = shard.coverage == TokenCoverage::Covered;
            }
        }
        if has_selected_shard {
            for part in &mut parts {
                part.retain_shards(self.fetch, &is_selected);
            }
            self.parts.extend(parts);
            self.applied_token.merge(&applied_token);
            self.regions.insert(region);
        }
    }

    /// Builds the merged response. Its staleness is the largest one of all shards. It is unknown if
    /// a shard has no rows.
    pub fn finish(self, cluster: ClusterId) -> FetchResponse {
        let is_complete = self.is_read.iter().all(|is_read| *is_read);
        let complete_as_of = self
            .origins
            .region_names()
            .zip(&self.complete_as_of)
            .map(|(name, oldest)| (name.clone(), oldest.filter(|_| is_complete)));
        let regions = self.regions.iter();
        let regions = regions.filter_map(|region| self.origins.region_name(*region));
        let shards = self.fetch.shards.iter().zip(&self.is_read);
        let unread = shards.filter(|(_, is_read)| !**is_read);
        let not_ready_error = |shard| {
            let message = format!(
                "no replica returned the rows of shard {shard} before the deadline; try again"
            );
            RequestError::new(ErrorReason::NotReady, message)
        };
        FetchResponse {
            failed_shards: unread
                .map(|(shard, _)| (*shard, not_ready_error(shard)))
                .collect(),
            node_rows: self.parts,
            is_stale: self.is_covered.contains(&false),
            complete_as_of: complete_as_of.collect(),
            regions: regions.cloned().collect(),
            excluded_regions: self.origins.excluded_regions.clone(),
            token: self.applied_token.encode(cluster).into(),
            attempts: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use gateway::{
        environment::Deadline,
        lookup::{
            fetch::{EntityRead, EntityRows, KeyBatch},
            layout::RowLayout,
            staging::StagedRows,
        },
    };
    use proto::{
        hlc::Hlc,
        id::{
            EntityId, FeatureId, Incarnation, ProjectId, RegionId, ResidencyId, Revision,
            SchemaVersion, Sequence, ShardId, StreamId, ViewId,
        },
        key::{EntityKey, KeyHash},
        schema::{Column, RowSchema},
        time::EventTime,
        token::StreamPosition,
    };
    use std::{sync::Arc, time::Duration};

    const CLUSTER: ClusterId = ClusterId(4);

    /// A lookup with one key in each of the shards 10, 11 and 12.
    fn fetch(max_staleness_micros: Option<u64>) -> Arc<FetchRequest> {
        let columns = vec![Column::new("int64".parse().unwrap())];
        let schema = Arc::new(RowSchema::new(ViewId(1), SchemaVersion(1), columns));
        let mut keys = KeyBatch::default();
        for number in 0..3 {
            let mut key = EntityKey::new();
            key.push_number(number).unwrap();
            keys.push(&key);
        }
        let group = EntityRead {
            entity: EntityId(1),
            keys,
            hashes: vec![KeyHash(0); 3],
            shard_indexes: vec![0, 1, 2],
            views: vec![Arc::new(RowLayout::new(schema, [FeatureId(0)]))],
        };
        Arc::new(FetchRequest {
            project: ProjectId(1),
            revision: Revision(1),
            shards: vec![ShardId(10), ShardId(11), ShardId(12)],
            groups: vec![group],
            token: Bytes::new(),
            max_staleness: max_staleness_micros.map(Duration::from_micros),
            deadline: Deadline(u64::MAX),
            trace: None,
        })
    }

    fn applied_token(shard: u16, sequence: u64) -> ConsistencyToken {
        let mut token = ConsistencyToken::default();
        let stream = StreamId {
            origin: RegionId(1),
            shard: ShardId(shard),
            residency: ResidencyId(0),
        };
        let position = StreamPosition {
            incarnation: Incarnation(1),
            sequence: Sequence(sequence),
        };
        token.advance(stream, position, Hlc(sequence));
        token
    }

    const READ: ShardReadStatus = ShardReadStatus {
        is_read: true,
        coverage: TokenCoverage::Covered,
        staleness: Some(Duration::from_micros(30)),
        staleness_by_origin: Vec::new(),
    };

    /// The origins in a cluster with a single region.
    fn single_region() -> OriginRegions {
        OriginRegions {
            own_region: Some("eu".into()),
            other_regions: Vec::new(),
            excluded_regions: Vec::new(),
        }
    }

    /// The origins in a cluster with two other regions.
    fn three_regions() -> OriginRegions {
        OriginRegions {
            other_regions: vec![(RegionId(2), "us".into()), (RegionId(3), "ap".into())],
            ..single_region()
        }
    }

    /// The status of a shard that was read. Its staleness relative to regions 2 and 3 is `us` and
    /// `ap` µs.
    fn status_with_staleness(us: Option<u64>, ap: Option<u64>) -> ShardReadStatus {
        let staleness = |micros: Option<u64>| micros.map(Duration::from_micros);
        ShardReadStatus {
            staleness_by_origin: vec![(RegionId(3), staleness(ap)), (RegionId(2), staleness(us))],
            ..READ
        }
    }

    /// The response to a request sent at 1,000 µs; each row has `value`.
    fn response_with(
        fetch: &Arc<FetchRequest>,
        shard_indexes: &[u16],
        shards: &[ShardReadStatus],
        value: u64,
    ) -> AttemptResponse {
        let layout = &fetch.groups[0].views[0];
        let mut rows = StagedRows::with_capacity(Arc::clone(layout), shard_indexes.len());
        let mut keys = Vec::new();
        for (index, shard) in shard_indexes.iter().zip(shards) {
            if shard.is_read {
                rows.push_runs(&value.to_le_bytes(), EventTime::saturating(1));
                keys.push(u32::from(*index));
            }
        }
        let groups = vec![EntityRows {
            keys,
            views: vec![rows],
        }];
        let response = NodeFetchResponse {
            rows: NodeRows { groups },
            shards: shards.to_vec(),
            token: applied_token(10, value),
        };
        let request = NodeFetchRequest::new(
            fetch,
            shard_indexes.to_vec(),
            &ConsistencyToken::default(),
            Duration::ZERO,
        );
        AttemptResponse::new(response, request, 1_000)
    }

    #[test]
    fn staleness_counts_from_the_request_and_is_the_maximum_of_all_shards() {
        let fetch = fetch(None);
        let with_staleness = |micros| ShardReadStatus {
            staleness: Some(Duration::from_micros(micros)),
            ..READ
        };
        let origins = single_region();
        let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
        merger.add(
            response_with(
                &fetch,
                &[0, 2],
                &[with_staleness(30), with_staleness(400)],
                1,
            ),
            |_| true,
        );
        merger.add(
            response_with(&fetch, &[1], &[with_staleness(50)], 2),
            |_| true,
        );
        let fetched = merger.finish(CLUSTER);
        let expected = [("eu".to_owned(), Some(MonotonicInstant(600)))];
        assert_eq!(fetched.complete_as_of, expected);
        assert!(!fetched.is_stale && fetched.failed_shards.is_empty());
    }

    #[test]
    fn staleness_is_unknown_if_that_of_one_shard_is() {
        let fetch = fetch(None);
        let unknown = ShardReadStatus {
            staleness: None,
            ..READ
        };
        let complete_as_of = |shards: &[ShardReadStatus; 3]| {
            let origins = single_region();
            let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
            merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
            merger.finish(CLUSTER).complete_as_of[0].1
        };
        assert_eq!(complete_as_of(&[READ; 3]), Some(MonotonicInstant(970)));
        assert_eq!(complete_as_of(&[READ, unknown, READ]), None);
        let unread = ShardReadStatus {
            is_read: false,
            ..READ
        };
        assert_eq!(complete_as_of(&[READ, unread, READ]), None);
    }

    #[test]
    fn merged_response_has_the_rows_of_the_selected_attempt_for_each_shard() {
        let fetch = fetch(None);
        let origins = single_region();
        let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
        merger.add(response_with(&fetch, &[0, 1, 2], &[READ; 3], 7), |index| {
            index == 1
        });
        merger.add(response_with(&fetch, &[0, 2], &[READ; 2], 8), |index| {
            index != 1
        });
        let fetched = merger.finish(CLUSTER);
        let keys: Vec<_> = fetched
            .node_rows
            .iter()
            .map(|part| &part.groups[0].keys)
            .collect();
        assert_eq!(keys, [&vec![1], &vec![0, 2]]);
        let values: Vec<_> = fetched
            .node_rows
            .iter()
            .map(|part| part.groups[0].views[0].fixed_bytes()[0])
            .collect();
        assert_eq!(values, [7, 8]);
        assert_eq!(fetched.token, applied_token(10, 8).encode(CLUSTER));
    }

    #[test]
    fn shard_that_does_not_cover_its_token_makes_the_response_stale() {
        let fetch = fetch(None);
        let origins = single_region();
        let merge_statuses = |token: &ConsistencyToken, shards: &[ShardReadStatus; 3]| {
            let mut merger = ResponseMerger::new(&fetch, &origins, token);
            merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
            let fetched = merger.finish(CLUSTER);
            (fetched.is_stale, fetched.failed_shards.len())
        };
        let not_yet = ShardReadStatus {
            coverage: TokenCoverage::NotYet,
            ..READ
        };
        let lost = ShardReadStatus {
            coverage: TokenCoverage::Lost,
            ..READ
        };
        let unread = ShardReadStatus {
            is_read: false,
            ..READ
        };
        let token = applied_token(11, 5);
        assert_eq!(merge_statuses(&token, &[READ; 3]), (false, 0));
        assert_eq!(merge_statuses(&token, &[READ, not_yet, READ]), (true, 0));
        assert_eq!(merge_statuses(&token, &[READ, lost, READ]), (true, 0));
        assert_eq!(
            merge_statuses(&token, &[READ, unread.clone(), READ]),
            (true, 1)
        );
        assert_eq!(merge_statuses(&token, &[unread, READ, READ]), (false, 1));
    }

    #[test]
    fn quality_depends_on_rows_staleness_and_token_coverage() {
        let qualities = |limit, shards: &[ShardReadStatus; 3], now| {
            response_with(&fetch(limit), &[0, 1, 2], shards, 1).evaluate(&single_region(), now)
        };
        let good = ResponseQuality::Good;
        let unknown = ShardReadStatus {
            staleness: None,
            ..READ
        };
        assert_eq!(
            qualities(None, &[READ, unknown.clone(), READ], 9_000),
            [good; 3]
        );
        assert_eq!(qualities(Some(100), &[READ; 3], 1_070), [good; 3]);
        assert_eq!(
            qualities(Some(100), &[READ; 3], 1_071),
            [ResponseQuality::Behind; 3]
        );
        let with_unknown = qualities(Some(100), &[READ, unknown, READ], 1_000);
        assert_eq!(with_unknown, [good, ResponseQuality::Behind, good]);
        let unread = ShardReadStatus {
            is_read: false,
            coverage: TokenCoverage::NotYet,
            staleness: None,
            staleness_by_origin: Vec::new(),
        };
        let lost = ShardReadStatus {
            coverage: TokenCoverage::Lost,
            ..READ
        };
        let mixed = qualities(None, &[unread, lost, READ], 1_000);
        assert_eq!(mixed, [ResponseQuality::Refused, good, good]);
    }

    #[test]
    fn staleness_relative_to_each_origin_is_the_maximum_of_all_shards() {
        let (fetch, origins) = (fetch(None), three_regions());
        let complete_as_of = |shards: &[ShardReadStatus; 3]| {
            let mut merger = ResponseMerger::new(&fetch, &origins, &ConsistencyToken::default());
            merger.add(response_with(&fetch, &[0, 1, 2], shards, 1), |_| true);
            merger.finish(CLUSTER).complete_as_of
        };
        let expected = |us: Option<u64>, ap: Option<u64>| {
            let instant = |at: Option<u64>| at.map(MonotonicInstant);
            let named = [("eu", Some(970)), ("us", us), ("ap", ap)];
            named.map(|(name, at)| (name.to_owned(), instant(at)))
        };
        let (fresh, stale) = (
            status_with_staleness(Some(5), Some(100)),
            status_with_staleness(Some(300), Some(7)),
        );
        let all = [fresh.clone(), stale.clone(), fresh.clone()];
        assert_eq!(complete_as_of(&all), expected(Some(700), Some(900)));
        let unknown = [
            fresh.clone(),
            status_with_staleness(None, Some(7)),
            stale.clone(),
        ];
        assert_eq!(complete_as_of(&unknown), expected(None, Some(900)));
        // A node of an earlier release does not report other origins, so their staleness is
        // unknown.
        assert_eq!(complete_as_of(&[fresh, READ, stale]), expected(None, None));
    }

    #[test]
    fn quality_depends_on_the_largest_staleness_of_all_origins() {
        let quality = |limit, shard: ShardReadStatus| {
            let qualities =
                response_with(&fetch(limit), &[0], &[shard], 1).evaluate(&three_regions(), 1_000);
            qualities[0]
        };
        let limit = Some(100);
        let status = |us, ap| status_with_staleness(Some(us), Some(ap));
        assert_eq!(quality(limit, status(100, 100)), ResponseQuality::Good);
        assert_eq!(quality(limit, status(101, 5)), ResponseQuality::Behind);
        assert_eq!(quality(limit, status(5, 101)), ResponseQuality::Behind);
        assert_eq!(
            quality(limit, status_with_staleness(None, Some(5))),
            ResponseQuality::Behind
        );
        assert_eq!(quality(limit, READ), ResponseQuality::Behind);
        assert_eq!(
            quality(None, status_with_staleness(None, None)),
            ResponseQuality::Good
        );
    }
}
