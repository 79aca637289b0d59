//! Compares the digests and rows of a shard's replicas. The rows of each residency are compared
//! among its regions, and no other region may have them. Digests show which hash ranges differ, and
//! row listings show which rows. Pure.

use super::{
    ReplicaNode,
    messages::{RowListing, RowSetDigest, ShardDigest},
};
use anyhow::ensure;
use proto::{
    hlc::Hlc, id::ResidencyId, injected_bug::BugInjection, tombstone::TombstoneWatermarks,
};
use replication::link::{RowComparer, RowDifference, RowDigest};
use std::collections::{BTreeMap, BTreeSet};
use store::{HASH_RANGES, HashRangeSet};

/// The limit on rows that each replica lists in one comparison. A single hash range may exceed it.
const MAX_LISTED_ROWS: u32 = 20_000;

/// The regions of each residency, by name, and whether each region is compared. A region that was
/// evacuated is not compared, because it retains its old rows.
pub(super) type RegionsByResidency = BTreeMap<ResidencyId, BTreeMap<String, bool>>;

/// The result of comparing digests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct DigestComparison {
    /// The reason if rows are stored in a region outside their residency. It names a replica that
    /// has such rows.
    pub(super) misplaced_rows_reason: Option<String>,
    /// The reasons why some rows could not be compared.
    pub(super) incomplete_reasons: Vec<String>,
    /// The hash ranges that differ, in groups that are small enough to be listed at once.
    pub(super) differing_ranges: Vec<(ResidencyId, HashRangeSet)>,
}

/// The result of comparing rows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ListingComparison {
    /// The hashes of the rows that differ although no write to them is in transit.
    pub(super) divergent: BTreeSet<u64>,
    /// The number of rows that differ while a write to them may be in transit.
    pub(super) in_transit: usize,
    /// Only rows without writes after this HLC timestamp were compared.
    pub(super) compared_through: Hlc,
}

/// Whether the region of a replica is compared for the views of a residency.
pub(super) fn is_compared(
    regions_by_residency: &RegionsByResidency,
    residency: ResidencyId,
    replica: &ReplicaNode,
) -> bool {
    let regions = regions_by_residency.get(&residency);
    regions.is_some_and(|regions| regions.get(&replica.region) == Some(&true))
}

/// Compares the digests of all residencies. `unavailable` has a reason for each replica without
/// digests.
pub(super) fn compare_digests(
    digests: &BTreeMap<ReplicaNode, ShardDigest>,
    regions_by_residency: &RegionsByResidency,
    unavailable: &[String],
) -> DigestComparison {
    let mut comparison = DigestComparison {
        incomplete_reasons: unavailable.to_vec(),
        ..DigestComparison::default()
    };
    if digests.is_empty() {
        comparison.incomplete_reasons.insert(0, "no replica answers".into());
        return comparison;
    }
    for (residency, regions) in regions_by_residency {
        let with_misplaced_rows = digests.iter().find(|(replica, digest)| {
            !regions.contains_key(&replica.region)
                && residency_digests(digest, *residency)
                    .iter()
                    .any(|range_digest| range_digest.rows > 0)
        });
        if let Some((replica, _)) = with_misplaced_rows {
            let reason =
                format!("{} has rows of views that its region does not hold", replica.name);
            comparison.misplaced_rows_reason = Some(reason);
        }
        let compared: Vec<(&ReplicaNode, &ShardDigest)> = digests
            .iter()
            .filter(|(replica, _)| is_compared(regions_by_residency, *residency, replica))
            .collect();
        let has_answered =
            |region: &str| compared.iter().any(|(replica, _)| replica.region == region);
        let missing_regions: Vec<&str> = regions
            .iter()
            .filter(|(_, is_compared)| **is_compared)
            .map(|(region, _)| region.as_str())
            .filter(|region| !has_answered(region))
            .collect();
        if !missing_regions.is_empty() {
            let reason = format!("no replica answers from {}", missing_regions.join(", "));
            comparison.incomplete_reasons.push(reason);
        }
        if !are_equal(compared.iter().map(|(_, digest)| digest.revision)) {
            comparison.incomplete_reasons.push(DIFFERENT_DEFINITIONS.into());
            continue;
        }
        let range_digests: Vec<Vec<RowSetDigest>> = compared
            .iter()
            .map(|(_, shard_digest)| residency_digests(shard_digest, *residency))
            .collect();
        let differing_groups = group_differing_ranges(&range_digests).into_iter();
        comparison
            .differing_ranges
            .extend(differing_groups.map(|hash_ranges| (*residency, hash_ranges)));
    }
    comparison.incomplete_reasons.dedup();
    comparison
}

const DIFFERENT_DEFINITIONS: &str =
    "its replicas have different revisions of the definitions; try again";

