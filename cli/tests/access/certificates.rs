//! Certificates of nodes that run as separate processes: how nodes obtain and renew them, and when
//! a certificate is refused.

use super::secured_test_nodes::{
    SecuredNodeOptions, SecuredTestNodes, connect_as_peer, get_over_tls, get_without_tls,
    has_certificate_for, is_private, read_gateway_certificate,
};
use data_encoding::HEXLOWER;
use peer::security::{
    CERTIFICATE_LIFETIME, CertificateAuthority, CertificateRequest, NodeCredentials,
};
use proto::id::NodeId;
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::Value as Json;
use std::{fs, time::SystemTime};
use test_harness::process::{CommandOutput, atoll, wait_for};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: int64 }] }]
views:
  - { name: state, entity: thing, features: [{ name: a, type: int64 }] }
";
const DAY_MILLIS: u64 = 24 * 3_600_000;

fn now_millis() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap().as_millis() as u64
}

fn voter<'a>(seeds: &'a [String], token: Option<&'a str>) -> SecuredNodeOptions<'a> {
    SecuredNodeOptions { seeds, token, is_voter: true, ..SecuredNodeOptions::default() }
}

/// Starts a node and creates a secured cluster at it. Returns the node and the cluster's first
/// token.
fn start_cluster(nodes: &mut SecuredTestNodes, name: &str) -> (usize, String) {
    let node = nodes.add_node(name, &voter(&[], None));
    let token = nodes.init_cluster(node);
    (node, token)
}

fn read_credentials(nodes: &SecuredTestNodes, node: usize) -> NodeCredentials {
    serde_json::from_str(&nodes.read_secret(node, "identity.json")).unwrap()
}

fn write_credentials(nodes: &SecuredTestNodes, node: usize, credentials: &NodeCredentials) {
    #[derive(serde::Serialize)]
    struct Identity<'a> {
        #[serde(flatten)]
        credentials: &'a NodeCredentials,
        key: String,
    }
    let identity = Identity { credentials, key: nodes.read_secret(node, "node.key") };
    let file = nodes.secret_path(node, "identity.json");
    fs::write(file, serde_json::to_string(&identity).unwrap()).unwrap();
}

/// Returns credentials for the key of `node` that the authority of `authority_node` signed at the
/// given time.
fn sign_credentials_at(
    nodes: &SecuredTestNodes,
    authority_node: usize,
    node: usize,
    signed_at_millis: u64,
) -> NodeCredentials {
    let authority =
        CertificateAuthority::from_key_pem(&nodes.read_secret(authority_node, "authority.key"))
            .unwrap();
    let key = KeyPair::from_pem(&nodes.read_secret(node, "node.key")).unwrap();
    let request = CertificateRequest {
        node: read_node_id(nodes, node),
        public_key: HEXLOWER.encode(key.der_bytes()),
        names: vec!["localhost".into(), "127.0.0.1".into()],
    };
    let cluster = read_credentials(nodes, authority_node).cluster;
    authority.issue_credentials(cluster, &request, signed_at_millis, CERTIFICATE_LIFETIME).unwrap()
}

fn read_node_id(nodes: &SecuredTestNodes, node: usize) -> NodeId {
    let file = nodes[node].data_dir.join("node-id");
    fs::read_to_string(file).unwrap().trim().parse().unwrap()
}

