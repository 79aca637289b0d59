//! `atoll debug bundle` in a secured cluster: the bundle contains files of each node that answers,
//! and no secrets.

use super::secured_test_nodes::{SecuredNodeOptions, SecuredTestNodes};
use flate2::read::GzDecoder;
use std::{collections::BTreeMap, fs, io::Read as _, path::Path};
use tar::Archive;
use test_harness::process::wait_for;

const DEFINITIONS: &str = "
project: lab
entities: [{ name: thing, keys: [{ name: id, type: string }] }]
views:
  - { name: state, entity: thing, features: [{ name: a, type: string }] }
";
const KEY: &str = "a-key-of-somebody";
const VALUE: &str = "a-value-of-somebody";

fn unpack(file: &Path) -> BTreeMap<String, String> {
    let mut archive = Archive::new(GzDecoder::new(fs::File::open(file).unwrap()));
    let files = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let name = entry.path().unwrap().to_str().unwrap().to_owned();
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        (name, text)
    });
    files.collect()
}

/// Returns the given tokens and the long lines of all files in the nodes' `secrets` folders.
fn secrets(nodes: &SecuredTestNodes, node_indexes: &[usize], tokens: &[&str]) -> Vec<String> {
    let mut secret_lines: Vec<String> = tokens.iter().map(|token| (*token).to_owned()).collect();
    for node in node_indexes {
        for file in fs::read_dir(nodes.secret_path(*node, ".")).unwrap() {
            let text = fs::read_to_string(file.unwrap().path()).unwrap();
            // Short lines and certificates are public or plain words, so they may appear in the
            // bundle.
            let lines = text.lines().filter(|line| line.len() >= 40 && !line.contains("CERT"));
            secret_lines.extend(lines.map(str::to_owned));
        }
    }
    assert!(secret_lines.len() > 10, "{secret_lines:?}");
    secret_lines
}

#[test]
fn bundle_contains_every_reachable_node_but_no_rows_and_no_secrets() {
    let mut nodes = SecuredTestNodes::new();
    let options = SecuredNodeOptions { is_voter: true, ..SecuredNodeOptions::default() };
    let first_node = nodes.add_node("eu-0", &options);
    let root = nodes.init_cluster(first_node);
    let seeds = [nodes[first_node].peer_address()];
    let token = nodes.create_join_token(first_node, &root);
    let second_node = nodes.add_node(
        "eu-1",
        &SecuredNodeOptions { seeds: &seeds, token: Some(&token), ..SecuredNodeOptions::default() },
    );
    nodes.wait_until_fully_replicated(first_node, &root);
    let definitions = nodes[0].write_file("definitions.yaml", DEFINITIONS);
    let apply_arguments = ["apply", "--yes", definitions.to_str().unwrap()];
    nodes.atoll(first_node, first_node, &root, &apply_arguments).expect_success();
    let row = format!("{{\"id\": \"{KEY}\", \"a\": \"{VALUE}\"}}\n");
    let rows = nodes[0].write_file("rows.jsonl", &row);
    let write_arguments = ["write", "--project", "lab", "--view", "state", "--file"];
    wait_for("the row to be written", || {
        let arguments: Vec<&str> =
            write_arguments.into_iter().chain([rows.to_str().unwrap()]).collect();
        (nodes.atoll(second_node, first_node, &root, &arguments).status == Some(0)).then_some(())
    });

    let bundle = nodes[0].write_file("bundle", "").with_extension("tar.gz");
    let bundle_arguments = ["debug", "bundle", "--to", bundle.to_str().unwrap()];
    let output = nodes.atoll(first_node, first_node, &root, &bundle_arguments);
    assert!(output.stderr.contains("2 of 2 nodes"), "{output:?}");
    output.expect_success();
    let files = unpack(&bundle);
    for node in ["eu-0", "eu-1"] {
        for (name, words) in [
            ("about.txt", "up "),
            ("settings.toml", "[listen]"),
            ("metrics.txt", "atoll_build_info"),
            ("log.txt", "INFO"),
            ("status.json", "\"nodes\""),
            ("shards.jsonl", "\"primary\""),
            ("lag.json", "\"origins\""),
        ] {
            let text = &files[&format!("{node}/{name}")];
            assert!(text.contains(words), "no {words} in {node}/{name}: {text}");
        }
    }
    for secret in secrets(&nodes, &[first_node, second_node], &[&root, &token, KEY, VALUE]) {
        for (name, text) in &files {
            assert!(!text.contains(&secret), "{name} has {secret}");
        }
    }

    // The command does not overwrite an existing file, and it names each node that does not answer.
    nodes
        .atoll(first_node, first_node, &root, &bundle_arguments)
        .expect_failure(1, &["write", "bundle.tar.gz", "exists"]);
    nodes[second_node].kill();
    let second_bundle = bundle.with_file_name("other.tar.gz");
    let bundle_arguments = ["debug", "bundle", "--to", second_bundle.to_str().unwrap()];
    let output = nodes.atoll(first_node, first_node, &root, &bundle_arguments);
    assert!(
        output.stderr.contains("1 of 2 nodes") && output.stderr.contains("no answer from eu-1"),
        "{output:?}"
    );
    output.expect_success();
    let files = unpack(&second_bundle);
    assert!(files["eu-1/silent.txt"].contains("no gateway answers"), "{files:?}");
    assert!(files["eu-0/status.json"].contains("eu-1"));
}