fn are_equal<T: PartialEq>(mut values: impl Iterator<Item = T>) -> bool {
    let first = values.next();
    values.all(|other| Some(&other) == first.as_ref())
}

fn residency_digests(digest: &ShardDigest, residency: ResidencyId) -> Vec<RowSetDigest> {
    let digests = digest.digests.get(&residency);
    digests.cloned().unwrap_or_else(|| vec![RowSetDigest::default(); HASH_RANGES])
}

/// Returns the hash ranges whose digests differ between replicas, in groups that can be listed at
/// once. `replicas` has the digests of each replica by hash range.
fn group_differing_ranges(replicas: &[Vec<RowSetDigest>]) -> Vec<HashRangeSet> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut group_rows = 0;
    for hash_range in 0..=u8::MAX {
        let range_digests = || replicas.iter().map(|digests| digests[usize::from(hash_range)]);
        if are_equal(range_digests()) {
            continue;
        }
        let largest = range_digests().map(|digest| digest.rows).max();
        let listed_rows = largest.unwrap_or_default();
        if group_rows + listed_rows > MAX_LISTED_ROWS && !group.is_empty() {
            groups.push(std::mem::take(&mut group).into_iter().collect());
            group_rows = 0;
        }
        group.push(hash_range);
        group_rows += listed_rows;
    }
    if !group.is_empty() {
        groups.push(group.into_iter().collect());
    }
    groups
}

/// Compares the rows that replicas have in the same hash ranges.
pub(super) fn compare_rows(
    listings: &BTreeMap<ReplicaNode, RowListing>,
) -> anyhow::Result<ListingComparison> {
    ensure!(are_equal(listings.values().map(|listing| listing.revision)), DIFFERENT_DEFINITIONS);
    let watermarks = listings.iter().map(|(replica, listing)| TombstoneWatermarks {
        complete: complete_through(replica, listing, listings),
        collected: listing.collected,
    });
    let comparer = RowComparer::from_watermarks(watermarks, BugInjection::NONE);
    let mut comparison =
        ListingComparison { compared_through: comparer.through(), ..ListingComparison::default() };
    let hashes: BTreeSet<u64> =
        listings.values().flat_map(|listing| listing.rows.keys()).copied().collect();
    for hash in hashes {
        let row_digest =
            |listing: &RowListing| listing.rows.get(&hash).copied().unwrap_or_default();
        let digests: Vec<RowDigest> = listings.values().map(row_digest).collect();
        match comparer.compare_row(&digests) {
            RowDifference::Equal => {}
            RowDifference::InTransit => comparison.in_transit += 1,
            RowDifference::Different => drop(comparison.divergent.insert(hash)),
        }
    }
    Ok(comparison)
}

