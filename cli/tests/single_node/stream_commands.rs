//! The commands and the console pages for an event stream and its views.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value as Json, json};
use std::process::Command;
use test_harness::{
    process::{CommandOutput, wait_for},
    single_node::SingleNode,
};

const DEFINITIONS: &str = "
project: lab
entities: [{ name: user, keys: [{ name: id, type: int64 }] }]
streams:
  - name: orders
    fields:
      - { name: id, type: int64 }
      - { name: value, type: float64 }
      - { name: device, type: string, erase_with: user }
views:
  - name: spending
    entity: user
    stream: orders
    features:
      - { name: total, aggregate: count, window: 30d }
";
const LOAD: &str = "load --stream orders --event-time ts --known-after 5s --batch-rows 1 --file";

/// Runs a command in the node's folder, for the project `lab`.
fn run(node: &SingleNode, line: &str) -> CommandOutput {
    let arguments: Vec<&str> = line.split(' ').chain(["--project", "lab"]).collect();
    let mut command = node.command(&arguments);
    command.args(["--gateway", &node.grpc_address().to_string()]).current_dir(node.file(""));
    CommandOutput::from(command.output().unwrap())
}

fn days_ago(days: i64) -> String {
    (Timestamp::now() - SignedDuration::from_hours(24 * days)).to_string()
}

fn read_total(node: &SingleNode) -> Json {
    node.row("spending", 1)["total"][0].clone()
}

#[track_caller]
fn check_contains(text: &str, words: &[&str]) {
    assert!(words.iter().all(|word| text.contains(word)), "not all of {words:?} in:\n{text}");
}

#[test]
fn load_replaces_its_period_or_changes_nothing_and_can_be_undone() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    node.write_file("live.jsonl", &json!({ "id": 1, "event_time": days_ago(0) }).to_string());
    run(&node, "write --stream orders --file live.jsonl").expect_success();
    assert_eq!(read_total(&node), 1);
    let lookup = json!({ "project": "lab", "features": ["spending:total"], "rows": { "id": [1] },
        "event_times": true });
    assert_eq!(node.post_ok("/v1/lookup", &lookup)["features"][0]["event_times"], json!([null]));

    let time = days_ago(3);
    let full = json!({ "id": 1, "value": 2.5, "device": "phone", "ts": time });
    let sparse = json!({ "id": 1, "ts": time });
    node.write_file("three.jsonl", &format!("{full}\n{sparse}\n{sparse}\n"));
    let loaded = run(&node, &format!("{LOAD} three.jsonl")).expect_success();
    check_contains(&loaded, &["loaded 3 events"]);
    assert_eq!(read_total(&node), 4);

    node.write_file("one.jsonl", &full.to_string());
    node.write_file("sparse.jsonl", &sparse.to_string());
    let huge = "a".repeat(70_000);
    node.write_file("huge.csv", &format!("id,value,device,ts\n1,1,a,{time}\n1,1,{huge},{time}\n"));
    let load_period = |from: i64, to: i64| {
        format!("{LOAD} one.jsonl --period {}/{}", days_ago(from), days_ago(to))
    };
    for (line, status, problem) in [
        (format!("{LOAD} sparse.jsonl"), 1, "no column for value, device"),
        (format!("{LOAD} huge.csv"), 1, "row 2 is not a valid event"),
        (load_period(2, 1), 1, "outside the period"),
        (load_period(4, -1), 1, "ends in the future"),
        (load_period(4, 2), 1, "smaller"),
        (format!("{LOAD} one.jsonl --backfill"), 2, "without --backfill"),
        ("load --stream orders --file one.jsonl --replace".into(), 2, "leave out --replace"),
        ("load --view orders --file one.jsonl".into(), 2, "--stream orders"),
        ("load --view spending --file one.jsonl".into(), 1, "--stream orders"),
        ("export --view orders --to exported".into(), 1, "is a stream"),
    ] {
        run(&node, &line).expect_failure(status, &[problem]);
    }
    assert_eq!(read_total(&node), 4);

    let reloaded = run(&node, &(load_period(4, 2) + " --allow-smaller --no-wait"));
    check_contains(&reloaded.expect_success(), &["replaces 3 earlier events"]);
    let builds = run(&node, "view builds orders --wait").expect_success();
    check_contains(&builds, &["lab/spending@1", "ready"]);
    assert_eq!(read_total(&node), 2);

    check_contains(&run(&node, "view undo orders").expect_success(), &["last load"]);
    run(&node, "view builds orders --wait").expect_success();
    assert_eq!(read_total(&node), 4);
    let shown = run(&node, "registry show orders").expect_success();
    check_contains(&shown, &["# stream lab/orders", "spending@1", ", undone", ", active"]);
    check_contains(&node.get("/console/projects/lab/streams/orders").unwrap(), &["undone"]);
}

