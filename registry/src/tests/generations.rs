//! Tests of replacing the rows of a view, and of undoing that.

use super::{apply, apply_with, command, empty_registry};
use crate::{
    Catalog, Registry, RegistryCommand, RegistryOutcome, RegistryRequest, catalog::CatalogView,
    generation::GenerationChange, region::RegionState, testing::catalog_with,
};
use proto::{
    id::{RegionId, RowSetId, ViewId},
    reason::ErrorReason,
    state_machine::StateMachine as _,
};
use std::sync::Arc;

const MINUTE: u64 = 60_000;
const DAY: u64 = 1_440 * MINUTE;
const VIEW: ViewId = ViewId(1);
const BEGIN: GenerationChange = GenerationChange::Begin { lease_millis: MINUTE };
const DEFINITIONS: &str = "
project: shop
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views: [{ name: sales, entity: item, history: 3d, features: [{ name: units, type: int64 }] }]
services: [{ name: ranking, features: ['sales:*'] }]
";

fn new_registry() -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, DEFINITIONS).unwrap();
    registry
}

fn change(
    registry: &mut Registry,
    at_millis: u64,
    change: GenerationChange,
) -> Result<(), ErrorReason> {
    let request = RegistryRequest::ChangeGeneration { view: VIEW, change };
    match registry.apply(RegistryCommand { at_millis, ..command(request) }) {
        RegistryOutcome::Done { .. } => Ok(()),
        RegistryOutcome::Refused { refusals, .. } => Err(refusals[0].reason),
    }
}

fn complete(generation: u32) -> GenerationChange {
    GenerationChange::Complete { generation: RowSetId(generation), complete_at_millis: 0 }
}

fn replace(registry: &mut Registry, at_millis: u64) {
    let generation = registry.next_ids.view.0;
    change(registry, at_millis, BEGIN).unwrap();
    change(registry, at_millis, complete(generation)).unwrap();
}

fn list_views(catalog: &Catalog) -> impl Iterator<Item = &Arc<CatalogView>> {
    catalog.views().filter(|view| !view.is_erasure_list())
}

/// The generation that the service reads, and all that are stored.
fn generations(registry: &Registry) -> (u32, Vec<u32>) {
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    let service = catalog.project("shop").unwrap().service("ranking").unwrap();
    (
        service.columns[0].source.view().unwrap().row_set.0,
        list_views(&catalog).map(|view| view.row_set.0).collect(),
    )
}

#[test]
fn service_reads_the_new_generation_after_the_switch_and_the_old_one_after_an_undo() {
    let registry = &mut new_registry();
    change(registry, DAY, BEGIN).unwrap();
    assert_eq!(generations(registry), (1, vec![1, 2]));
    assert_eq!(change(registry, DAY, BEGIN), Err(ErrorReason::BeingReplaced));
    for _attempt in 0..2 {
        change(registry, DAY, complete(2)).unwrap();
    }
    assert_eq!(generations(registry), (2, vec![1, 2]));
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);

    change(registry, DAY + MINUTE, GenerationChange::Undo).unwrap();
    assert_eq!(generations(registry), (1, vec![1, 2]));
    for repeated in [GenerationChange::Undo, complete(2)] {
        assert_eq!(change(registry, DAY + MINUTE, repeated), Err(ErrorReason::InvalidRequest));
    }
    change(registry, DAY + 11 * MINUTE, GenerationChange::Expire).unwrap();
    assert_eq!(generations(registry), (1, vec![1]));
}

#[test]
fn replacement_that_is_not_renewed_leaves_nothing_behind() {
    let registry = &mut new_registry();
    change(registry, DAY, BEGIN).unwrap();
    change(registry, DAY + MINUTE / 2, GenerationChange::Renew { generation: RowSetId(2) })
        .unwrap();
    assert_eq!(registry.views_with_expired_generations(DAY + MINUTE), []);
    assert_eq!(registry.views_with_expired_generations(DAY + 2 * MINUTE), [VIEW]);
    change(registry, DAY + 2 * MINUTE, BEGIN).unwrap();
    assert_eq!(change(registry, DAY + 2 * MINUTE, complete(2)), Err(ErrorReason::InvalidRequest));
    change(registry, DAY + 3 * MINUTE, GenerationChange::Expire).unwrap();
    assert!(registry.generations.is_empty());
}

