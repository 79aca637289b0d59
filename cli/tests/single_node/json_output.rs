//! `--output json` is stable: each recorded field is still there, with the same JSON
//! type, even if it is zero, empty or null. Later releases may add fields.
//!
//! To record the fields of another command, add it here and run the test with `ATOLL_RECORD_JSON_OF`
//! set to the `atoll` program of the last release.

use serde_json::Value as Json;
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::PathBuf,
};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder},
    node::NodeProcess,
    process::{CommandOutput, DEADLINE, atoll_path, wait_for},
    single_node::SingleNode,
};

const RECORDED_FIELDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/json-fields.json");

const DEFINITIONS: &str = "
project: shop
entities: [{ name: customer, keys: [{ name: id, type: int64 }] }]
views:
  - { name: orders, entity: customer, freshness: 1d, features: [{ name: x, type: int64, default: 0 }] }
  - name: visits
    entity: customer
    events: { fields: [{ name: x, type: int64 }] }
    features: [{ name: count_1d, aggregate: count, window: 1d }]
services: [{ name: ranker, features: ['orders:*'] }]
";
/// The second row is rejected.
const ROWS: &str = "{\"id\": 1, \"x\": 5}\n{\"id\": 2, \"x\": \"five\"}\n";

const COMMANDS: &[&str] = &[
    "plan shop.yaml",
    "apply shop.yaml --yes",
    "plan refused.yaml",
    "registry list --project shop",
    "registry show orders",
    "registry search orders",
    "registry history",
    "registry export",
    "load --project shop --view orders --file rows.jsonl",
    "write --project shop --view orders --file rows.jsonl",
    "write --project shop --view visits --file events.jsonl",
    "get --project shop --service ranker --rows id=1,3 --event-times",
    "explain --project shop --view orders id=1",
    "explain --project shop --view visits id=1",
    "export --project shop --view orders --to export",
    "backup --to backup",
    "backup verify backup",
    "status",
    "node list",
    "region list",
    "shards",
    "lag",
    "upgrade status",
    "authority show",
    "recover --region eu --dry-run",
    "quota set shop --lookups-per-second 1000",
    "quota list",
    "token create --role reader --project shop --name ranking",
    "token create --role join --reusable-in eu",
    "token list",
    "audit-log",
    "delete --project shop --view orders id=1",
    "erase --project shop --entity customer id=1",
    "size --rows 500M --row-bytes 400",
];

/// For each command, the paths of its fields with their types, such as `.nodes[].name: string`.
type FieldsByCommand = BTreeMap<String, BTreeSet<String>>;

fn collect_fields(path: &str, value: &Json, fields: &mut BTreeSet<String>) {
    let json_type = match value {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(number) if number.is_f64() => "float",
        Json::Number(_) => "integer",
        Json::String(_) => "string",
        Json::Array(items) => {
            for item in items {
                collect_fields(&format!("{path}[]"), item, fields);
            }
            "array"
        }
        Json::Object(object) => {
            for (name, field) in object {
                collect_fields(&format!("{path}.{name}"), field, fields);
            }
            return;
        }
    };
    fields.insert(format!("{path}: {json_type}"));
}

/// Runs a command in the node's folder. Its exit status does not matter, because some commands are
/// meant to report rejected rows or refused changes.
fn read_fields(node: &NodeProcess, token: Option<&str>, line: &str) -> BTreeSet<String> {
    let arguments: Vec<&str> = line.split(' ').chain(["--output", "json"]).collect();
    let mut command = node.command(&arguments);
    command.args(["--gateway", &node.grpc_address().to_string()]);
    command.current_dir(node.file("")).envs(token.map(|token| ("ATOLL_TOKEN", token)));
    let output = CommandOutput::from(command.output().unwrap());
    let mut fields = BTreeSet::new();
    for record in output.stdout.lines() {
        collect_fields("", &serde_json::from_str(record).unwrap(), &mut fields);
    }
    assert!(!fields.is_empty(), "`atoll {line}` printed nothing: {}", output.stderr);
    fields
}

fn run_commands(program: PathBuf) -> FieldsByCommand {
    let builder =
        ClusterBuilder { nodes: &[ALL_ROLES], copies: 1, is_secure: true, ..Default::default() };
    let mut cluster = builder.build().unwrap();
    cluster[0].program.clone_from(&program);
    cluster.start().unwrap();
    let node = &mut cluster[0];
    node.wait_until_ready(DEADLINE).unwrap();
    let token = fs::read_to_string(node.data_dir.join("secrets/first-admin-token")).unwrap();
    node.write_file("shop.yaml", DEFINITIONS);
    node.write_file("refused.yaml", &DEFINITIONS.replace("int64, default: 0", "string"));
    node.write_file("rows.jsonl", ROWS);
    let event =
        serde_json::json!({ "id": 1, "x": 5, "event_time": jiff::Timestamp::now().to_string() });
    node.write_file("events.jsonl", &event.to_string());

    let mut fields = FieldsByCommand::new();
    for line in COMMANDS {
        // Ages and staleness are null until the node has measured them.
        let printed = wait_for(line, || {
            let printed = read_fields(node, Some(token.trim()), line);
            let is_unmeasured = |field: &String| {
                field.ends_with("_seconds: null") || field.ends_with(".origins.eu: null")
            };
            (!printed.iter().any(is_unmeasured)).then_some(printed)
        });
        fields.insert((*line).to_owned(), printed);
    }

    let mut empty_node = NodeProcess::single().unwrap();
    empty_node.program = program;
    let empty_node = SingleNode::start_from(empty_node);
    fs::rename(node.file("backup"), empty_node.file("backup")).unwrap();
    let restore = "restore --from backup";
    fields.insert(restore.to_owned(), read_fields(&empty_node, None, restore));
    fields
}

#[test]
fn json_output_keeps_the_fields_of_the_first_release() {
    if let Some(release) = env::var_os("ATOLL_RECORD_JSON_OF") {
        let text = serde_json::to_string_pretty(&run_commands(release.into())).unwrap();
        fs::write(RECORDED_FIELDS, text + "\n").unwrap();
    }
    let recorded: FieldsByCommand =
        serde_json::from_slice(&fs::read(RECORDED_FIELDS).unwrap()).unwrap();
    let printed = run_commands(atoll_path().unwrap());
    assert!(recorded.keys().eq(printed.keys()), "record the fields of the changed commands");
    for (command, fields) in &printed {
        let missing: Vec<_> = recorded[command].difference(fields).collect();
        assert!(missing.is_empty(), "`atoll {command}` lacks {missing:?}; it prints {fields:#?}");
    }
}
