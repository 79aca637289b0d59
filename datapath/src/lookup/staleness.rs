//! The staleness that a response reports for each origin region.
//!
//! Each replica knows an instant before which it has all writes of an origin (`replicas/replica_status.rs`),
//! and `replicas/responses.rs` takes the earliest of the replicas that answered. This file moves that
//! instant back by the lag of Kafka sources (`source_watermarks.rs`), and turns it into an age.

use super::{
    FeatureSelection, ResponseContext, fetch::FetchResponse, source_watermarks::SourceWatermarks,
};
use crate::{deadline::MonotonicInstant, error::ApiError};
use proto::{
    duration::format_seconds,
    id::{RegionId, ShardId, SourceId},
    name::Name,
    reason::{ErrorReason, RequestError},
};
use registry::{Registry, catalog::CatalogView};
use std::{collections::BTreeMap, time::Duration};
use wire::packed;

/// Whether the totals of a stream's view may lack events until a recovery and a build have ended.
pub(super) fn may_lack_events(view: &CatalogView, registry: &Registry) -> bool {
    let Some(feed) = view.feed() else { return false };
    let Some(stream) = &feed.stream.stream else { return false };
    let owes_recovery = |region: &RegionId| {
        let recovered = stream.recoveries.get(region).map(|recovery| recovery.disrupted_at);
        registry.regions[region].state.can_have_unreplicated_writes()
            && recovered.unwrap_or_default() != stream.disrupted_at
    };
    feed.may_lack_events() || view.regions.iter().any(owes_recovery)
}

/// Whether a lookup reads totals that may lack events of any age, so that its staleness is unknown.
/// The registry learns of a data loss only with the recovery, but this region knows its own at once.
pub(super) fn awaits_recovery(watermarks: &SourceWatermarks, selection: &FeatureSelection) -> bool {
    selection.may_lack_events
        || selection.stream_views.values().any(|view| {
            let stream = view.feed().and_then(|feed| feed.stream.stream.as_ref());
            stream.zip(watermarks.own_losses()).is_some_and(|(stream, (region, losses))| {
                view.regions.contains(&region) && stream.needs_recovery(region, losses)
            })
        })
}

/// Makes each origin as stale as the sources that it reads for the views of a lookup. Nobody reads
/// the sources of a region that is evacuated, lost or removed, so their staleness is unknown.
pub(super) fn add_lag_of_sources(
    watermarks: &SourceWatermarks,
    sources: &BTreeMap<SourceId, Name>,
    registry: &Registry,
    complete_as_of: &mut Vec<(String, Option<MonotonicInstant>)>,
) {
    for (origin, moment) in &mut *complete_as_of {
        let writes_as_of = *moment;
        for (source, _) in sources.iter().filter(|(_, region)| region.as_str() == origin) {
            *moment = writes_as_of
                .and_then(|as_of| watermarks.complete_as_of(*source, as_of))
                .min(*moment);
        }
    }
    let is_absent = |name: &Name| {
        let mut named = registry.regions.values().filter(|region| region.settings.name == *name);
        !named.any(|region| region.state.can_have_unreplicated_writes())
    };
    for region in sources.values() {
        if complete_as_of.iter().all(|(origin, _)| origin != region.as_str()) && is_absent(region) {
            complete_as_of.push((region.to_string(), None));
        }
    }
}

