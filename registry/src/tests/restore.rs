//! Tests of a restore from a backup: definitions first, then the progress of the rows.

use super::{
    SHOP, apply, cluster_creation, command, raise_format, region,
    repeated_requests::identified_command, shop_registry,
};
use crate::{
    BreakingChanges, Catalog, Registry, RegistryCommand, RegistryOutcome, RegistryRequest,
    earlier_history::EarlierHistory,
    parse_yaml,
    region::{LinkTransport, RegionState},
    restore::RestoreSource,
};
use proto::{
    format::ClusterFormat,
    id::{RegionId, RowSetId},
    state_machine::StateMachine as _,
};
use std::{collections::BTreeMap, sync::Arc};

/// A cluster without definitions, with these regions.
fn registry_with_regions(regions: &[&str]) -> Registry {
    let mut registry = Registry::default();
    let RegistryCommand {
        request: RegistryRequest::CreateCluster { settings: cluster, security, .. },
        ..
    } = cluster_creation()
    else {
        panic!("the command creates a cluster");
    };
    registry.apply(command(RegistryRequest::CreateCluster {
        settings: cluster,
        regions: regions.iter().map(|name| region(name)).collect(),
        security,
        format: Default::default(),
    }));
    registry
}

pub(super) fn restore(
    registry: &mut Registry,
    source: &Registry,
    part_count: u32,
) -> Result<bool, String> {
    let decoded = Registry::from_backup(&source.to_backup()).unwrap();
    into_result(registry.apply(command(RegistryRequest::Restore {
        source: RestoreSource { id: "first".into(), part_count },
        registry: Box::new(decoded),
    })))
}

fn record_progress(
    registry: &mut Registry,
    backup_id: &str,
    loaded_parts: u32,
) -> Result<bool, String> {
    into_result(registry.apply(command(RegistryRequest::RecordRestoreProgress {
        backup_id: backup_id.into(),
        loaded_parts,
    })))
}

fn into_result(outcome: RegistryOutcome) -> Result<bool, String> {
    match outcome {
        RegistryOutcome::Done { changed, .. } => Ok(changed),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].message.clone()),
    }
}

#[test]
fn restore_keeps_ids_and_matches_regions_by_name() {
    let source = shop_registry();
    let mut registry = registry_with_regions(&["ap", "eu"]);
    assert_eq!(restore(&mut registry, &source, 3), Ok(true));
    assert!(registry.revision > source.revision);
    assert_eq!(registry.views, source.views);
    assert_eq!(registry.services, source.services);
    let progress = registry.restore_progress.clone().unwrap();
    // In the backup, eu has id 1 and us has id 2. Here, ap has id 1, eu has id 2, and us is added
    // as removed.
    let regions = BTreeMap::from([(RegionId(1), RegionId(2)), (RegionId(2), RegionId(3))]);
    assert_eq!(progress.region_ids, regions);
    assert_eq!(registry.regions[&RegionId(3)].state, RegionState::Removed);
    let catalog = Catalog::from_registry(&registry, &Catalog::default());
    let regions = &catalog.view(RowSetId(1)).unwrap().regions;
    assert!(regions.iter().eq([&RegionId(2)]), "{regions:?}");
    assert_eq!(Registry::from_entries(&registry.entries()).as_ref(), Ok(&registry));
}

#[test]
fn copy_has_its_own_names_in_kafka_and_stays_a_copy_until_its_restore_ends() {
    let original = shop_registry();
    let mut copy = registry_with_regions(&["eu"]);
    restore(&mut copy, &Registry { is_copy: true, ..original.clone() }, 3).unwrap();
    let id = copy.cluster_settings.as_ref().unwrap().id;
    assert_eq!(copy.copy_suffix(), format!(".copy-{id}"));
    assert_eq!(original.copy_suffix(), "");
    assert_eq!(Registry::from_entries(&copy.entries()).as_ref(), Ok(&copy));
    let refusal = restore(&mut copy, &original, 3).unwrap_err();
    assert!(refusal.contains("begun without --replaces-original"), "{refusal}");
}

