//! Reusable join tokens, and the rotation of the authority while clients write.

use super::{
    checked_writer::CheckedWriter,
    secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes, connect_as_peer, get_without_tls},
};
use serde_json::Value as Json;
use test_harness::process::{DEADLINE, wait_for};

fn create_reusable_token(nodes: &SecuredTestNodes, admin: &str, scope: &[&str]) -> String {
    let arguments = [&["token", "create", "--role", "join", "-q", "--reusable-in"], scope].concat();
    wait_for("a join token", || nodes.atoll(0, 0, admin, &arguments).into_stdout().ok())
}

fn add_voter(nodes: &mut SecuredTestNodes, name: &str, token: &str) -> usize {
    let seeds = [nodes[0].peer_address()];
    nodes.add_node(
        name,
        &SecuredNodeOptions {
            seeds: &seeds,
            token: Some(token),
            is_voter: true,
            ..Default::default()
        },
    )
}

/// Starts three voters, of which two join with one token. Returns them, the admin token and that one.
fn start_region() -> (SecuredTestNodes, String, String) {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let token = create_reusable_token(&nodes, &admin, &["eu"]);
    for node in ["eu-1", "eu-2"].map(|name| add_voter(&mut nodes, name, &token)) {
        wait_for("the node to get the key", || {
            nodes.secret_path(node, "authority.key").exists().then_some(())
        });
    }
    nodes.wait_until_fully_replicated(0, &admin);
    (nodes, admin, token)
}

fn read_identity(nodes: &SecuredTestNodes, node: usize) -> Json {
    serde_json::from_str(&nodes.read_secret(node, "identity.json")).unwrap()
}

#[test]
fn rotation_replaces_all_keys_while_clients_write() {
    let (mut nodes, admin, join_token) = start_region();
    let old = read_identity(&nodes, 1);
    let old_key = nodes.read_secret(1, "authority.key");
    let old_node_key = nodes.read_secret(1, "node.key");
    let writer = CheckedWriter::start(&nodes, &admin);

    let output = nodes.atoll(1, 0, &admin, &["authority", "rotate"]).expect_success();
    assert!(output.contains("all nodes trust only the new authority"), "{output}");
    let authority = nodes.atoll(2, 2, &admin, &["authority", "show"]).expect_success();
    for node in 0..3 {
        let identity = read_identity(&nodes, node);
        assert!(identity["authority"] == authority && authority != old["authority"]);
        assert!(identity["gossip"] != old["gossip"] && identity["other_gossip"].is_null());
        wait_for("the old key to be deleted", || {
            (!nodes.read_secret(node, "authority.key").contains(&old_key)).then_some(())
        });
    }
    // Anybody can fetch the new certificate, so it must be of no use with the old key.
    assert!(read_identity(&nodes, 1)["key"].as_str().unwrap() != old_node_key);
    let old_certificate = old["certificate"].as_str().unwrap();
    let refusal =
        connect_as_peer(nodes[0].port, "localhost", &authority, old_certificate, &old_node_key);
    assert!(refusal.to_string().contains("UnknownCA"), "{refusal}");

    // The writer and the join token know only the old authority.
    let late = add_voter(&mut nodes, "eu-3", &join_token);
    wait_for("four reachable nodes", || {
        let status = nodes
            .atoll(late, 0, &admin, &["status", "--output", "json"])
            .parse_json_lines()
            .ok()?;
        let reachable =
            status[0]["nodes"].as_array()?.iter().filter(|node| node["reachable"] == true);
        (reachable.count() == 4).then_some(())
    });
    assert_eq!(writer.finish(), [""; 0]);
}

#[test]
fn rotation_waits_for_a_node_that_is_down_and_survives_restarts() {
    let (mut nodes, admin, _) = start_region();
    nodes[2].kill();
    let rotate = |nodes: &SecuredTestNodes, timeout| {
        nodes.atoll(0, 0, &admin, &["authority", "rotate", "--timeout", timeout])
    };
    wait_for("the rotation to begin", || {
        rotate(&nodes, "1s").stderr.contains("eu-2 in region eu does not answer").then_some(())
    });
    nodes[2].start().unwrap();
    for phase in ["trusting", "signing"] {
        wait_for(phase, || {
            let status = nodes.atoll(0, 0, &admin, &["authority", "show", "--output", "json"]);
            (status.parse_json_lines().ok()?[0]["phase"] == phase).then_some(())
        });
        nodes.iter_mut().for_each(|node| node.start().unwrap());
    }
    wait_for("the last step on all nodes", || {
        (0..3)
            .all(|node| {
                read_identity(&nodes, node)["authority"] == read_identity(&nodes, 0)["authority"]
                    && read_identity(&nodes, node)["other_gossip"].is_null()
            })
            .then_some(())
    });
    nodes.wait_until_fully_replicated(2, &admin);
}

