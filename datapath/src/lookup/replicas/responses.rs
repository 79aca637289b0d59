//! The responses to a fetch: evaluates their quality for each shard, and merges them into one. Pure.

use super::{regions::OriginRegions, replica_selector::ResponseQuality};
use crate::{
    deadline::MonotonicInstant,
    lookup::{
        fetch::{FetchRequest, FetchResponse, NodeRows},
        replicas::node_fetch::{NodeFetchRequest, NodeFetchResponse, ShardReadStatus},
    },
};
use proto::{
    id::RegionId,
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
        let found = shard.staleness_by_origin.iter().find(|(origin, _)| *origin == region);
        found.and_then(|(_, staleness)| *staleness)
    };
    let others = origins.other_regions.iter().map(move |(region, _)| staleness_of(*region));
    origins
        .own_region
        .iter()
        .map(move |_| shard.staleness)
        .chain(others)
        .map(move |staleness| complete_as_of(staleness, started_at_micros))
}

/// A restarted replica without a primary does not know its staleness. It must not be unreadable for ever because a
/// view was once replaced.
const UNKNOWN_STALENESS: Duration = Duration::from_hours(1);

/// Right after a switch, a short stall or a change of the primary is enough to make all replicas of a
/// shard too stale, so a lookup waits for them. A replica that is still too stale after this time is
/// probably cut off, and waiting would only delay the rest of the response.
const RECENT_REPLACEMENT: Duration = Duration::from_secs(30);

/// Whether a replica with this staleness may lack rows of a replacement. It would answer `NOT_FOUND`
/// for rows that exist.
pub fn may_lack_replacement(staleness: Option<Duration>, replacement_age: Duration) -> bool {
    staleness.unwrap_or(UNKNOWN_STALENESS) > replacement_age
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
                response.rows.shards_with_unavailable_rows(&attempt_response.request.fetch),
            );
            attempt_response.parts.push(response.rows);
            attempt_response.applied_token.merge(&response.token);
        }
        shards.resize(attempt_response.request.shard_indexes.len(), UNREAD);
        attempt_response.damaged_shards.sort_unstable();
        attempt_response.withhold_replaced_views();
        attempt_response
    }

    /// Converts the response for another region that sent the request. It keeps only the shards for
    /// which `is_selected` returns true. Returns `None` if there are none.
    pub fn into_node_response(
        self,
        is_selected: impl Fn(u16) -> bool,
        now_micros: u64,
    ) -> Option<NodeFetchResponse> {
        let Self { request, parts, started_at_micros, shards, applied_token, .. } = self;
        let age = |staleness: &mut Option<Duration>| {
            let complete_as_of = complete_as_of(*staleness, started_at_micros);
            *staleness = complete_as_of.map(|complete_as_of| complete_as_of.age(now_micros));
        };
        let mut statuses = vec![UNREAD; request.fetch.shards.len()];
        for (index, mut shard) in request.shard_indexes.iter().zip(shards) {
            if shard.is_read && is_selected(*index) {
                age(&mut shard.staleness);
                shard.staleness_by_origin.iter_mut().for_each(|(_, staleness)| age(staleness));
                statuses[usize::from(*index)] = shard;
            }
        }
        let mut rows = parts.into_iter().next()?;
        rows.retain_shards(&request.fetch, |index| statuses[usize::from(index)].is_read);
        statuses.iter().any(|shard| shard.is_read).then_some(NodeFetchResponse {
            rows,
            shards: statuses,
            token: applied_token,
        })
    }

    /// The quality for each requested shard. The staleness relative to every origin region must be
    /// within the limit.
    pub fn evaluate(&self, origins: &OriginRegions, now_micros: u64) -> Vec<ResponseQuality> {
        let limit = self.request.fetch.max_staleness;
        let newest_replacement =
            self.request.fetch.replacement_ages.iter().map(|(_, age)| *age).min();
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
            } else if let Some(age) =
                newest_replacement.filter(|age| may_lack_replacement(shard.staleness, *age))
            {
                ResponseQuality::BeforeReplacement { is_recent: age < RECENT_REPLACEMENT }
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
        self.request.shard_indexes.iter().zip(&self.shards).map(quality_of).collect()
    }

    /// Makes a replaced view unavailable in the shards that may lack its new rows. The other views are not affected.
    fn withhold_replaced_views(&mut self) {
        let NodeFetchRequest { fetch, shard_indexes, .. } = &self.request;
        for (view, age) in &fetch.replacement_ages {
            let lacking: Vec<_> = shard_indexes
                .iter()
                .zip(&self.shards)
                .filter(|(_, shard)| may_lack_replacement(shard.staleness, *age))
                .map(|(index, _)| *index)
                .collect();
            if !lacking.is_empty() {
                for part in &mut self.parts {
                    part.withhold_view(fetch, *view, &lacking);
                }
            }
        }
    }

    /// Whether the response satisfies the request for every shard.
    pub fn satisfies_request(&self, origins: &OriginRegions, now_micros: u64) -> bool {
        let qualities = self.evaluate(origins, now_micros);
        qualities.iter().all(|quality| *quality == ResponseQuality::Good)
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
            is_covered: fetch.shards.iter().map(|shard| !is_in_token(shard)).collect(),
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
                    *oldest = oldest.zip(complete_as_of).map(|(one, other)| one.min(other));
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
    pub fn finish(self) -> FetchResponse {
        let is_complete = self.is_read.iter().all(|is_read| *is_read);
        let complete_as_of = self
            .origins
            .region_names()
            .zip(&self.complete_as_of)
            .map(|(name, oldest)| (name.clone(), oldest.filter(|_| is_complete)));
        let regions = self.regions.iter().filter_map(|region| self.origins.region_name(*region));
        let unread = self.fetch.shards.iter().zip(&self.is_read).filter(|(_, is_read)| !**is_read);
        let not_ready_error = |shard| {
            let message = format!(
                "no replica returned the rows of shard {shard} before the deadline; try again"
            );
            RequestError::new(ErrorReason::NotReady, message)
        };
        FetchResponse {
            failed_shards: unread.map(|(shard, _)| (*shard, not_ready_error(shard))).collect(),
            node_rows: self.parts,
            is_stale: self.is_covered.contains(&false),
            complete_as_of: complete_as_of.collect(),
            regions: regions.cloned().collect(),
            excluded_regions: self.origins.excluded_regions.clone(),
            token: self.applied_token,
            attempts: Vec::new(),
        }
    }
}

