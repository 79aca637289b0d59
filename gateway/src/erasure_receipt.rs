//! The receipt of an erasure: when the data is removed from each region.

use crate::cluster::ErasureRetention;
use datapath::{error::ApiError, write::CompletedErasure};
use proto::reason::{ErrorReason, RequestError};
use std::time::Duration;
use wire::packed;

/// Builds the receipt from the result of the deletions and the time for which each region retains
/// erased bytes.
pub fn build_receipt(
    completed_erasure: CompletedErasure,
    retentions: &[ErasureRetention],
    now_micros: u64,
) -> Result<packed::EraseResponse, ApiError> {
    let response = completed_erasure.response;
    if let Some(rejected) = response.rejected.first() {
        let message =
            format!("rows of a view were not erased: {}; repeat the request", rejected.message);
        let reason = ErrorReason::from_name(&rejected.reason);
        let error = RequestError::new(reason.unwrap_or(ErrorReason::Internal), message);
        return Err(error.into());
    }
    // If a result is unknown, the deletion may not even be durable in this region.
    let are_results_known = response.unknown.is_empty();
    let confirmed =
        |region: &str| are_results_known && response.confirmed.iter().any(|other| other == region);
    let is_confirmed_by_all = retentions
        .iter()
        .filter(|remains| remains.cache_retention.is_none())
        .all(|remains| confirmed(&remains.region));
    let micros_after = |span: Duration| {
        let micros = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        i64::try_from(now_micros.saturating_add(micros)).unwrap_or(i64::MAX)
    };
    let new_erased_region = |retention: &ErasureRetention| {
        // A region that only caches rows receives no more of them once all regions that hold the
        // view have the deletion.
        let is_confirmed = match retention.cache_retention {
            Some(_) => is_confirmed_by_all,
            None => confirmed(&retention.region),
        };
        let cached = retention.cache_retention.unwrap_or_default();
        let removed_after = |span: Duration| is_confirmed.then(|| micros_after(cached + span));
        packed::ErasedRegion {
            region: retention.region.clone(),
            unreadable_at_us: removed_after(Duration::ZERO),
            erased_from_disks_at_us: removed_after(retention.disk_retention),
            erased_from_topics_at_us: retention.topic_retention.and_then(removed_after),
            erased_from_history_at_us: retention.history_retention.and_then(removed_after),
        }
    };
    Ok(packed::EraseResponse {
        request_id: response.request_id.clone(),
        revision: completed_erasure.revision.0,
        views: u32::try_from(completed_erasure.view_count).unwrap_or(u32::MAX),
        regions: retentions.iter().map(new_erased_region).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::id::Revision;
    use std::collections::BTreeSet;

    fn completed_erasure(response: packed::WriteResponse) -> CompletedErasure {
        CompletedErasure {
            revision: Revision(3),
            view_count: 2,
            residencies: BTreeSet::new(),
            response,
        }
    }

    fn retentions() -> [ErasureRetention; 2] {
        ["eu", "us"].map(|region| ErasureRetention {
            region: region.into(),
            disk_retention: Duration::from_secs(10),
            topic_retention: (region == "us").then_some(Duration::from_secs(20)),
            history_retention: None,
            cache_retention: None,
        })
    }

    fn receipt_of(response: packed::WriteResponse) -> Vec<[Option<i64>; 3]> {
        let receipt = build_receipt(completed_erasure(response), &retentions(), 1_000_000).unwrap();
        let regions = receipt.regions.into_iter();
        let to_times = |region: packed::ErasedRegion| {
            [
                region.unreadable_at_us,
                region.erased_from_disks_at_us,
                region.erased_from_topics_at_us,
            ]
        };
        regions.map(to_times).collect()
    }

    #[test]
    fn only_regions_that_confirmed_have_dates() {
        let mut response =
            packed::WriteResponse { confirmed: vec!["eu".into()], ..Default::default() };
        let eu = [Some(1_000_000), Some(11_000_000), None];
        assert_eq!(receipt_of(response.clone()), [eu, [None; 3]]);
        response.confirmed.push("us".into());
        let us = [Some(1_000_000), Some(11_000_000), Some(21_000_000)];
        assert_eq!(receipt_of(response.clone()), [eu, us]);
        response.unknown.push(0);
        assert_eq!(receipt_of(response), [[None; 3]; 2]);
    }

    #[test]
    fn caching_region_serves_rows_for_a_while_after_all_holding_regions_confirmed() {
        let ap = ErasureRetention {
            region: "ap".into(),
            topic_retention: None,
            cache_retention: Some(Duration::from_secs(60)),
            ..retentions()[0].clone()
        };
        let retentions = [&retentions()[..], &[ap]].concat();
        let unreadable = |confirmed: &[&str]| {
            let response = packed::WriteResponse {
                confirmed: confirmed.iter().map(|name| (*name).to_owned()).collect(),
                ..Default::default()
            };
            let receipt =
                build_receipt(completed_erasure(response), &retentions, 1_000_000).unwrap();
            let ap = &receipt.regions[2];
            (ap.unreadable_at_us, ap.erased_from_disks_at_us)
        };
        assert_eq!(unreadable(&["eu"]), (None, None));
        let all = (Some(61_000_000), Some(71_000_000));
        assert_eq!(unreadable(&["eu", "us"]), all);
    }

    #[test]
    fn rejected_erasure_has_no_receipt() {
        let rejected = packed::RejectedRow {
            reason: ErrorReason::Damaged.as_str().into(),
            message: "the row cannot be read".into(),
            ..Default::default()
        };
        let response = packed::WriteResponse { rejected: vec![rejected], ..Default::default() };
        let failure = build_receipt(completed_erasure(response), &retentions(), 1).unwrap_err();
        assert_eq!(failure.reason, ErrorReason::Damaged);
    }
}
