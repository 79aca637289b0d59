use super::*;
use crate::{Catalog, command::BreakingChanges};
use proto::{format::ClusterFormat, id::RowSetId, time::EventTime};

const DAY_MILLIS: u64 = 86_400_000;
const USER: &str = "{ name: user, keys: [{ name: user_id, type: int64 }] }";
const PAIR_KEYS: &str = "keys: [{ name: tag, type: string }, { name: user_id, type: int64 }]";

fn file(entities: &[&str]) -> String {
    format!("project: shop\nentities: [{}]", entities.join(", "))
}

fn execute_on_day(registry: &mut Registry, day: u64, request: RegistryRequest) {
    let outcome =
        registry.apply(RegistryCommand { at_millis: day * DAY_MILLIS, ..command(request) });
    assert!(matches!(outcome, RegistryOutcome::Done { .. }), "{outcome:?}");
}

fn prune_on_day(registry: &mut Registry, day: u64, yaml: &str) {
    let request = RegistryRequest::Apply {
        definitions: parse_yaml("shop.yaml", yaml).unwrap(),
        prune: true,
        expect_revision: None,
        breaking_changes: BreakingChanges::Allowed,
        keeps_removed_rows: true,
    };
    execute_on_day(registry, day, request);
}

fn set_ttl_on_day(registry: &mut Registry, day: u64, ttl: &str) {
    let view = format!(
        "{{ name: orders, entity: user, ttl: {ttl}, features: [{{ name: x, type: int64 }}] }}"
    );
    prune_on_day(registry, day, &format!("{}\nviews: [{view}]", file(&[USER])));
}

/// Raises the watermark as far as it goes, and returns its day.
fn purge_on_day(registry: &mut Registry, day: u64) -> u64 {
    loop {
        let watermarks = registry.due_expiry_watermarks(day * DAY_MILLIS);
        if watermarks.is_empty() {
            return to_day(
                Catalog::from_registry(registry, &Catalog::default()).expiry_watermark(RowSetId(1)),
            );
        }
        execute_on_day(registry, day, RegistryRequest::RaiseExpiryWatermarks { watermarks });
    }
}

fn to_day(time: EventTime) -> u64 {
    time.micros() / 1_000 / DAY_MILLIS
}

#[test]
fn backup_has_the_lists() {
    let mut registry = empty_registry();
    apply(&mut registry, &file(&[USER])).unwrap();
    assert_eq!(registry.erasure_lists.len(), 1);
    assert_eq!(
        Registry::from_backup(&registry.to_backup()).unwrap().erasure_lists,
        registry.erasure_lists
    );
}

#[test]
fn entity_that_is_defined_again_gets_its_list_back() {
    let mut registry = empty_registry();
    for entities in [&[USER][..], &[], &[USER]] {
        prune_on_day(&mut registry, 1, &file(entities));
    }
    let user = registry.entities.values().next().unwrap();
    assert_eq!((user.id.0, registry.erasure_list(user).unwrap().entity.id.0), (2, 1));
}

#[test]
fn part_is_sharded_by_its_owner_and_keeps_it() {
    let mut registry = empty_registry();
    let pair = format!("{{ name: pair, {PAIR_KEYS}, part_of: user }}");
    apply(&mut registry, &file(&[&pair, USER])).unwrap();
    prune_on_day(&mut registry, 1, &file(&[&pair]));
    let entities: Vec<_> = registry.entities.values().collect();
    assert_eq!(entities[1].shard_by, [1]);
    assert_eq!(
        registry.erasure_list(entities[1]).unwrap().owner,
        Some(entities[0].id.erasure_list())
    );
    prune_on_day(&mut registry, 1, &file(&[USER]));
    let unowned = file(&[&format!("{{ name: pair, {PAIR_KEYS}, shard_by: [user_id] }}")]);
    check_refused(&mut registry, &unowned, ErrorReason::IncompatibleChange, &["was part of user"]);
}

#[test]
fn part_without_a_suitable_owner_is_refused() {
    let mut registry = empty_registry();
    for (settings, problem) in [
        (format!("{PAIR_KEYS}, part_of: nobody"), "no such entity"),
        ("keys: [{ name: user_id, type: string }], part_of: user".into(), "of type int64"),
        ("keys: [{ name: user_id, type: int64 }], part_of: user".into(), "no join key of its own"),
    ] {
        let yaml = file(&[USER, &format!("{{ name: pair, {settings} }}")]);
        check_refused(&mut registry, &yaml, ErrorReason::InvalidDefinition, &[problem]);
    }
}

/// Registries with the user, in the previous format and in the newest one.
fn registries_by_format() -> [Registry; 2] {
    [ClusterFormat::EVENT_STREAMS, ClusterFormat::SAFE_DEFAULTS].map(|format| {
        crate::testing::catalog_in_format(format, &["eu"], &file(&[USER])).registry().clone()
    })
}

fn pair_with(settings: &str) -> String {
    file(&[USER, &format!("{{ name: pair, {PAIR_KEYS}{settings} }}")])
}