#[test]
fn rotation_drops_a_silent_gateway_which_joins_again_when_it_returns() {
    let (mut nodes, admin, _) = start_region();
    let token = create_reusable_token(&nodes, &admin, &["eu", "--gateways-only"]);
    let gateway = add_voter(&mut nodes, "front", &token);
    nodes[gateway].configure("node.roles = ['gateway']");
    nodes[gateway].start().unwrap();
    wait_for("the gateway", || nodes.secret_path(gateway, "identity.json").exists().then_some(()));
    wait_for("the gateway to be ready", || nodes.get(gateway, "/readyz", &admin));
    nodes[gateway].pause();
    nodes.atoll(0, 0, &admin, &["authority", "rotate"]).expect_success();
    let has_gateway = |nodes: &SecuredTestNodes| {
        nodes.atoll(0, 0, &admin, &["node", "list"]).expect_success().contains("front")
    };
    assert!(!has_gateway(&nodes));
    // Connections that are still open would hide that its certificate is worthless.
    nodes[gateway].start().unwrap();
    let authority = nodes.read_secret(0, "authority.pem");
    wait_for("new credentials", || {
        (nodes.read_secret(gateway, "authority.pem") == authority).then_some(())
    });
    wait_for("the gateway to be ready again", || nodes.get(gateway, "/readyz", &admin));
    wait_for("the gateway to be listed", || has_gateway(&nodes).then_some(()));
}

#[test]
fn gateway_that_can_join_again_gives_up_its_certificate_when_it_stops() {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let token = create_reusable_token(&nodes, &admin, &["eu", "--gateways-only"]);
    let token_of_other_region = create_reusable_token(&nodes, &admin, &["us"]);
    let seeds = [nodes[0].peer_address()];
    let options = SecuredNodeOptions { seeds: &seeds, token: Some(&token), ..Default::default() };
    let gateway = nodes.add_node_with("front", &options, |node| {
        node.configure("node.roles = ['gateway']");
    });
    let data_dir = nodes[gateway].data_dir.clone();
    let files =
        ["node-id", "secrets/identity.json", "secrets/node.key"].map(|name| data_dir.join(name));
    let read_files = || files.each_ref().map(|file| std::fs::read_to_string(file).ok());
    // Returns the files as they were while the gateway ran.
    let serve_and_stop = |nodes: &mut SecuredTestNodes| {
        wait_for("the certificate", || files[1].exists().then_some(()));
        wait_for("the gateway to be ready", || nodes.get(gateway, "/readyz", &admin));
        wait_for("the gateway to be listed", || {
            let members = nodes.atoll(gateway, 0, &admin, &["node", "list"]);
            members.stdout.contains("front").then_some(())
        });
        let contents = read_files();
        assert!(nodes[gateway].stop(DEADLINE).unwrap().success());
        contents
    };
    let first = serve_and_stop(&mut nodes);
    assert_eq!(read_files(), [None, None, None], "{}", nodes[gateway].read_log());

    // The next start has another id. It keeps that id, because its new token would not admit it.
    nodes[gateway].start().unwrap();
    wait_for("the certificate", || files[1].exists().then_some(()));
    nodes[gateway].write_file("join", &token_of_other_region);
    let second = serve_and_stop(&mut nodes);
    assert_ne!(second[0], first[0]);
    assert_eq!(read_files(), second);

    // A copy of the first certificate is refused.
    for (file, content) in files.iter().zip(first) {
        std::fs::write(file, content.unwrap()).unwrap();
    }
    nodes[gateway].start().unwrap();
    let (_, log) = nodes.wait_for_exit(gateway);
    assert!(log.contains("no longer accepts its certificate"), "{log}");
}

#[test]
fn gateway_gets_a_lasting_certificate_only_once_it_is_a_member() {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let seeds = [nodes[0].peer_address()];
    let [stranger, member] = ["nowhere", "eu"].map(|region| {
        let token = nodes.create_join_token(0, &admin);
        let options =
            SecuredNodeOptions { seeds: &seeds, token: Some(&token), ..Default::default() };
        nodes.add_node_with(&format!("front-{region}"), &options, |node| {
            node.configure(&format!("node.roles = ['gateway']\nnode.region = '{region}'"));
        })
    });
    let read_hours = |node| {
        let identity = nodes
            .secret_path(node, "identity.json")
            .exists()
            .then(|| read_identity(&nodes, node))?;
        Some(
            (identity["not_after_millis"].as_u64()? - identity["signed_at_millis"].as_u64()?)
                / 3_600_000,
        )
    };
    wait_for("a lasting certificate", || read_hours(member).filter(|hours| *hours == 30 * 24));
    assert_eq!(wait_for("a first certificate", || read_hours(stranger)), 1);
}

