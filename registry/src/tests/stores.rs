//! The object stores of regions: their AWS region or Azure account, and their moves.

use super::{command, registry_in_format};
use crate::{
    Registry, RegistryRequest,
    region::{ObjectStoreConfig, RegionState, RegionalGroup},
    store_change::{StoreChange, StoreMove},
};
use proto::{
    format::ClusterFormat,
    id::{NodeId, RegionId},
    state_machine::VersionedCommand as _,
};
use std::time::Duration;

const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);

fn store(url: &str) -> ObjectStoreConfig {
    ObjectStoreConfig { url: url.into(), endpoint: None, scope: None }
}

/// Both regions have the same URL, and have recorded different scopes.
fn registry_with(url: &str) -> Registry {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    for (region, scope) in [(EU, "first"), (US, "second")] {
        registry.change_store(region, 0, StoreChange::Set(store(url)), 0).unwrap();
        registry.change_store(region, 1, StoreChange::RecordScope(scope.into()), 0).unwrap();
    }
    registry
}

#[test]
fn scope_is_recorded_once_in_format_7_and_does_not_begin_an_epoch() {
    let change = StoreChange::RecordScope("other".into());
    let request =
        RegistryRequest::ChangeStore { region: EU, store_epoch: 1, change: change.clone() };
    assert_eq!(command(request).required_format(), ClusterFormat::SAFE_DEFAULTS);
    let mut registry = registry_with("s3://history");
    registry.change_store(EU, 1, change, 0).unwrap();
    let region = &registry.regions[&EU];
    let recorded = region.settings.objects.as_ref().unwrap();
    assert_eq!((region.store_epoch, recorded.scope.as_deref()), (1, Some("first")));
    assert!(recorded.is_meant_by(&store("s3://history/")));
}

#[test]
fn equal_urls_are_separate_stores_only_in_different_azure_accounts() {
    for (url, is_separate) in [("az://history", true), ("s3://history", false)] {
        let registry = registry_with(url);
        let sharers = registry.list_sharers(&registry.regions[&EU]);
        assert_eq!(sharers.count() == 0, is_separate, "{url}");
    }
}

fn change(registry: &mut Registry, region: RegionId, change: StoreChange) -> Result<(), String> {
    let epoch = registry.regions[&region].store_epoch;
    registry.change_store(region, epoch, change, 1_000).map(drop).map_err(|error| error.message)
}

fn begin_move(registry: &mut Registry, region: RegionId, url: &str) -> Result<(), String> {
    change(registry, region, StoreChange::BeginMove(store(url)))
}

fn url_of(registry: &Registry, region: RegionId) -> &str {
    &registry.regions[&region].settings.objects.as_ref().unwrap().url
}

#[test]
fn shared_tables_switch_only_once_all_regions_have_closed_their_present_epochs() {
    let mut registry = registry_with("s3://old");
    let switch =
        |epochs: &[(RegionId, u32)]| StoreChange::SwitchShared(epochs.iter().copied().collect());
    begin_move(&mut registry, EU, "s3://new").unwrap();
    assert!(change(&mut registry, EU, switch(&[(EU, 1)])).is_err());
    assert!(change(&mut registry, EU, switch(&[(EU, 1), (US, 1)])).is_err());
    assert!(begin_move(&mut registry, US, "s3://other").unwrap_err().contains("another move"));
    begin_move(&mut registry, US, "s3://new").unwrap();
    // A new endpoint opens the old store again.
    change(&mut registry, US, StoreChange::SetEndpoint(Some("http://proxy".into()))).unwrap();
    assert!(change(&mut registry, EU, switch(&[(EU, 1), (US, 1)])).is_err());

    change(&mut registry, EU, switch(&[(EU, 1), (US, 2)])).unwrap();
    for region in [EU, US] {
        assert_eq!(url_of(&registry, region), "s3://new");
        assert_eq!(registry.regions[&region].store_move.as_ref().unwrap().other_url(), "s3://old");
    }
}

#[test]
fn any_region_cancels_a_shared_move_for_all() {
    let mut registry = registry_with("s3://old");
    for region in [EU, US] {
        begin_move(&mut registry, region, "s3://new").unwrap();
    }
    change(&mut registry, US, StoreChange::Cancel).unwrap();
    let cancelled = Some(StoreMove::Cancelled { target: store("s3://new") });
    for region in [EU, US].map(|id| &registry.regions[&id]) {
        assert_eq!((region.store_epoch, &region.store_move), (2, &cancelled));
    }
}

#[test]
fn tables_of_a_decommissioned_region_move_without_it() {
    let mut registry = registry_with("s3://old");
    let removed = registry.region_mut(US).unwrap();
    removed.state = RegionState::Removed;
    removed.group = Some(RegionalGroup { number: 1, created_by: NodeId(1) });
    begin_move(&mut registry, EU, "s3://new").unwrap();
    change(&mut registry, EU, StoreChange::SwitchShared([(EU, 1)].into())).unwrap();
    assert_eq!(url_of(&registry, US), "s3://new");
    assert_eq!(registry.regions[&US].store_move, None);
}

#[test]
fn shared_tables_stay_until_the_upgrade_is_finished() {
    let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
    for region in [EU, US] {
        change(&mut registry, region, StoreChange::Set(store("s3://old"))).unwrap();
    }
    assert!(begin_move(&mut registry, EU, "s3://new").unwrap_err().contains("upgrade"));
}

#[test]
fn soft_delete_of_the_other_store_counts_until_it_has_passed() {
    const WEEK: Duration = Duration::from_hours(7 * 24);
    for (source, target, end) in [
        ("gs://old", "s3://new", StoreChange::Switch),
        ("s3://old", "az://new", StoreChange::Cancel),
    ] {
        let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
        change(&mut registry, EU, StoreChange::Set(store(source))).unwrap();
        for step in [StoreChange::BeginMove(store(target)), end, StoreChange::EndMove] {
            change(&mut registry, EU, step).unwrap();
            assert_eq!(registry.regions[&EU].soft_delete(None, 1_000), WEEK, "{source}");
        }
        let region = &registry.regions[&EU];
        let end_millis = 1_000 + WEEK.as_millis() as u64;
        assert_eq!(region.soft_delete(None, end_millis - 1), WEEK);
        assert_eq!(region.soft_delete(None, end_millis), Duration::ZERO);
        assert_eq!(region.soft_delete(Some(Duration::ZERO), 1_000), Duration::ZERO);
    }
}