#[test]
fn each_node_joins_with_its_own_token_and_no_node_without() {
    let mut nodes = SecuredTestNodes::new();
    let first = nodes.add_node("eu-0", &voter(&[], None));
    // The node has no certificate before the cluster is created, so it serves `/readyz` without
    // TLS.
    nodes[first].wait_for_not_ready_reason("no cluster yet");
    let admin_token = nodes.init_cluster(first);
    let seeds = [nodes[first].peer_address()];
    let tokens = [
        nodes.create_join_token(first, &admin_token),
        nodes.create_join_token(first, &admin_token),
    ];
    let other_nodes = [("eu-1", &tokens[0]), ("eu-2", &tokens[1])];
    let others = other_nodes.map(|(name, token)| nodes.add_node(name, &voter(&seeds, Some(token))));
    for node in [first, others[0], others[1]] {
        nodes.wait_until_fully_replicated(node, &admin_token);
    }
    write_and_read(&nodes, [first, others[0], others[1]], &admin_token);
    check_plain_text_is_refused(&nodes, first, &admin_token);
    // Every voter receives the authority's key, so nodes can still join after the first node is
    // lost.
    for other in others {
        wait_for("the authority's key at another voter", || {
            nodes.secret_path(other, "authority.key").exists().then_some(())
        });
    }
    for file in fs::read_dir(nodes.secret_path(others[0], ".")).unwrap() {
        assert!(is_private(&file.as_ref().unwrap().path()), "{file:?}");
    }
    nodes[first].kill();
    let next_token = nodes.create_join_token(others[0], &admin_token);
    let seeds = others.map(|node| nodes[node].peer_address());
    let last = nodes.add_node("eu-3", &voter(&seeds, Some(&next_token)));
    nodes.wait_until_fully_replicated(last, &admin_token);
    for (name, token, words) in [
        ("twice", tokens[0].as_str(), "was used by node"),
        ("made-up", &forge_token(&next_token), "unknown or revoked"),
    ] {
        let node = nodes.add_node(name, &voter(&seeds, Some(token)));
        nodes[node].wait_for_not_ready_reason(words);
    }
    let node_without_token = nodes.add_node("without", &voter(&seeds, None));
    nodes[node_without_token]
        .wait_for_not_ready_reason("joins with a token in cluster.join_token_file");
}

/// Returns a join token of the same cluster with a secret that the cluster never issued.
fn forge_token(token: &str) -> String {
    use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
    let content = token.strip_prefix("atoll-join_").unwrap();
    let mut content: Json =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(content).unwrap()).unwrap();
    let secret = content["secret"].as_str().unwrap();
    // The last base64 digit carries four bits of the secret and two zero bits, as `A` and `E` do.
    let last_digit = if secret.ends_with('A') { 'E' } else { 'A' };
    content["secret"] = format!("{}{last_digit}", &secret[..secret.len() - 1]).into();
    let json = serde_json::to_vec(&content).unwrap();
    format!("atoll-join_{}", URL_SAFE_NO_PAD.encode(json))
}

fn write_and_read(nodes: &SecuredTestNodes, [first, second, third]: [usize; 3], admin_token: &str) {
    let definitions = nodes[0].write_file("definitions.yaml", DEFINITIONS);
    let apply = ["apply", "--yes", definitions.to_str().unwrap()];
    nodes.atoll(first, first, admin_token, &apply).expect_success();
    let rows: String = (0..40)
        .map(|id| {
            format!(
                "{{\"id\": {id}, \"a\": {}, \"event_time\": \"2026-11-20T10:00:00Z\"}}\n",
                id * 2
            )
        })
        .collect();
    let rows = nodes[0].write_file("rows.jsonl", &rows);
    let write = [
        "write",
        "--project",
        "lab",
        "--view",
        "state",
        "--file",
        rows.to_str().unwrap(),
        "--output",
        "json",
    ];
    let response = wait_for("the rows to be written", || {
        let output = nodes.atoll(second, first, admin_token, &write);
        if output.status != Some(0) {
            eprintln!("{output:?}");
        }
        (output.status == Some(0)).then_some(output.stdout)
    });
    let written: Json = serde_json::from_str(&response).unwrap();
    assert_eq!(written["accepted"], 40, "{written}");
    let token = written["token"].as_str().unwrap();
    let ids: Vec<String> = (0..40).map(|id| id.to_string()).collect();
    let rows = format!("id={}", ids.join(","));
    wait_for("the third node to know the view", || {
        let output =
            nodes.atoll(third, first, admin_token, &["registry", "list", "--project", "lab"]);
        output.stdout.contains("state").then_some(())
    });
    let get = [
        "get",
        "--project",
        "lab",
        "--features",
        "state:a",
        "--rows",
        &rows,
        "--consistency-token",
        token,
        "--output",
        "json",
    ];
    let response: Json =
        serde_json::from_str(&nodes.atoll(third, first, admin_token, &get).expect_success())
            .unwrap();
    let values = response["features"][0]["values"].as_array().unwrap();
    let expected: Vec<i64> = (0..40).map(|id| id * 2).collect();
    let values: Vec<i64> = values.iter().map(|value| value.as_i64().unwrap()).collect();
    assert_eq!(values, expected);
}