#[test]
fn gateway_that_stays_away_is_locked_out_and_needs_a_token_to_return() {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let token = nodes.create_join_token(0, &admin);
    let seeds = [nodes[0].peer_address()];
    let options = SecuredNodeOptions { seeds: &seeds, token: Some(&token), ..Default::default() };
    let gateway = nodes.add_node_with("front", &options, |node| {
        node.configure("node.roles = ['gateway']");
    });
    let id_file = nodes[gateway].data_dir.join("node-id");
    let wait_until_listed = |nodes: &SecuredTestNodes| {
        wait_for("the gateway to be listed", || {
            let members = nodes.atoll(0, 0, &admin, &["node", "list"]).stdout;
            let id = std::fs::read_to_string(&id_file).ok()?;
            members.contains(id.trim()).then_some(id)
        })
    };
    let first_id = wait_until_listed(&nodes);
    wait_for("the gateway to be ready", || nodes.get(gateway, "/readyz", &admin));

    // Its token is used up, so it needs its certificate for a restart.
    assert!(nodes[gateway].stop(DEADLINE).unwrap().success());
    assert!(!nodes.atoll(0, 0, &admin, &["node", "list"]).expect_success().contains("front"));
    nodes[gateway].start().unwrap();
    assert_eq!(wait_until_listed(&nodes), first_id);

    nodes[gateway].pause();
    nodes[0].configure("node.lock_out_gateways_after = '1s'");
    nodes[0].start().unwrap();
    wait_for("the gateway to be locked out", || {
        nodes[0].read_log().contains("all regions refuse its certificate").then_some(())
    });
    nodes[gateway].resume();
    let (status, log) = nodes.wait_for_exit(gateway);
    assert!(status == Some(1) && log.contains("no longer accepts its certificate"), "{log}");

    nodes[gateway].write_file("join", &nodes.create_join_token(0, &admin));
    nodes[gateway].start().unwrap();
    assert_ne!(wait_until_listed(&nodes), first_id);
}

#[test]
fn rotation_locks_out_a_copy_of_a_disk_that_has_its_join_token() {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let create = ["token", "create", "--role", "join", "-q"];
    let token = wait_for("a join token", || nodes.atoll(0, 0, &admin, &create).into_stdout().ok());
    let node = add_voter(&mut nodes, "eu-1", &token);
    wait_for("its credentials", || nodes.secret_path(node, "identity.json").exists().then_some(()));
    wait_for("the node to be ready", || nodes.get(node, "/readyz", &admin));
    let stolen_key = nodes.read_secret(node, "node.key");
    nodes.atoll(0, 0, &admin, &["authority", "rotate"]).expect_success();

    nodes[node].kill();
    std::fs::write(nodes.secret_path(node, "node.key"), stolen_key).unwrap();
    std::fs::remove_file(nodes.secret_path(node, "identity.json")).unwrap();
    nodes[node].start().unwrap();
    wait_for("the refusal", || {
        let (_, reason) = get_without_tls(nodes[node].http_port(), "/readyz")?;
        reason.contains("is already a member").then_some(())
    });
}

#[test]
fn reusable_token_admits_only_the_nodes_of_its_scope() {
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let admin = nodes.init_cluster(0);
    let scopes: [(&[&str], &str); 3] = [
        (&["us"], "is for region us"),
        (&["eu", "--gateways-only"], "is for gateways"),
        (&["eu", "--expires", "0s"], "expired"),
    ];
    for (scope, reason) in scopes {
        let token = create_reusable_token(&nodes, &admin, scope);
        let node = add_voter(&mut nodes, "stranger", &token);
        wait_for(reason, || {
            get_without_tls(nodes[node].http_port(), "/readyz")?.1.contains(reason).then_some(())
        });
        nodes[node].stop(DEADLINE).unwrap();
    }
}

#[test]
fn cluster_is_created_with_a_given_key_and_token() {
    let key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    let token = format!("atoll_0123456789abcdef_{}", "A".repeat(43));
    let mut nodes = SecuredTestNodes::new();
    nodes.add_node("eu-0", &SecuredNodeOptions { is_voter: true, ..Default::default() });
    let key_file = nodes[0].write_file("key", &key);
    let token_file = nodes[0].write_file("token", "guess");
    nodes[0].configure(&format!(
        "[cluster]\nauthority_key_file = {key_file:?}\nadmin_token_file = {token_file:?}"
    ));
    nodes[0].start().unwrap();
    wait_for("a refusal", || {
        nodes.init(0).stderr.contains("admin_token_file: this is not an Atoll token").then_some(())
    });
    nodes[0].write_file("token", &token);
    assert_eq!(nodes.init_cluster(0), token);
    assert_eq!(nodes.read_secret(0, "authority.key"), key);
    wait_for("the token to be accepted", || {
        nodes.atoll(0, 0, &token, &["token", "list"]).into_stdout().ok()
    });
}