#[test]
fn rows_are_kept_for_a_day_and_switches_as_long_as_the_history() {
    let registry = &mut new_registry();
    replace(registry, DAY);
    replace(registry, 2 * DAY);
    change(registry, 3 * DAY - 1, GenerationChange::Expire).unwrap();
    assert_eq!(generations(registry), (3, vec![2, 3]));
    change(registry, 4 * DAY, GenerationChange::Expire).unwrap();
    assert_eq!(generations(registry), (3, vec![3]));
    assert_eq!(change(registry, 4 * DAY, GenerationChange::Undo), Err(ErrorReason::InvalidRequest));
    let switches = registry.generations[&VIEW]
        .switches()
        .map(|switch| (switch.generation.0, switch.at_millis));
    assert_eq!(switches.into_iter().collect::<Vec<_>>(), [(2, DAY), (3, 2 * DAY)]);
}

#[test]
fn new_feature_reaches_all_generations_and_they_stay_for_a_day_after_a_removal() {
    let registry = &mut new_registry();
    replace(registry, DAY);
    apply(
        registry,
        &DEFINITIONS
            .replace("int64 }] }]\nservices", "int64 }, { name: new, type: bool }] }]\nservices"),
    )
    .unwrap();
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    assert_eq!(
        list_views(&catalog).map(|view| view.definition.features.len()).collect::<Vec<_>>(),
        [2, 2]
    );
    apply_with(registry, DEFINITIONS.split_once("views").unwrap().0, true).unwrap();
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);
    let drop_at_millis = registry.removed_views[&VIEW].drop_at_millis;
    assert_eq!(registry.views_with_expired_generations(drop_at_millis - 1), []);
    assert_eq!(list_views(&Catalog::from_registry(registry, &catalog)).count(), 2);
    assert_eq!(registry.views_with_expired_generations(drop_at_millis), [VIEW]);
    change(registry, drop_at_millis, GenerationChange::Expire).unwrap();
    let catalog = Catalog::from_registry(registry, &catalog);
    assert!(
        catalog.was_removed(RowSetId(1))
            && catalog.was_removed(RowSetId(2))
            && registry.generations.is_empty()
    );
}

#[test]
fn backup_has_the_generation_that_was_served_when_it_began() {
    let registry = &mut new_registry();
    replace(registry, DAY);
    let backup = |registry: &Registry, at_millis| {
        let text = registry.with_generations_at(at_millis).ok()?.to_backup();
        Some(generations(&Registry::from_backup(&text).unwrap()))
    };
    assert_eq!(backup(registry, DAY - 1), Some((1, vec![1])));
    assert_eq!(backup(registry, DAY), Some((2, vec![2])));
    change(registry, 2 * DAY, GenerationChange::Expire).unwrap();
    assert_eq!(backup(registry, DAY - 1), None);
}

#[test]
fn loss_of_a_region_ends_a_replacement() {
    let registry = &mut catalog_with(&["eu", "us"], DEFINITIONS).registry().clone();
    change(registry, DAY, BEGIN).unwrap();
    let expected_state = RegionState::Active;
    let new_state = RegionState::Lost;
    registry.apply(command(RegistryRequest::SetRegionState {
        region: RegionId(2),
        expected_state,
        new_state,
    }));
    assert_eq!(change(registry, DAY, complete(2)), Err(ErrorReason::InvalidRequest));
    assert_eq!(generations(registry), (1, vec![1]));
}

#[test]
fn write_of_a_gateway_that_missed_a_step_is_refused() {
    let registry = &mut new_registry();
    for step in [BEGIN, complete(2), GenerationChange::Undo] {
        let before = registry.definitions_revision;
        change(registry, DAY, step).unwrap();
        let catalog = Catalog::from_registry(registry, &Catalog::default());
        let check = |revision| {
            catalog
                .check_generations_known(VIEW.first_generation(), revision)
                .map_err(|error| error.reason)
        };
        assert_eq!(check(before), Err(ErrorReason::RevisionChanged));
        assert_eq!(check(catalog.definitions_revision()), Ok(()));
    }
}
