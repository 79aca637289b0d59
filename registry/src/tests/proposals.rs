//! Tests of proposals, of projects that are managed by files, and of the search.

use super::{apply, command, shop_registry};
use crate::{
    BreakingChanges, OmittedObjects, Registry, RegistryOutcome, RegistryRequest, parse_yaml,
    proposal::{Person, ProposedChange, ProposedFile, ReviewDecision},
    search::split_query,
};
use proto::{
    id::{Revision, TokenId},
    name::Name,
    reason::{ErrorReason, RequestError},
    state_machine::{StateEntryMap, StateMachine as _},
};

fn view_with(settings: &str) -> String {
    format!(
        "project: shop\nviews: [{{ name: activity, entity: customer, {settings}, features: [{{ name: orders, type: int32 }}] }}]"
    )
}

fn person(token: u64) -> Person {
    Person { name: format!("person {token}"), token: Some(TokenId(token)) }
}

/// Executes a request, and checks that the stored entries then give the same registry.
fn execute(registry: &mut Registry, request: RegistryRequest) -> Result<Revision, RequestError> {
    let before = registry.clone();
    let outcome = registry.apply(command(request));
    let mut entries: StateEntryMap = before.entries();
    for (key, value) in before.changes_to(registry) {
        match value {
            Some(bytes) => drop(entries.insert(key, bytes)),
            None => drop(entries.remove(&key)),
        }
    }
    assert_eq!(Registry::from_entries(&entries).unwrap(), *registry);
    match outcome {
        RegistryOutcome::Done { revision, .. } => Ok(revision),
        RegistryOutcome::Refused { mut refusals, .. } => {
            assert_eq!(*registry, before);
            Err(refusals.remove(0))
        }
    }
}

fn propose(registry: &mut Registry, text: &str) -> Result<Revision, RequestError> {
    let plan = registry.plan(&parse_yaml("x.yaml", text).unwrap(), OmittedObjects::Keep);
    let change = ProposedChange {
        project: Name::new("shop").unwrap(),
        reason: String::new(),
        author: person(1),
        files: vec![ProposedFile { name: "x.yaml".into(), text: text.into() }],
        omitted_objects: OmittedObjects::Keep,
        changes: plan.changes,
    };
    execute(registry, RegistryRequest::CreateProposal { change })
}

fn review(
    registry: &mut Registry,
    id: Revision,
    decision: ReviewDecision,
    token: u64,
) -> Result<Revision, RequestError> {
    execute(
        registry,
        RegistryRequest::ReviewProposal {
            id,
            decision,
            reviewer: person(token),
            comment: String::new(),
        },
    )
}

fn approve(registry: &mut Registry, id: Revision, token: u64) -> Result<Revision, RequestError> {
    let definitions = parse_yaml("x.yaml", &registry.proposals[&id].change.files[0].text).unwrap();
    review(
        registry,
        id,
        ReviewDecision::Approve { definitions, breaking_changes: BreakingChanges::Refused },
        token,
    )
}

fn ttl(registry: &Registry) -> String {
    registry.views.values().next().unwrap().settings.ttl.to_string()
}

#[test]
fn proposal_changes_nothing_until_another_person_approves_it_once() {
    let mut registry = shop_registry();
    let definitions_revision = registry.definitions_revision;
    let id = propose(&mut registry, &view_with("ttl: 40d")).unwrap();
    assert_eq!(propose(&mut registry, &view_with("ttl: 40d")), Ok(id), "an equal one is open");
    assert_eq!(
        (ttl(&registry).as_str(), registry.definitions_revision),
        ("30d", definitions_revision)
    );
    assert_eq!(approve(&mut registry, id, 1).unwrap_err().reason, ErrorReason::Forbidden);

    let revision = approve(&mut registry, id, 2).unwrap();
    assert_eq!((ttl(&registry).as_str(), registry.definitions_revision), ("40d", revision));
    assert!(
        approve(&mut registry, id, 3).unwrap_err().message.contains("person 2 has approved it")
    );
    assert!(review(&mut registry, id, ReviewDecision::Reject, 3).is_err());
    super::rollback(&mut registry, revision.0 - 1);
    assert_eq!(ttl(&registry), "30d");
}

#[test]
fn approval_survives_other_changes_and_never_undoes_one() {
    let mut registry = shop_registry();
    let independent = propose(&mut registry, &view_with("owner: growth")).unwrap();
    let with_old_ttl = propose(&mut registry, &view_with("description: new, ttl: 30d")).unwrap();
    apply(&mut registry, &view_with("ttl: 50d")).unwrap();
    approve(&mut registry, independent, 2).unwrap();
    let refusal = approve(&mut registry, with_old_ttl, 2).unwrap_err();
    assert_eq!(refusal.reason, ErrorReason::RevisionChanged);
    assert!(
        refusal.message.contains("would now alter view activity@1: ttl 50d → 30d"),
        "{refusal}"
    );
    assert_eq!(ttl(&registry), "50d");
}

