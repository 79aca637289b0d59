//! Tests that `view:*` follows the order of the view's file, and that existing services keep their columns.

use super::{
    apply, history::check_round_trip, raise_format, registry_in_format, restore::restore, rollback,
};
use crate::{Catalog, OmittedObjects, Registry, parse_yaml};
use proto::format::ClusterFormat;

const RANKER: &str = "services: [{ name: ranker, features: ['counts:*'] }]\n";

fn counts(features: &[&str]) -> String {
    let features: Vec<_> =
        features.iter().map(|name| format!("{{ name: {name}, type: int64 }}")).collect();
    format!("project: shop\nviews: [{{ name: counts, features: [{}] }}]\n", features.join(", "))
}

fn registry_after(files: &[String]) -> Registry {
    let mut registry = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    for file in files {
        apply(&mut registry, file).unwrap();
    }
    registry
}

fn columns(registry: &Registry) -> Vec<String> {
    let service = registry.service(registry.project("shop").unwrap(), "ranker").unwrap();
    service.columns.iter().map(|column| registry.column_name(column)).collect()
}

fn warnings(registry: &Registry, yaml: &str) -> Vec<String> {
    let files = parse_yaml("shop.yaml", yaml).unwrap();
    registry.draft(&files, OmittedObjects::Keep).1.warn_of_outdated_wildcards(&files)
}

#[test]
fn new_service_gets_the_order_of_the_file_whatever_was_applied_before() {
    let last = counts(&["day", "week"]);
    let with_service = last.clone() + RANKER;
    for files in [
        vec![with_service.clone()],
        vec![counts(&["week"]), with_service.clone()],
        vec![counts(&["week", "day"]), with_service.clone()],
        vec![counts(&["week", "day"]), last.clone(), format!("project: shop\n{RANKER}")],
        vec![
            counts(&["week"]),
            last.clone(),
            counts(&["week"]),
            format!("project: shop\n{RANKER}"),
        ],
    ] {
        let mut registry = registry_after(&files);
        assert_eq!(columns(&registry), ["counts:day", "counts:week"], "{files:?}");
        assert_eq!(warnings(&registry, &with_service), [""; 0]);
        assert_eq!(apply(&mut registry, &with_service).unwrap(), [""; 0]);
        check_round_trip(&registry);

        let catalog = Catalog::from_registry(&registry, &Catalog::default());
        let selected = catalog.project("shop").unwrap().features(&["counts:*".into()]).unwrap();
        let labels: Vec<_> = selected.iter().map(|column| &*column.label).collect();
        assert_eq!(
            labels,
            ["counts:day", "counts:week"],
            "a lookup without a service has that order too"
        );
    }
}

#[test]
fn existing_service_keeps_its_order_and_the_plan_says_so() {
    let mut registry = registry_after(&[counts(&["week", "day"]) + RANKER]);
    let before = registry.revision;
    let reordered = counts(&["day", "week"]) + RANKER;
    let [warning] = &warnings(&registry, &reordered)[..] else { panic!("one warning is expected") };
    assert!(
        warning.starts_with("service ranker has the features of counts:* in another order"),
        "{warning}"
    );
    let plan = registry.plan(&parse_yaml("shop.yaml", &reordered).unwrap(), OmittedObjects::Keep);
    assert!(registry.affected_services(&plan.changes).is_empty());
    assert_eq!(
        apply(&mut registry, &reordered).unwrap(),
        ["alter view counts@1: order of features week, day → day, week"]
    );
    assert_eq!(columns(&registry), ["counts:week", "counts:day"]);
    assert_eq!(
        apply(&mut registry, &reordered.replace("counts:*", "counts@1:*")).unwrap(),
        [""; 0]
    );
    check_round_trip(&registry);

    let mut restored = registry_in_format(ClusterFormat::SAFE_DEFAULTS);
    restore(&mut restored, &registry, 0).unwrap();
    assert_eq!(apply(&mut restored, &reordered).unwrap(), [""; 0]);

    rollback(&mut registry, before.0);
    assert_eq!(apply(&mut registry, &(counts(&["week", "day"]) + RANKER)).unwrap(), [""; 0]);
}

#[test]
fn plan_names_the_features_that_an_existing_service_lacks() {
    let registry = registry_after(&[counts(&["week"]) + RANKER]);
    let [warning] = &warnings(&registry, &(counts(&["day", "week"]) + RANKER))[..] else {
        panic!("one warning is expected")
    };
    assert!(
        warning.starts_with("service ranker lacks counts:day, which counts:* would now include"),
        "{warning}"
    );
    let renamed = counts(&["days_7"]).replace("type:", "renamed_from: week, type:") + RANKER;
    assert_eq!(warnings(&registry, &renamed), [""; 0]);

    let without_day = counts(&["week"]) + RANKER;
    let registry = registry_after(&[counts(&["day", "week"]), without_day.clone()]);
    assert_eq!(warnings(&registry, &without_day), [""; 0]);
}

#[test]
fn plan_warns_only_if_its_files_contain_the_service_or_the_view() {
    let grown = counts(&["day", "week"]);
    let registry = registry_after(&[counts(&["week"]) + RANKER, grown.clone()]);
    let files =
        [grown, format!("project: shop\n{RANKER}"), counts(&["day"]).replace("counts", "other")];
    assert_eq!(files.map(|file| warnings(&registry, &file).len()), [1, 1, 0]);
}

#[test]
fn order_of_the_file_counts_only_from_format_7_on() {
    let mut registry = registry_in_format(ClusterFormat::EVENT_STREAMS);
    let last = counts(&["day", "week"]) + RANKER;
    apply(&mut registry, &counts(&["week"])).unwrap();
    apply(&mut registry, &last).unwrap();
    assert_eq!(columns(&registry), ["counts:week", "counts:day"]);
    assert!(!registry.to_backup().contains("feature_order"));

    raise_format(&mut registry, ClusterFormat::SAFE_DEFAULTS);
    assert_eq!(apply(&mut registry, &last).unwrap().len(), 1);
    assert_eq!(columns(&registry), ["counts:week", "counts:day"]);
}