#[test]
fn events_that_are_all_at_midnight_need_known_after() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let day = &days_ago(3)[.."2026-11-20".len()];
    let save = |times: &[&str]| {
        let rows: String = times.iter().map(|time| format!("1,1,a,{day}{time}\n")).collect();
        node.write_file("days.csv", &format!("id,value,device,event_time\n{rows}"));
    };
    let load = "load --stream orders --file days.csv";
    for (time, options) in [
        ("T00:00:00Z", ""),
        (" 00:00:00.000 -0800", ""),
        (" 00:00:00", " --time-zone America/New_York"),
        ("T15:00:00Z", " --time-zone Asia/Tokyo"),
    ] {
        save(&[time, time]);
        run(&node, &format!("{load}{options}")).expect_failure(2, &["midnight", "--known-after"]);
    }
    save(&[" 00:00:00", " 00:00:01"]);
    run(&node, load).expect_failure(1, &["row 1", "--time-zone ZONE or ATOLL_TIME_ZONE"]);
    let period = format!("--period {day}T00:00:00/{day}T01:00:00");
    let loaded = run(&node, &format!("{load} --time-zone Asia/Kolkata {period}")).expect_success();
    check_contains(&loaded, &["loaded 2 events", "T18:30:00Z to ", "T19:30:00Z"]);
    assert_eq!(read_total(&node), 2);
}

#[test]
fn plans_exports_and_the_console_show_streams_and_builds() {
    let node = SingleNode::start();
    node.write_file("first.yaml", DEFINITIONS);
    let plan = run(&node, "plan first.yaml").expect_success();
    check_contains(&plan, &["an erased user keep event_time, value\n"]);
    assert!(!plan.contains("will be built"), "{plan}");
    node.apply(DEFINITIONS);

    node.write_file("exported.yaml", &run(&node, "registry export").expect_success());
    check_contains(&run(&node, "plan exported.yaml --prune").expect_success(), &["no changes"]);
    check_contains(&run(&node, "registry search device").expect_success(), &["3 fields, 1 view"]);
    for (page, words) in [
        ("catalog", ["/projects/lab/streams/orders", "from stream orders"]),
        ("projects/lab/streams/orders", ["erased with user", "/views/spending@1"]),
        ("projects/lab/views/spending@1", ["complete from", "/streams/orders"]),
        ("edit?project=lab&kind=stream&name=orders", ["streams:", "erase_with: user"]),
        ("edit?project=lab&kind=view&name=spending", ["views:", "stream: orders"]),
    ] {
        check_contains(&node.get(&format!("/console/{page}")).unwrap(), &words);
    }

    let added = "      - { name: spent, aggregate: sum, of: value, window: 1d }\n";
    node.write_file("added.yaml", &format!("{DEFINITIONS}{added}"));
    let plan = run(&node, "plan added.yaml").expect_success();
    check_contains(&plan, &["view spending@1 will be built", "spent as UNAVAILABLE"]);

    node.apply(&DEFINITIONS.replace("30d", "7d"));
    check_contains(&run(&node, "view undo spending").expect_success(), &["last correction"]);
    check_contains(&run(&node, "plan first.yaml").expect_success(), &["no changes"]);
}

#[test]
fn key_that_is_deleted_from_the_only_view_stays_out_of_loads_and_later_views() {
    let node = SingleNode::start();
    node.apply(DEFINITIONS);
    let time = days_ago(3);
    node.write_file("past.csv", &format!("id,value,device,ts\n1,1,a,{time}\n2,1,b,{time}\n"));
    run(&node, &format!("{LOAD} past.csv")).expect_success();
    let read_totals = |view| [1, 2].map(|id| node.row(view, id)["total"][0].clone());
    assert_eq!(read_totals("spending"), [1, 1]);

    run(&node, "delete --view spending id=1").expect_success();
    assert_eq!(read_totals("spending"), [0, 1]);
    node.write_file("late.jsonl", &json!({ "id": 1, "event_time": days_ago(1) }).to_string());
    let written = run(&node, "write --stream orders --file late.jsonl").expect_success();
    check_contains(&written, &["superseded 1"]);
    run(&node, &format!("{LOAD} past.csv")).expect_success();
    assert_eq!(read_totals("spending"), [0, 1]);

    let (_, view) = DEFINITIONS.split_once("views:\n").unwrap();
    node.apply(&format!("{DEFINITIONS}{}", view.replace("spending", "later")));
    run(&node, "view builds later --wait").expect_success();
    assert_eq!(read_totals("later"), [0, 1]);
    run(&node, "delete --view spending id=2").expect_failure(1, &["with other views"]);
}