fn check_plain_text_is_refused(nodes: &SecuredTestNodes, node: usize, admin_token: &str) {
    let port = nodes[node].port;
    let authority = nodes.read_secret(node, "authority.pem");
    let (status, _) = get_over_tls(port + 1, "/readyz", &authority).unwrap();
    assert_eq!(status, 200);
    assert_eq!(get_without_tls(port + 1, "/readyz"), None);
    let gateway = format!("127.0.0.1:{port}");
    // The connection breaks at different points in different attempts; the message is always the
    // same.
    for _ in 0..10 {
        let command =
            atoll().args(["status", "--token", admin_token, "--gateway", &gateway]).output();
        let words = format!("the gateway uses TLS; write its address as https://{gateway}");
        CommandOutput::from(command.unwrap()).expect_failure(1, &["no gateway answers", &words]);
    }
    // Over TLS the gateway still requires a valid token.
    nodes.atoll(node, node, "atoll_0000000000000000_00", &["status"]).expect_failure(1, &["token"]);
    // Nodes also refuse plain-text commands at the peer address, so `atoll init` cannot make a
    // secured cluster an open one.
    let open_cluster = "[cluster]\nname = 'lab'\nsecure = false\n[[region]]\nname = 'eu'";
    nodes[node].init(open_cluster).unwrap().expect_failure(1, &["a secure cluster"]);
}

#[test]
fn init_can_be_repeated_but_creates_no_cluster_beside_a_secure_one() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let repeated = nodes.init(first).expect_success();
    assert!(repeated.contains("nothing was changed"), "{repeated}");
    assert_eq!(nodes.read_secret(first, "first-admin-token").trim(), admin_token);
    // This is a node whose volume was emptied, and that never had a join token.
    let empty = nodes.add_node("eu-1", &voter(&[nodes[first].peer_address()], None));
    nodes[empty].wait_for_not_ready_reason("belongs to a secure cluster");
    nodes.init(empty).expect_failure(1, &["its seed", "a secure cluster", "join_token_file"]);
    assert!(!nodes[empty].data_dir.join("cluster-id").exists());
    let log = nodes[empty].read_log();
    assert!(log.contains("no seed lets this node join yet"), "{log}");
}

