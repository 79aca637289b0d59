//! The AWS region or Azure account of a region's object store.

use super::{command, registry_in_format};
use crate::{Registry, RegistryRequest, region::ObjectStoreConfig, store_change::StoreChange};
use proto::{format::ClusterFormat, id::RegionId, state_machine::VersionedCommand as _};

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
        let result = registry.check_can_move(&registry.regions[&EU], &store("s3://new"));
        assert_eq!(result.is_ok(), is_separate, "{url}");
    }
}