#[test]
fn shards_in_the_old_history_stay_valid_only_if_their_number_is_the_same() {
    let earlier = EarlierHistory {
        previous_restore_millis: 5,
        backup_began_millis: 9,
        ..EarlierHistory::default()
    };
    for (added_shards, since_millis) in [(0, 5), (1, 9)] {
        let mut registry = registry_with_regions(&["eu"]);
        raise_format(&mut registry, ClusterFormat::SAFE_DEFAULTS);
        let mut backup = Registry {
            earlier_history: Some(Arc::new(earlier.clone())),
            cluster_settings: registry.cluster_settings.clone(),
            ..shop_registry()
        };
        Arc::make_mut(backup.cluster_settings.as_mut().unwrap()).sharding.shards += added_shards;
        restore(&mut registry, &backup, 1).unwrap();
        assert_eq!(registry.earlier_history.unwrap().same_shards_since_millis(), since_millis);
    }
}

#[test]
fn rule_that_divides_shared_tables_is_fixed_when_the_restore_begins() {
    let backup = Registry { earlier_history: Some(Arc::default()), ..shop_registry() };
    for (format, expected) in
        [(ClusterFormat::EVENT_STREAMS, false), (ClusterFormat::SAFE_DEFAULTS, true)]
    {
        let mut registry = registry_with_regions(&["eu"]);
        raise_format(&mut registry, format);
        restore(&mut registry, &backup, 1).unwrap();
        raise_format(&mut registry, ClusterFormat::SAFE_DEFAULTS);
        assert_eq!(registry.earlier_history.unwrap().divides_by_origin, expected);
    }
}

#[test]
fn copy_must_not_replicate_through_the_topics_of_the_original() {
    let with_kafka = |mut registry: Registry, name: &str, broker: &str| {
        let cluster = Arc::make_mut(registry.cluster_settings.as_mut().unwrap());
        cluster.transport = LinkTransport::Kafka;
        cluster.name = name.into();
        let kafka = serde_json::json!({
            "brokers": [broker],
            "partitions": 1,
            "replication": 1,
            "retention_millis": 1,
            "security": "plaintext",
        });
        for region in registry.regions.values_mut() {
            Arc::make_mut(region).settings.kafka = serde_json::from_value(kafka.clone()).unwrap();
        }
        registry
    };
    let original = with_kafka(shop_registry(), "shop", "kafka:9092");
    let for_copy = Registry { is_copy: true, ..original.clone() };
    let restore_into = |name, broker, backup| {
        restore(&mut with_kafka(registry_with_regions(&["eu"]), name, broker), backup, 1)
    };
    let refusal = restore_into("shop", "kafka:9092", &for_copy).unwrap_err();
    assert!(refusal.contains("the same topics"), "{refusal}");
    assert_eq!(restore_into("drill", "kafka:9092", &for_copy), Ok(true));
    assert_eq!(restore_into("shop", "staging:9092", &for_copy), Ok(true));
    assert_eq!(restore_into("shop", "kafka:9092", &original), Ok(true));
}

#[test]
fn announced_restore_refuses_other_changes_until_it_begins_and_ends() {
    let source = shop_registry();
    let mut registry = registry_with_regions(&["eu"]);
    let announce = |registry: &mut Registry, id: &str| {
        let source = RestoreSource { id: id.into(), part_count: 1 };
        into_result(registry.apply(command(RegistryRequest::AnnounceRestore { source })))
    };
    assert_eq!(announce(&mut registry, "unreadable"), Ok(true));
    // Nothing of the first backup was restored, so another one can take its place.
    assert_eq!(announce(&mut registry, "first"), Ok(true));
    assert_eq!(announce(&mut registry, "first"), Ok(false));
    let progress = registry.restore_progress.clone().unwrap();
    assert!(progress.describe().contains("is still empty"));
    assert!(registry.check_not_restoring().is_err());
    assert!(record_progress(&mut registry, "first", 1).is_err());
    assert_eq!(restore(&mut registry, &source, 1), Ok(true));
    assert!(announce(&mut registry, "other").is_err());
    assert_eq!(announce(&mut registry, "first"), Ok(false));
    assert_eq!(record_progress(&mut registry, "first", 1), Ok(true));
    assert_eq!(registry.restore_progress, None);
    assert!(announce(&mut registry, "first").is_err());
}