#[test]
fn removed_node_deletes_its_secrets_and_cannot_return_with_a_copy_of_them() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let join_token = nodes.create_join_token(first, &admin_token);
    let second = nodes.add_node("eu-1", &voter(&[nodes[first].peer_address()], Some(&join_token)));
    nodes.set_options(first, &voter(&[nodes[second].peer_address()], None));
    nodes.wait_until_fully_replicated(second, &admin_token);
    let secrets = ["authority.key", "authority.pem", "identity.json", "node.key"]
        .map(|name| (name, nodes.read_secret(first, name)));
    let id = read_node_id(&nodes, first).to_string();
    let run = |nodes: &SecuredTestNodes, arguments: &[&str]| {
        nodes.atoll(second, second, &admin_token, arguments)
    };

    // The second node takes over the only vote, but a folder keeps it from storing the authority's key.
    let key = nodes.secret_path(second, "authority.key");
    fs::create_dir(&key).unwrap();
    let drain = ["node", "drain", "eu-0", "--fewer-copies", "--wait", "1m"];
    wait_for("the drain", || {
        let output = run(&nodes, &drain);
        println!("{}", output.stderr);
        (output.status == Some(0)).then_some(())
    });
    run(&nodes, &["node", "remove", "eu-0"]).expect_failure(1, &["certificate authority"]);
    run(&nodes, &["node", "drain", "eu-0", "--cancel"]).expect_success();
    fs::remove_dir(&key).unwrap();
    let join_token = nodes.create_join_token(first, &admin_token);
    nodes.add_node("eu-2", &voter(&[nodes[second].peer_address()], Some(&join_token)));
    wait_for("the key at another voter", || key.exists().then_some(()));
    wait_for("the second drain", || (run(&nodes, &drain).status == Some(0)).then_some(()));
    wait_for("the removal", || {
        (run(&nodes, &["node", "remove", "eu-0"]).status == Some(0)).then_some(())
    });
    assert_eq!(nodes.read_secret(second, "authority.key"), secrets[0].1);
    let (code, log) = nodes.wait_for_exit(first);
    assert_eq!(code, Some(0), "{log}");
    assert!(log.contains("was removed from its cluster"), "{log}");
    assert!(!nodes[first].data_dir.join("secrets").exists());
    wait_for("the registry to record the removal for all regions", || {
        let history = run(&nodes, &["registry", "history"]).stdout;
        history.contains(&format!("node {id} was removed")).then_some(())
    });

    // A supervisor starts it again.
    nodes[first].start().unwrap();
    nodes[first].wait_for_not_ready_reason("empty its data directory");
    nodes[first].kill();

    // Somebody starts an earlier copy of its volume, without the store that was retired.
    fs::remove_file(nodes[first].data_dir.join("removed")).unwrap();
    fs::remove_dir_all(nodes[first].data_dir.join("store")).unwrap();
    fs::create_dir(nodes[first].data_dir.join("secrets")).unwrap();
    for (name, text) in &secrets {
        fs::write(nodes.secret_path(first, name), text).unwrap();
    }
    nodes[first].start().unwrap();
    let (code, log) = nodes.wait_for_exit(first);
    assert_eq!(code, Some(0), "{log}");
    assert!(!nodes[first].data_dir.join("secrets").exists());
    let members = run(&nodes, &["node", "list"]).expect_success();
    assert!(members.contains("eu-1") && !members.contains(&id), "{members}");
}

#[test]
fn gateway_refuses_tokens_while_cut_off_and_can_be_locked_out_after_it_has_left() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let join_token = nodes.create_join_token(first, &admin_token);
    let seeds = [nodes[first].peer_address()];
    let gateway = nodes.add_node_with("front", &voter(&seeds, Some(&join_token)), |node| {
        node.configure("node = { roles = ['gateway'], trust_tokens_for = '1s' }");
    });
    let list_tokens =
        |nodes: &SecuredTestNodes| nodes.atoll(gateway, first, &admin_token, &["token", "list"]);
    wait_for("the gateway", || (list_tokens(&nodes).status == Some(0)).then_some(()));

    nodes[first].kill();
    wait_for("the gateway to refuse the token", || {
        list_tokens(&nodes).stderr.contains("node.trust_tokens_for").then_some(())
    });
    nodes[first].start().unwrap();
    wait_for("the token to work again", || (list_tokens(&nodes).status == Some(0)).then_some(()));

    let id = read_node_id(&nodes, gateway).to_string();
    nodes[gateway].stop(test_harness::process::DEADLINE).unwrap();
    let run = |arguments: &[&str]| nodes.atoll(first, first, &admin_token, arguments);
    wait_for("the gateway to leave", || {
        let members = run(&["node", "list"]);
        (members.status == Some(0) && !members.stdout.contains("front")).then_some(())
    });
    run(&["node", "remove", &id]).expect_success();
    nodes[gateway].start().unwrap();
    let (_, log) = nodes.wait_for_exit(gateway);
    assert!(log.contains("was removed from its cluster"), "{log}");
    assert!(!nodes[gateway].data_dir.join("secrets").exists());
}