#[test]
fn entity_can_get_an_owner_however_it_is_sharded() {
    for sharding in ["", ", shard_by: [tag]", ", copies: every_node"] {
        let [mut old, mut registry] = registries_by_format();
        let owned = pair_with(&format!("{sharding}, part_of: user"));
        apply(&mut old, &pair_with(sharding)).unwrap();
        check_refused(&mut old, &owned, ErrorReason::InvalidDefinition, &["upgrade finalize"]);

        apply(&mut registry, &pair_with(sharding)).unwrap();
        let before = registry.entities.values().last().unwrap().clone();
        apply(&mut registry, &owned).unwrap();
        let pair = registry.entities.values().last().unwrap();
        assert!(pair.has_same_digests(&before));
        assert_eq!(pair.definition().shard_by.unwrap().len(), before.shard_by.len());
        let list = registry.erasure_list(pair).unwrap();
        assert_eq!(list.owner_keys(), [1]);
        assert_eq!(registry.lists_of_distant_parts(list.owner.unwrap()).count(), 1);
    }
}

#[test]
fn entity_without_an_owner_can_get_one_but_not_lose_it() {
    let [mut old, mut registry] = registries_by_format();
    let unowned = pair_with(", part_of: none");
    check_refused(&mut old, &unowned, ErrorReason::InvalidDefinition, &["upgrade finalize"]);
    apply(&mut registry, &unowned).unwrap();
    apply(&mut registry, &pair_with("")).unwrap();
    let pair = registry.entities.values().last().unwrap();
    assert_eq!(pair.definition().part_of.unwrap().as_str(), "none");
    assert_eq!(registry.erasure_list(pair).unwrap().owner, None);

    apply(&mut registry, &pair_with(", part_of: user")).unwrap();
    assert!(!registry.entities.values().last().unwrap().has_no_owner);
    check_refused(&mut registry, &unowned, ErrorReason::IncompatibleChange, &["cannot change"]);
}

#[test]
fn owner_cannot_become_a_part() {
    let [_, mut registry] = registries_by_format();
    let keys = PAIR_KEYS.replace('[', "[{ name: day, type: int64 }, ");
    apply(&mut registry, &pair_with("")).unwrap();
    apply(&mut registry, &file(&[&format!("{{ name: daily, {keys}, part_of: pair }}")])).unwrap();
    let owned = pair_with(", part_of: user");
    check_refused(&mut registry, &owned, ErrorReason::InvalidDefinition, &["the owner of daily"]);
}

#[test]
fn rows_stay_for_purge_after_from_the_time_when_the_ttl_was_shortened() {
    let mut registry = empty_registry();
    set_ttl_on_day(&mut registry, 1_000, "90d");
    assert_eq!(purge_on_day(&mut registry, 1_000), 903);
    set_ttl_on_day(&mut registry, 1_000, "1d");
    // So many later changes must not make the view forget the TTL that still keeps its rows.
    for ttl in ["2d", "1d"].repeat(40) {
        set_ttl_on_day(&mut registry, 1_000, ttl);
    }
    assert_eq!(purge_on_day(&mut registry, 1_006), 903);
    assert_eq!(purge_on_day(&mut registry, 1_007), 999);
}

#[test]
fn longer_ttl_lowers_the_watermark_only_of_later_generations() {
    let mut registry = empty_registry();
    set_ttl_on_day(&mut registry, 1_000, "1d");
    assert_eq!(purge_on_day(&mut registry, 1_000), 992);
    set_ttl_on_day(&mut registry, 1_000, "30d");
    assert_eq!(purge_on_day(&mut registry, 1_000), 992);
    let view = registry.views.values().next().unwrap();
    assert_eq!(to_day(view.watermark_of(registry.next_ids.row_set())), 963);
}

#[test]
fn inline_events_obey_only_the_lists_of_their_keys_and_of_earlier_versions() {
    let item = "{ name: item, keys: [{ name: item_id, type: int64 }] }";
    let version = |number: u32| {
        format!(
            "{{ name: taps, version: {number}, entity: pair, \
             events: {{ fields: [{{ name: item_id, type: int64 }}] }}, \
             features: [{{ name: taps_1h, aggregate: count, window: 1h }}] }}"
        )
    };
    let pair = format!("{{ name: pair, {PAIR_KEYS}, part_of: user }}");
    let yaml = format!("{}\nviews: [{}, {}]", file(&[USER, item, &pair]), version(1), version(2));
    let catalog = crate::testing::catalog_in_format(ClusterFormat::EVENT_STREAMS, &["eu"], &yaml);
    let mut described = Vec::new();
    for stream in catalog.streams() {
        let rules = catalog.registry().erasure_rules(&stream.definition);
        assert!(rules.iter().all(|rule| rule.blanked_fields.len() == 3));
        let names = rules.iter().map(|rule| {
            rule.list.view.as_ref().map_or(&rule.list.entity.name, |view| &view.name).as_str()
        });
        described.push(names.collect::<Vec<_>>().join(" "));
    }
    assert_eq!(described, ["taps pair user", "taps taps pair user"]);
}