#[test]
fn open_and_closed_proposals_are_limited() {
    let mut registry = shop_registry();
    let propose_owner = |registry: &mut Registry, number| {
        propose(registry, &view_with(&format!("owner: team{number}")))
    };
    let oldest = propose_owner(&mut registry, 0).unwrap();
    for number in 1..=101 {
        let id = propose_owner(&mut registry, number).unwrap();
        review(&mut registry, id, ReviewDecision::Reject, 1).unwrap();
    }
    assert_eq!(registry.proposals.len(), 101);
    assert!(registry.proposals[&oldest].review.is_none());
    for number in 1..20 {
        propose_owner(&mut registry, number).unwrap();
    }
    assert!(
        propose_owner(&mut registry, 20).unwrap_err().message.contains("has 20 open proposals")
    );
    let large = format!("# {}\n{}", "x".repeat(3 << 20), view_with("owner: a"));
    assert_eq!(propose(&mut shop_registry(), &large).unwrap_err().reason, ErrorReason::TooLarge);
}

#[test]
fn project_that_files_manage_takes_no_proposal_and_a_backup_keeps_the_mark() {
    let mut registry = shop_registry();
    let id = propose(&mut registry, &view_with("owner: a")).unwrap();
    let manage = |files: Option<&str>| RegistryRequest::ManageProject {
        project: Name::new("shop").unwrap(),
        files: files.map(str::to_owned),
    };
    execute(&mut registry, manage(Some("git.example.com/shop"))).unwrap();
    assert_eq!(approve(&mut registry, id, 2).unwrap_err().reason, ErrorReason::ManagedByFiles);
    assert!(
        propose(&mut registry, &view_with("owner: b"))
            .unwrap_err()
            .message
            .contains("git.example.com/shop")
    );
    apply(&mut registry, &view_with("ttl: 50d")).unwrap();
    let backup = Registry::from_backup(&registry.to_backup()).unwrap();
    assert_eq!(
        (backup.files_of_project("shop"), backup.proposals.len()),
        (Some("git.example.com/shop"), 0)
    );
    execute(&mut registry, manage(None)).unwrap();
    approve(&mut registry, id, 2).unwrap();
}

#[test]
fn change_affects_the_services_that_read_its_object() {
    let mut registry = shop_registry();
    apply(
        &mut registry,
        "project: shop\nservices: [{ name: small, features: ['activity:views'] }]",
    )
    .unwrap();
    let affected = |text: &str| {
        let plan = registry.plan(&parse_yaml("x.yaml", text).unwrap(), OmittedObjects::Keep);
        registry
            .affected_services(&plan.changes)
            .iter()
            .map(|service| service.name.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(affected(&view_with("ttl: 1d")), ["model_v1", "small"]);
    assert_eq!(
        affected(&view_with("version: 1").replace("int32", "int32, default: 1")),
        ["model_v1"]
    );
    assert_eq!(affected(&view_with("version: 1").replace("orders", "returns")), [""; 0]);
}

#[test]
fn search_ranks_names_first_and_narrows_features_down_by_their_view() {
    let mut registry = shop_registry();
    let more = "project: shop
views:
  - { name: preorders, owner: Änne@shop.example, features: [{ name: late, type: bool, description: Of ORDERS }] }
  - { name: orders_today, tags: [core], features: [{ name: total, type: int64 }] }";
    apply(&mut registry, more).unwrap();
    let search = |query| {
        registry
            .search(&split_query(query), |_| true)
            .iter()
            .map(|hit| hit.label())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        search("Orders"),
        ["activity@1:orders", "orders_today@1", "preorders@1", "preorders@1:late"]
    );
    assert_eq!(search("änne@shop"), ["preorders@1"]);
    assert_eq!(search("core"), ["activity@1", "orders_today@1"]);
    assert_eq!(search("activity@1:orders"), ["activity@1:orders"]);
    assert_eq!(search("core total"), ["orders_today@1:total"]);
    assert!(registry.search(&[], |_| false).is_empty());
}

/// A difference that a plan does not list would be applied along with the next change, and undone by a stale approval.
#[test]
fn plan_lists_a_difference_at_the_end_of_a_long_value_and_says_what_it_deletes() {
    let text = "d".repeat(1_000);
    let zeros = "0.0, ".repeat(99);
    let cases = [
        ("", format!("type: string, default: {text}VALUE"), "old", "new", "dold\" → …"),
        (
            "",
            format!("type: 'vector<float32, 100>', default: [{zeros}VALUE]"),
            "1.5",
            "2.5",
            ",2.5]",
        ),
        ("", format!("type: int32, description: {text}VALUE"), "old", "new", "dnew"),
        ("tags: VALUE,", "type: int32".into(), "['a, b']", "[a, b]", "tags \"a, b\" → a, b"),
        (
            "history: VALUE,",
            "type: int32".into(),
            "9d",
            "none",
            "none; this DELETES the view's history",
        ),
        ("history: VALUE,", "type: int32".into(), "9d", "8d", "8d; this DELETES the older history"),
    ];
    for (settings, feature, old, new, expected) in cases {
        let file = format!(
            "project: shop\nviews: [{{ name: long, entity: customer, {settings} features: [{{ name: a, {feature} }}] }}]"
        );
        let mut registry = shop_registry();
        apply(&mut registry, &file.replace("VALUE", old)).unwrap();
        let files = parse_yaml("x.yaml", &file.replace("VALUE", new)).unwrap();
        let changes = registry.plan(&files, OmittedObjects::Keep).changes;
        let changes: Vec<_> = changes.iter().map(ToString::to_string).collect();
        assert!(
            matches!(&changes[..], [change] if change.contains(expected) && change.len() < 700),
            "{changes:?}"
        );
    }
}