#[test]
fn secure_region_recovers_after_all_nodes_changed_their_addresses() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let seeds = [nodes[first].peer_address()];
    let others = ["eu-1", "eu-2"].map(|name| {
        let token = nodes.create_join_token(first, &admin_token);
        nodes.add_node(name, &voter(&seeds, Some(&token)))
    });
    let all = [first, others[0], others[1]];
    for node in all {
        nodes.wait_until_fully_replicated(node, &admin_token);
    }
    write_and_read(&nodes, all, &admin_token);
    for node in all {
        nodes[node].kill();
    }
    for node in all {
        nodes[node].change_ports().unwrap();
    }
    // The first node knows no seed. The others find it and, through it, each other.
    let seeds = [nodes[first].peer_address()];
    for node in all {
        let seeds = if node == first { &[][..] } else { &seeds };
        let options = SecuredNodeOptions { http_host: Some("moved.example"), ..voter(seeds, None) };
        nodes.set_options(node, &options);
        nodes[node].start().unwrap();
    }
    for node in all {
        // Before the region has a leader, a node reports the replicas that it has stored.
        wait_for("the node to be ready", || nodes.get(node, "/readyz", &admin_token));
        nodes.wait_until_fully_replicated(node, &admin_token);
    }
    write_and_read(&nodes, all, &admin_token);
    let authority = nodes.read_secret(first, "authority.pem");
    for node in all {
        wait_for("a certificate for the new name", || {
            let port = nodes[node].http_port();
            has_certificate_for(port, "moved.example", &authority).then_some(())
        });
    }
}

#[test]
fn certificate_of_another_cluster_or_outside_its_validity_is_refused() {
    let mut nodes = SecuredTestNodes::new();
    let (our_node, our_admin_token) = start_cluster(&mut nodes, "ours");
    let (their_node, their_admin_token) = start_cluster(&mut nodes, "theirs");
    let credentials = read_credentials(&nodes, our_node);
    let name = format!("nodes.{}.atoll", credentials.cluster);
    let key = nodes.read_secret(our_node, "node.key");
    let connect = |certificate: &str, key: &str| {
        let port = nodes[our_node].port;
        let error = connect_as_peer(port, &name, &credentials.authority, certificate, key);
        format!("{error:?}")
    };
    // The node accepts the certificate and waits for a request, so the connection ends without a
    // TLS alert.
    let accepted = connect(&credentials.certificate, &key);
    assert!(!accepted.contains("Alert"), "{accepted}");
    let expired = sign_credentials_at(&nodes, our_node, our_node, now_millis() - 40 * DAY_MILLIS);
    let reason = connect(&expired.certificate, &key);
    assert!(reason.contains("CertificateExpired"), "{reason}");
    let not_yet_valid =
        sign_credentials_at(&nodes, our_node, our_node, now_millis() + 2 * DAY_MILLIS);
    let reason = connect(&not_yet_valid.certificate, &key);
    assert!(reason.contains("Alert"), "{reason}");
    let foreign = read_credentials(&nodes, their_node).certificate;
    let reason = connect(&foreign, &nodes.read_secret(their_node, "node.key"));
    assert!(reason.contains("UnknownCA") || reason.contains("DecryptError"), "{reason}");
    // A member of the other cluster is restarted with a seed of this cluster.
    let token = nodes.create_join_token(their_node, &their_admin_token);
    let seeds = [nodes[their_node].peer_address()];
    let moved_node =
        SecuredNodeOptions { seeds: &seeds, token: Some(&token), ..SecuredNodeOptions::default() };
    let moved_node = nodes.add_node("stray", &moved_node);
    wait_for("the node to join the other cluster", || {
        let authority = nodes.read_secret(their_node, "authority.pem");
        let ready = get_over_tls(nodes[moved_node].http_port(), "/readyz", &authority);
        ready.is_some_and(|(status, _)| status == 200).then_some(())
    });
    nodes[moved_node].kill();
    let seeds = [nodes[our_node].peer_address()];
    let options = SecuredNodeOptions { seeds: &seeds, ..SecuredNodeOptions::default() };
    nodes.set_options(moved_node, &options);
    nodes[moved_node].start().unwrap();
    let authority = nodes.read_secret(their_node, "authority.pem");
    wait_for("the node to report that the seed is of another cluster", || {
        let (_, body) = get_over_tls(nodes[moved_node].http_port(), "/readyz", &authority)?;
        body.contains("to another cluster").then_some(())
    });
    // A node with a join token of the other cluster does not send it to a seed of this cluster.
    let token = nodes.create_join_token(their_node, &their_admin_token);
    let misdirected = nodes.add_node("lost", &voter(&seeds, Some(&token)));
    nodes[misdirected].wait_for_not_ready_reason("to another cluster");
    let tokens =
        nodes.atoll(our_node, our_node, &our_admin_token, &["token", "list"]).expect_success();
    assert!(!tokens.contains("used by"), "{tokens}");
}

