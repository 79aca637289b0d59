//! The receipt of an erasure: when the data is removed from each region.

use crate::cluster::{ErasureRetention, SettledErasure};
use bytes::Bytes;
use datapath::write::erase::CompletedErasure;
use std::time::Duration;
use wire::packed;

/// The note does not contain the keys, because the audit log would retain data that must be erased.
pub fn describe_for_audit_log(project: &str, entity: &str, key_count: usize) -> String {
    let keys = match key_count {
        1 => "one key".to_owned(),
        count => format!("{count} keys"),
    };
    format!("{keys} of entity {entity} in project {project}")
}

/// Builds the receipt from the result of the erasure and the time for which each region retains
/// erased bytes.
pub fn build_receipt(
    erasure: &CompletedErasure,
    settled: &SettledErasure,
    retentions: &[ErasureRetention],
    now_micros: u64,
) -> packed::EraseResponse {
    let confirmed = |region: &str| settled.confirmed.iter().any(|other| other == region);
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
        // Only by that deadline are the views that await a build rebuilt, or else unavailable.
        let is_building = !erasure.views_awaiting_build.is_empty();
        let served_for = if is_building { retention.disk_retention } else { Duration::ZERO };
        packed::ErasedRegion {
            region: retention.region.clone(),
            unreadable_at_us: removed_after(served_for),
            erased_from_disks_at_us: removed_after(retention.disk_retention),
            erased_from_topics_at_us: retention.topic_retention.and_then(removed_after),
            erased_from_history_at_us: retention.history_retention.and_then(removed_after),
        }
    };
    packed::EraseResponse {
        request_id: Bytes::copy_from_slice(erasure.id.as_bytes()),
        revision: erasure.revision.0,
        keys: erasure.key_count as u64,
        views: u32::try_from(erasure.view_count).unwrap_or(u32::MAX),
        is_archived: settled.is_archived,
        entities_not_erased: erasure.entities_not_erased.clone(),
        views_awaiting_build: erasure.views_awaiting_build.clone(),
        regions: retentions.iter().map(new_erased_region).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use datapath::write::erase::ListEntries;
    use proto::{
        id::{Revision, RowSetId},
        request::RequestId,
    };
    use std::collections::BTreeSet;

    fn receipt(confirmed: &[&str], retentions: &[ErasureRetention]) -> packed::EraseResponse {
        receipt_with_builds(confirmed, retentions, Vec::new())
    }

    fn receipt_with_builds(
        confirmed: &[&str],
        retentions: &[ErasureRetention],
        views_awaiting_build: Vec<String>,
    ) -> packed::EraseResponse {
        let confirmed: Vec<_> = confirmed.iter().map(|name| (*name).to_owned()).collect();
        let erasure = CompletedErasure {
            id: RequestId::from_parts(1, 1),
            revision: Revision(3),
            key_count: 1,
            view_count: 2,
            residencies: BTreeSet::new(),
            confirmed: confirmed.clone(),
            entries: ListEntries { list: RowSetId::NONE, digests: Vec::new() },
            entities_not_erased: Vec::new(),
            views_awaiting_build,
        };
        build_receipt(
            &erasure,
            &SettledErasure { confirmed, is_archived: true },
            retentions,
            1_000_000,
        )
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

    fn receipt_of(confirmed: &[&str]) -> Vec<[Option<i64>; 3]> {
        let regions = receipt(confirmed, &retentions()).regions.into_iter();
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
        let eu = [Some(1_000_000), Some(11_000_000), None];
        assert_eq!(receipt_of(&["eu"]), [eu, [None; 3]]);
        let us = [Some(1_000_000), Some(11_000_000), Some(21_000_000)];
        assert_eq!(receipt_of(&["eu", "us"]), [eu, us]);
        assert_eq!(receipt_of(&[]), [[None; 3]; 2]);
    }

    #[test]
    fn data_stays_readable_until_the_deadline_of_a_build() {
        let receipt = receipt_with_builds(&["eu"], &retentions(), vec!["readers@1".into()]);
        assert_eq!(receipt.regions[0].unreadable_at_us, Some(11_000_000));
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
            let receipt = receipt(confirmed, &retentions);
            let ap = &receipt.regions[2];
            (ap.unreadable_at_us, ap.erased_from_disks_at_us)
        };
        assert_eq!(unreadable(&["eu"]), (None, None));
        let all = (Some(61_000_000), Some(71_000_000));
        assert_eq!(unreadable(&["eu", "us"]), all);
    }
}
