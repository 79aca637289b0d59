//! Tests of services that read a view under other names and join keys.

use super::{apply, check_refused, empty_registry};
use crate::{Catalog, Registry};
use proto::{reason::ErrorReason, state_machine::StateMachine as _};

const SELLER: &str = "{ features: 'activity:*', as: seller, keys: { customer_id: seller_id } }";

fn with_features(features: &str) -> String {
    format!(
        "project: shop
entities: [{{ name: customer, keys: [{{ name: customer_id, type: int64 }}, {{ name: shop, type: string }}] }}]
views:
  - {{ name: activity, entity: customer, features: [{{ name: orders, type: int64 }}] }}
  - {{ name: other, entity: customer, features: [{{ name: orders, type: int64 }}, {{ name: age, type: int64 }}] }}
services: [{{ name: ranking, features: ['activity:*', {features}] }}]"
    )
}

#[test]
fn role_names_its_columns_and_never_changes_their_rows() {
    let registry = &mut empty_registry();
    apply(registry, &with_features(SELLER)).unwrap();
    let catalog = Catalog::from_registry(registry, &Catalog::default());
    let columns = &catalog.project("shop").unwrap().service("ranking").unwrap().columns;
    assert_eq!(
        columns.iter().map(|column| &*column.label).collect::<Vec<_>>(),
        ["activity:orders", "seller:orders"]
    );
    assert_eq!(Registry::from_entries(&registry.entries()).unwrap(), *registry);

    for (from, to) in [("seller_id", "author_id"), ("activity:*", "other:orders")] {
        let changed = with_features(&SELLER.replace(from, to));
        check_refused(
            registry,
            &changed,
            ErrorReason::IncompatibleChange,
            &["changes seller:orders from view"],
        );
    }
}

#[test]
fn role_with_an_unknown_key_or_a_taken_name_is_refused() {
    for (features, message) in [
        (SELLER.replace("customer_id:", "customer:"), "has no join key customer"),
        (SELLER.replace("seller_id", "shop"), "two join keys have the same name"),
        (
            "{ features: 'other:age', as: activity }".to_owned(),
            "that name already stands for view activity",
        ),
        (
            format!("{SELLER}, {{ features: 'other:age', as: seller }}"),
            "that name already stands for view activity with",
        ),
    ] {
        check_refused(
            &mut empty_registry(),
            &with_features(&features),
            ErrorReason::InvalidDefinition,
            &[message],
        );
    }
}

#[test]
fn new_service_gets_a_warning_if_a_given_key_is_named_like_one_of_its_features() {
    let warnings_for = |features: &str| {
        let mut registry = empty_registry();
        apply(&mut registry, &with_features(features)).unwrap();
        assert!(registry.warn_of_keys_named_like_features(&registry).is_empty());
        registry.warn_of_keys_named_like_features(&empty_registry())
    };
    assert!(warnings_for(SELLER).is_empty());
    let warnings = warnings_for(&format!("'other:age', {}", SELLER.replace("seller_id", "age")));
    assert!(warnings[0].ends_with(r#"keys: { customer_id: "other:age" }"#), "{warnings:?}");
}

#[test]
fn given_key_that_is_named_like_a_hidden_input_is_refused() {
    let mut registry = empty_registry();
    let yaml = with_features(&SELLER.replace("seller_id", "age"));
    apply(&mut registry, &yaml.replace("ranking,", "ranking, inputs: ['other:age'],")).unwrap();
    let refusals = registry.refuse_likely_mistakes(&empty_registry());
    assert!(refusals[0].message.contains(r#"customer_id: "other:age""#), "{refusals:?}");
}