/// The HLC timestamp up to which a replica has all writes. The primary of its region reports it for
/// a log position, so it counts only if the replica has applied that position.
fn complete_through(
    replica: &ReplicaNode,
    listing: &RowListing,
    listings: &BTreeMap<ReplicaNode, RowListing>,
) -> Hlc {
    listings
        .iter()
        .filter(|(other, _)| other.region == replica.region)
        .filter_map(|(_, region_listing)| region_listing.complete)
        .filter(|complete| complete.applied <= listing.applied)
        .map(|complete| complete.through)
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region_link::CompletePosition;
    use proto::id::{NodeId, Position, Revision};

    const ALL: ResidencyId = ResidencyId(0);
    const EU_ONLY: ResidencyId = ResidencyId(1);

    fn replica(region: &str, node: u64) -> ReplicaNode {
        ReplicaNode { region: region.into(), name: format!("{region}-{node}"), node: NodeId(node) }
    }

    fn regions_by_residency() -> RegionsByResidency {
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|name| ((*name).to_owned(), true))
                .chain([("old".to_owned(), false)])
                .collect()
        };
        [(ALL, names(&["eu", "us"])), (EU_ONLY, names(&["eu"]))].into()
    }

    /// A replica's digests with one hash range that depends on `hash`. With `eu_only_hash`, it also
    /// has rows that only region eu may hold.
    fn digest(hash: u64, eu_only_hash: Option<u64>) -> ShardDigest {
        let range_digests = |hash| {
            let mut digests = vec![RowSetDigest::default(); HASH_RANGES];
            digests[9] = RowSetDigest { rows: 7, hash };
            digests
        };
        let eu_only = eu_only_hash.map(|hash| (EU_ONLY, range_digests(hash)));
        ShardDigest {
            revision: Revision(3),
            in_sync: BTreeSet::new(),
            digests: [(ALL, range_digests(hash))].into_iter().chain(eu_only).collect(),
        }
    }

    fn compare(replicas: &[(&str, ShardDigest)], unavailable: &[&str]) -> DigestComparison {
        let digests = (0..).zip(replicas);
        let digests =
            digests.map(|(node, (region, digest))| (replica(region, node), digest.clone()));
        let unavailable_reasons: Vec<String> =
            unavailable.iter().map(|reason| (*reason).to_owned()).collect();
        compare_digests(&digests.collect(), &regions_by_residency(), &unavailable_reasons)
    }

    #[test]
    fn digests_show_differing_ranges_and_missing_replicas() {
        let one = digest(1, None);
        let other = digest(2, None);
        let both = |eu: &ShardDigest, us: &ShardDigest| [("eu", eu.clone()), ("us", us.clone())];
        assert_eq!(compare(&both(&one, &one), &[]), DigestComparison::default());
        let differing = compare(&both(&one, &other), &[]).differing_ranges;
        assert_eq!(differing, [(ALL, [9].into_iter().collect())]);
        assert_eq!(
            compare(&[("eu", one.clone())], &[]).incomplete_reasons,
            ["no replica answers from us"]
        );
        assert_eq!(
            compare(&both(&one, &one), &["us-2: unavailable"]).incomplete_reasons,
            ["us-2: unavailable"]
        );
        assert_eq!(compare(&[], &[]).incomplete_reasons, ["no replica answers"]);
        let older = ShardDigest { revision: Revision(2), ..one.clone() };
        assert_eq!(compare(&both(&one, &older), &[]).incomplete_reasons, [DIFFERENT_DEFINITIONS]);
        let mut three = both(&one, &one).to_vec();
        three.push(("old", other));
        assert_eq!(compare(&three, &[]), DigestComparison::default(), "region old is not compared");
    }

    #[test]
    fn view_of_one_region_is_compared_there_and_must_not_exist_in_others() {
        let without_eu_view = digest(1, None);
        let with_eu_view = digest(1, Some(4));
        let compare_three = |eu: [&ShardDigest; 2], us: &ShardDigest| {
            let [first, second] = eu.map(Clone::clone);
            compare(&[("eu", first), ("eu", second), ("us", us.clone())], &[])
        };
        assert_eq!(
            compare_three([&with_eu_view, &with_eu_view], &without_eu_view),
            DigestComparison::default()
        );
        assert_eq!(
            compare_three([&with_eu_view, &without_eu_view], &without_eu_view)
                .differing_ranges
                .len(),
            1
        );
        assert!(
            compare_three([&with_eu_view, &with_eu_view], &with_eu_view)
                .misplaced_rows_reason
                .is_some()
        );
    }

    #[test]
    fn large_hash_ranges_are_listed_in_small_groups() {
        let range_digests = |hash| vec![RowSetDigest { rows: 9_000, hash }; HASH_RANGES];
        let groups = group_differing_ranges(&[range_digests(1), range_digests(2)]);
        assert_eq!(groups.len(), HASH_RANGES / 2);
        assert!(groups.iter().all(|hash_ranges| hash_ranges.iter().count() == 2));
    }

    fn listing(applied: u64, complete: Option<u64>, rows: &[(u64, u64, u64)]) -> RowListing {
        let to_row_digest = |(hash, digest, newest): &(u64, u64, u64)| {
            let digest = *digest;
            let newest = Hlc(*newest);
            (*hash, RowDigest { digest, newest })
        };
        RowListing {
            revision: Revision(3),
            applied: Position(applied),
            collected: Hlc(2),
            complete: complete.map(|through| CompletePosition {
                through: Hlc(through),
                applied: Position(applied),
            }),
            rows: rows.iter().map(to_row_digest).collect(),
        }
    }

    #[test]
    fn row_diverges_only_if_all_replicas_must_have_its_writes() {
        let us = listing(90, Some(12), &[(1, 5, 3), (2, 6, 4), (3, 7, 11)]);
        let compare = |primary: RowListing, secondary: RowListing| {
            let eu = [(replica("eu", 1), primary), (replica("eu", 2), secondary)];
            let all = eu.into_iter().chain([(replica("us", 3), us.clone())]);
            compare_rows(&all.collect()).unwrap()
        };
        let primary = listing(40, Some(10), &[(1, 5, 3), (2, 9, 4)]);
        let comparison = compare(primary.clone(), listing(41, None, &[(1, 5, 3), (2, 6, 4)]));
        assert_eq!(comparison.divergent, [2].into());
        assert_eq!((comparison.in_transit, comparison.compared_through), (1, Hlc(10)));
        let behind = compare(primary, listing(39, None, &[(1, 5, 3)]));
        assert_eq!((behind.divergent.len(), behind.in_transit), (0, 2));
    }

    #[test]
    fn rows_with_different_definitions_are_not_compared() {
        let listing_with =
            |revision| RowListing { revision: Revision(revision), ..RowListing::default() };
        let two = [(replica("eu", 1), listing_with(3)), (replica("us", 2), listing_with(4))].into();
        assert_eq!(compare_rows(&two).unwrap_err().to_string(), DIFFERENT_DEFINITIONS);
    }
}