#[test]
fn certificate_is_renewed_and_expired_certificate_requires_a_new_token() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let token = nodes.create_join_token(first, &admin_token);
    let seeds = [nodes[first].peer_address()];
    let options =
        |token| SecuredNodeOptions { seeds: &seeds, token, ..SecuredNodeOptions::default() };
    let second = nodes.add_node("eu-1", &options(Some(&token)));
    nodes.wait_until_fully_replicated(second, &admin_token);
    let authority = nodes.read_secret(first, "authority.pem");
    for node in [first, second] {
        let before = read_credentials(&nodes, node);
        let old_certificate = read_gateway_certificate(nodes[node].port, &authority).unwrap();
        // A node renews its certificate when less than a third of the lifetime remains, so it
        // renews one that seems to be signed long ago.
        write_credentials(&nodes, node, &NodeCredentials { signed_at_millis: 0, ..before.clone() });
        wait_for("the certificate to be renewed", || {
            let renewed = read_credentials(&nodes, node);
            (renewed.certificate != before.certificate && renewed.signed_at_millis > 0)
                .then_some(())
        });
        wait_for("the gateway to present the new certificate to clients", || {
            let certificate = read_gateway_certificate(nodes[node].port, &authority)?;
            (certificate != old_certificate).then_some(())
        });
        assert_eq!(read_credentials(&nodes, node).authority, before.authority);
    }
    nodes.wait_until_fully_replicated(second, &admin_token);
    // The node was stopped until its certificate expired.
    nodes[second].kill();
    let expired = sign_credentials_at(&nodes, first, second, now_millis() - 40 * DAY_MILLIS);
    write_credentials(&nodes, second, &expired);
    nodes.set_options(second, &options(None));
    nodes[second].start().unwrap();
    let (_, log) = nodes.wait_for_exit(second);
    assert!(
        log.contains("certificate has expired") && log.contains("cluster.join_token_file"),
        "{log}"
    );
    let new_token = nodes.create_join_token(first, &admin_token);
    nodes.set_options(second, &options(Some(&new_token)));
    nodes[second].start().unwrap();
    nodes.wait_until_fully_replicated(second, &admin_token);
    assert!(read_credentials(&nodes, second).not_after_millis > now_millis());
    // The node that holds the authority's key signs its own new certificate.
    nodes[first].kill();
    let expired = sign_credentials_at(&nodes, first, first, now_millis() - 40 * DAY_MILLIS);
    write_credentials(&nodes, first, &expired);
    nodes[first].start().unwrap();
    nodes.wait_until_fully_replicated(first, &admin_token);
}

#[test]
fn join_token_does_not_give_the_identity_of_an_existing_member() {
    let mut nodes = SecuredTestNodes::new();
    let (first, admin_token) = start_cluster(&mut nodes, "eu-0");
    let seeds = [nodes[first].peer_address()];
    let token = nodes.create_join_token(first, &admin_token);
    // A data directory contains the id of the first node. As a voter, that node would receive the
    // authority's key.
    let first_node_id = read_node_id(&nodes, first);
    let impostor = nodes.add_node("impostor", &voter(&[], None));
    nodes[impostor].wait_for_not_ready_reason("no cluster yet");
    nodes[impostor].kill();
    fs::write(nodes[impostor].data_dir.join("node-id"), first_node_id.to_string()).unwrap();
    nodes.set_options(impostor, &voter(&seeds, Some(&token)));
    nodes[impostor].start().unwrap();
    nodes[impostor].wait_for_not_ready_reason("is already a member");
    // The refused attempt did not consume the token.
    let new_node = nodes.add_node("eu-1", &voter(&seeds, Some(&token)));
    nodes.wait_until_fully_replicated(new_node, &admin_token);
}