#[test]
fn restore_accepts_only_its_backup_and_ends_with_the_last_part() {
    let source = shop_registry();
    let mut registry = registry_with_regions(&["eu"]);
    restore(&mut registry, &source, 3).unwrap();
    assert_eq!(restore(&mut registry, &source, 3), Ok(false), "a repeated command changes nothing");
    assert!(restore(&mut registry, &source, 4).unwrap_err().contains("another backup"));
    let definitions = || parse_yaml("shop.yaml", SHOP).unwrap();
    let apply_now = |registry: &mut Registry| {
        into_result(registry.apply(command(RegistryRequest::Apply {
            definitions: definitions(),
            prune: false,
            expect_revision: None,
            breaking_changes: BreakingChanges::Allowed,
            keeps_removed_rows: true,
        })))
    };
    assert!(apply_now(&mut registry).unwrap_err().contains("0 of 3 parts"));
    assert_eq!(record_progress(&mut registry, "first", 2), Ok(true));
    assert_eq!(
        record_progress(&mut registry, "first", 1),
        Ok(false),
        "the progress never decreases"
    );
    assert_eq!(registry.restore_progress.as_ref().unwrap().loaded_parts, 2);
    for (backup, loaded) in [("second", 3), ("first", 4)] {
        assert!(record_progress(&mut registry, backup, loaded).is_err());
    }
    let last_part = identified_command(
        1,
        RegistryRequest::RecordRestoreProgress { backup_id: "first".into(), loaded_parts: 3 },
    );
    for _attempt in 0..2 {
        let outcome = registry.apply(last_part.clone());
        assert_eq!(into_result(outcome), Ok(true), "the client may repeat it");
    }
    assert_eq!(registry.restore_progress, None);
    assert_eq!(apply_now(&mut registry), Ok(false), "the registry matches the file");
}

#[test]
fn refused_restore_changes_nothing() {
    let source = shop_registry();
    let mut registry = shop_registry();
    let reason = restore(&mut registry, &source, 1).unwrap_err();
    assert!(reason.contains("definitions of its own"), "{reason}");
    let mut registry = registry_with_regions(&["ap"]);
    let before = registry.clone();
    let reason = restore(&mut registry, &source, 1).unwrap_err();
    assert!(reason.contains("activity@1 is held by eu alone"), "{reason}");
    let mut broken = source.clone();
    broken.entities.clear();
    let reason = restore(&mut registry, &broken, 1).unwrap_err();
    assert!(reason.contains("contradict"), "{reason}");
    assert_eq!(registry, before);
}

#[test]
fn backup_excludes_tokens_and_history_and_truncated_text_is_refused() {
    let mut source = shop_registry();
    source.access.authority = Some("PEM".into());
    let text = source.to_backup();
    let decoded = Registry::from_backup(&text).unwrap();
    assert_eq!((decoded.access, decoded.history.len()), (Default::default(), 0));
    assert_eq!(decoded.views, source.views);
    assert!(Registry::from_backup(&text[..text.len() / 2]).is_err());
    assert!(Registry::from_backup("").is_err());
    // A cluster without definitions is a valid backup too: its restore ends at once.
    let mut registry = registry_with_regions(&["eu"]);
    assert_eq!(restore(&mut registry, &registry_with_regions(&["eu"]), 0), Ok(true));
    assert_eq!(registry.restore_progress, None);
    apply(&mut registry, SHOP).unwrap();
}