/// Merges the responses of different regions, or of the cache of remote rows. The staleness
/// relative to an origin region is the largest one in any response.
pub fn merge_fetch_responses(responses: Vec<FetchResponse>) -> FetchResponse {
    let mut merged = FetchResponse {
        node_rows: Vec::new(),
        failed_shards: Vec::new(),
        is_stale: false,
        complete_as_of: Vec::new(),
        regions: Vec::new(),
        excluded_regions: Vec::new(),
        token: ConsistencyToken::default(),
        attempts: Vec::new(),
    };
    for response in responses {
        merged.node_rows.extend(response.node_rows);
        merged.failed_shards.extend(response.failed_shards);
        merged.is_stale |= response.is_stale;
        for (origin, complete_as_of) in response.complete_as_of {
            match merged
                .complete_as_of
                .iter_mut()
                .find(|(merged_origin, _)| *merged_origin == origin)
            {
                Some((_, oldest)) => {
                    *oldest = oldest.zip(complete_as_of).map(|(one, other)| one.min(other));
                }
                None => merged.complete_as_of.push((origin, complete_as_of)),
            }
        }
        add_missing(&mut merged.regions, response.regions);
        add_missing(&mut merged.excluded_regions, response.excluded_regions);
        merged.attempts.extend(response.attempts);
        merged.token.merge(&response.token);
    }
    merged
}

fn add_missing(known: &mut Vec<String>, names: Vec<String>) {
    let new: Vec<String> = names.into_iter().filter(|name| !known.contains(name)).collect();
    known.extend(new);
}

#[cfg(test)]
mod tests;
