//! Renamed and omitted features, and names that come to mean another version.

use super::*;

/// A file with one view, and with services that select all its features.
fn file(features: &[&str], services: &[&str]) -> String {
    let features = features.iter().map(|feature| format!("{{ type: int64, name: {feature} }}"));
    let services = services.iter().map(|name| format!("{{ name: {name}, features: ['stock:*'] }}"));
    format!(
        "project: shop\nentities: [{{ name: item, keys: [{{ name: sku, type: int64 }}] }}]\n\
         views: [{{ name: stock, entity: item, features: [{}] }}]\nservices: [{}]",
        features.into_iter().collect::<Vec<_>>().join(", "),
        services.into_iter().collect::<Vec<_>>().join(", ")
    )
}

/// The name of each column of a service, and the id of its feature.
fn columns(registry: &Registry, service: &str) -> Vec<String> {
    let service = registry.service(registry.project("shop").unwrap(), service);
    service
        .unwrap()
        .columns
        .iter()
        .map(|column| format!("{} {}", registry.column_name(column), column.feature.0))
        .collect()
}

fn registry_with(features: &[&str]) -> Registry {
    let mut registry = empty_registry();
    apply(&mut registry, &file(features, &["old"])).unwrap();
    registry
}

#[test]
fn renamed_feature_keeps_its_id_and_its_name_in_older_services() {
    let mut registry = registry_with(&["n", "price"]);
    let first = registry.revision.0;
    let renamed = file(&["units, renamed_from: n", "price"], &["old", "new"]);
    let changes = apply(&mut registry, &renamed).unwrap();
    assert_eq!(changes[0], "alter feature stock@1:n: name n → units; read by old");
    assert_eq!(columns(&registry, "old"), ["stock:n 0", "stock:price 1"]);
    assert_eq!(columns(&registry, "new"), ["stock:units 0", "stock:price 1"]);
    assert_eq!(apply(&mut registry, &renamed).unwrap(), [""; 0]);
    let without_former_name = file(&["units", "price"], &["old", "new"]);
    assert_eq!(apply_with(&mut registry, &without_former_name, true).unwrap(), [""; 0]);

    assert!(matches!(rollback(&mut registry, first), RegistryOutcome::Done { changed: true, .. }));
    apply(&mut registry, &file(&["n", "price"], &["old", "third"])).unwrap();
    assert_eq!(columns(&registry, "third"), columns(&registry, "old"));
}

#[test]
fn rename_that_could_mean_something_else_is_refused() {
    let mut registry = registry_with(&["pieces", "price"]);
    apply(&mut registry, &file(&["units, renamed_from: pieces", "price"], &[])).unwrap();
    for (features, words) in [
        (&["pieces", "price"][..], "add renamed_from: units"),
        (&["units", "pieces", "price"], "choose another name"),
        (&["price, renamed_from: units"], "values of their own"),
        (&["units", "cost, renamed_from: prize"], "price"),
        (&["units, renamed_from: sku", "price"], "join key"),
    ] {
        check_refused(
            &mut registry,
            &file(features, &[]),
            ErrorReason::InvalidDefinition,
            &[words],
        );
    }
    let reused = parse_yaml("shop.yaml", &file(&["units, renamed_from: n", "n"], &[]));
    assert!(reused.unwrap_err().message.contains("stays a name"));
}

#[test]
fn star_selects_what_the_file_lists() {
    let mut registry = registry_with(&["n", "price"]);
    apply(&mut registry, &file(&["units", "price"], &["old", "new"])).unwrap();
    assert_eq!(columns(&registry, "old"), ["stock:n 0", "stock:price 1"]);
    assert_eq!(columns(&registry, "new"), ["stock:price 1", "stock:units 2"]);
}

#[test]
fn plan_says_that_a_name_comes_to_mean_another_version() {
    let mut registry = registry_with(&["n"]);
    let second = file(&["n"], &[]).replace("name: stock,", "name: stock, version: 2,");
    let changes = apply(&mut registry, &second).unwrap();
    assert_eq!(
        changes[1],
        "alter view stock: without a version, the name means stock@1 → stock@2, so writes must name their version while the old one is read; read by old; breaks writers that name no version"
    );
}

#[test]
fn file_that_is_applied_again_after_a_rollback_has_its_first_effect() {
    let mut registry = registry_with(&["n"]);
    let first = registry.revision.0;
    let second =
        file(&["price", "n"], &["new"]).replace("name: stock,", "name: stock, version: 2,");
    let changes = apply(&mut registry, &second).unwrap();
    assert_eq!(changes[1], "create service new (stock@2:price, stock@2:n)");
    let before = columns(&registry, "new");
    rollback(&mut registry, first);
    apply(&mut registry, &second).unwrap();
    assert_eq!(columns(&registry, "new"), before);
}