/// Marks the response if it is staler than the request allows, or returns the error `STALE` if the
/// caller does not accept that.
pub(super) fn apply_limit(
    on_stale: packed::OnStale,
    fetch_response: &mut FetchResponse,
    context: &ResponseContext<'_>,
) -> Result<(), ApiError> {
    if context.awaits_recovery {
        fetch_response.complete_as_of.iter_mut().for_each(|(_, moment)| *moment = None);
    }
    // This staleness includes the gateway's own waiting time, which the replicas could not know.
    let staleness_of =
        |moment: Option<MonotonicInstant>| moment.map(|moment| moment.age(context.now_micros));
    let exceeds_limit = |moment: Option<MonotonicInstant>| {
        let limit = context.max_staleness;
        limit.is_some_and(|limit| staleness_of(moment).is_none_or(|age| age > limit))
    };
    let stale_origins: Vec<String> = fetch_response
        .complete_as_of
        .iter()
        .filter(|(_, moment)| exceeds_limit(*moment))
        .map(|(origin, moment)| format!("{origin} {}", format_staleness(staleness_of(*moment))))
        .collect();
    fetch_response.is_stale |= !stale_origins.is_empty();
    if fetch_response.is_stale && on_stale == packed::OnStale::Fail {
        let mut error = stale_error(&stale_origins, &fetch_response.failed_shards);
        if context.awaits_recovery {
            error
                .message
                .push_str("; a view may lack events until it has recovered and is built again");
        } else if context.has_kafka_sources && fetch_response.failed_shards.is_empty() {
            error.message.push_str("; if a Kafka source lags, `atoll ingest status` says why");
        }
        return Err(error);
    }
    Ok(())
}

/// The age of each origin's instant, as the response states it.
pub(super) fn by_origin(
    complete_as_of: Vec<(String, Option<MonotonicInstant>)>,
    now_micros: u64,
) -> Vec<packed::OriginStaleness> {
    complete_as_of
        .into_iter()
        .map(|(origin, moment)| {
            let age = moment.map(|moment| moment.age(now_micros));
            let micros = age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
            packed::OriginStaleness { origin, micros }
        })
        .collect()
}

fn format_staleness(staleness: Option<Duration>) -> String {
    staleness.map_or_else(|| "unknown".to_owned(), format_seconds)
}

/// The error for a stale response. It names the shards that could not be read, or the origins whose
/// data is too stale.
pub(super) fn stale_error(
    stale_origins: &[String],
    failed_shards: &[(ShardId, RequestError)],
) -> ApiError {
    if let Some((shard, error)) = failed_shards.first() {
        let count = failed_shards.len();
        let message = format!(
            "{count} of the shards that the lookup needs could not be read by the deadline, for \
             example shard {shard} ({}), so the response may be staler than the consistency token \
             or max_staleness allows; try again, or use on_stale: serve",
            error.message
        );
        return ApiError::new(ErrorReason::Stale, message);
    }
    let details = match stale_origins {
        [] => String::new(),
        origins => format!(" (staleness: {})", origins.join(", ")),
    };
    let message = format!(
        "no replica was as fresh as the consistency token or max_staleness requires by the \
         deadline{details}; use a longer deadline, or on_stale: serve"
    );
    ApiError::new(ErrorReason::Stale, message)
}

#[cfg(test)]
mod tests {
    use super::{super::source_watermarks::SourceWatermark, *};
    use registry::{region::RegionState, testing::catalog_with};
    use std::sync::Arc;

    #[test]
    fn origin_is_as_stale_as_its_source_and_unknown_if_its_region_is_absent() {
        let mut registry = catalog_with(&["eu", "us"], "project: shop").registry().clone();
        let sources: BTreeMap<_, _> = [(1, "eu"), (2, "us")]
            .map(|(id, region)| (SourceId(id), Name::new(region).unwrap()))
            .into();
        let watermarks = SourceWatermarks::default();
        let complete_as_of = MonotonicInstant(10);
        let known_at = MonotonicInstant(12);
        watermarks
            .record(SourceId(1), SourceWatermark { complete_as_of, known_at, incarnations: 0 });
        let us = registry.regions.values_mut().find(|region| region.settings.name.as_str() == "us");
        Arc::make_mut(us.unwrap()).state = RegionState::Evacuated;
        let mut origins = vec![("eu".to_owned(), Some(MonotonicInstant(900)))];
        add_lag_of_sources(&watermarks, &sources, &registry, &mut origins);
        assert_eq!(origins, [("eu".to_owned(), Some(complete_as_of)), ("us".to_owned(), None)]);
    }
}