#[test]
fn view_with_inline_events_is_loaded_by_its_name_and_shows_no_stream() {
    let node = SingleNode::start();
    node.apply(&format!(
        "
project: lab
entities: [{{ name: user, keys: [{{ name: id, type: int64 }}] }}]
views:
  - name: spending
    entity: user
    events: {{ since: '{}', fields: [{{ name: value, type: float64 }}, {{ name: note, type: string }}] }}
    features: [{{ name: total, aggregate: sum, of: value, window: 30d }}]
",
        days_ago(2)
    ));
    let past = days_ago(3);
    let recent = days_ago(1);
    let huge = "a".repeat(70_000);
    let load = "load --view spending --event-time ts --file";
    for (event, problem) in [
        (format!("1,8,{huge},{past}"), "row 2 is not a valid event"),
        (format!("1,2,a,{recent}"), "is not before the view's `events.since`"),
    ] {
        node.write_file("bad.csv", &format!("id,value,note,ts\n1,16,a,{past}\n{event}\n"));
        run(&node, &format!("{load} bad.csv --on-rejected skip")).expect_failure(1, &[problem]);
    }
    node.write_file("past.csv", &format!("id,value,note,ts\n1,1,a,{past}\n"));
    for _ in 0..2 {
        let loaded = run(&node, &format!("{load} past.csv --output json")).expect_success();
        let summary: Json = serde_json::from_str(&loaded).unwrap();
        let counts = ["accepted", "rejected", "done"].map(|name| summary[name].as_u64().unwrap());
        assert_eq!(counts, [1, 0, 1]);
        assert_eq!(read_total(&node), 1.0);
    }

    node.write_file("older.csv", &format!("id,value,note,ts\n1,4,a,{}\n", days_ago(5)));
    run(&node, &format!("{load} older.csv")).expect_failure(1, &["would hide 1 event"]);
    run(&node, &format!("{load} older.csv --period {}/{past}", days_ago(6))).expect_success();
    assert_eq!(read_total(&node), 5.0);

    for (line, words) in [
        ("view undo spending", "last load of view spending"),
        ("registry show spending", ", undone"),
        ("registry list", "spending@1"),
        ("registry export", "events:"),
    ] {
        let output = run(&node, line).expect_success();
        assert!(output.contains(words) && !output.contains("stream"), "{line}: {output}");
    }
    check_contains(&run(&node, "view builds spending --wait").expect_success(), &["ready"]);
    assert_eq!(read_total(&node), 1.0);
    let page = node.get("/console/projects/lab/views/spending@1").unwrap();
    check_contains(&page, &["complete from"]);
}

#[test]
fn build_that_does_not_fit_frees_its_rows_and_waits_while_events_go_on() {
    const KEYS: u64 = 30_000;
    let with_index = |size: &'static str| {
        move |mut command: Command| {
            command.env("ATOLL_STORE__INDEX_MEMORY", size);
            command
        }
    };
    // The keys take about 45 % of the index, so a second generation does not fit.
    let mut node = SingleNode::start_with(with_index("1100KiB"));
    node.apply(DEFINITIONS);
    let load = |node: &SingleNode, keys: u64, days: i64| {
        let time = days_ago(days);
        let rows: String = (1..=keys).map(|id| format!("{id},1,a,{time}\n")).collect();
        node.write_file("past.csv", &format!("id,value,device,event_time\n{rows}"));
        run(node, "load --stream orders --known-after 5s --file past.csv").expect_success();
    };
    let index_bytes = |node: &SingleNode| node.fetch_metric::<u64>("atoll_store_index_bytes");
    load(&node, KEYS, 3);
    let one_generation = index_bytes(&node).unwrap();

    // A load needs no second copy of the keys that it leaves alone, but a new feature does.
    load(&node, 10, 2);
    let mut total = 2;
    assert_eq!(read_total(&node), total);
    node.apply(&format!("{DEFINITIONS}      - {{ name: weekly, aggregate: count, window: 7d }}\n"));
    let mut write_event = |node: &SingleNode| {
        let event = json!({ "project": "lab", "view": "orders",
            "rows": [{ "id": 1, "event_time": days_ago(0) }] });
        node.post_ok("/v1/write", &event);
        total += 1;
    };
    wait_for("the build to free its rows and to say why", || {
        write_event(&node);
        let status = node.atoll(&["status"]).stdout;
        (status.contains("no room for a second copy")
            && index_bytes(&node)? < one_generation * 5 / 4)
            .then_some(())
    });
    write_event(&node);
    let lookup = json!({ "project": "lab", "features": ["spending:total"], "rows": { "id": [1] } });
    assert_eq!(node.post_ok("/v1/lookup", &lookup)["features"][0]["values"], json!([total]));

    node.terminate();
    node.restart_with(with_index("8MiB"));
    run(&node, "view builds orders --wait").expect_success();
    assert_eq!(node.row("spending", 1)["weekly"][0], total);
}
