//! Follows the operations pages from the first node of a cluster to the removal of a region.

use super::{machines::Machines, pages::CommandBlocks};
use serde_json::Value as Json;
use std::fs;
use test_harness::process::wait_for;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Blocks that other tests or nobody can run, each with the reason.
const NOT_RUN: [(&str, &str, &str); 4] = [
    ("create-a-cluster", "deploy/package.sh", "it takes minutes"),
    (
        "create-a-cluster",
        "atoll serve --config examples",
        "the example is not secure, and uses fixed ports",
    ),
    (
        "create-a-cluster",
        "atoll init --config examples",
        "the example is not secure, and uses fixed ports",
    ),
    (
        "back-up-and-restore",
        "atoll restore --from s3://bucket/shop/2026-11-25 --replaces-original",
        "it needs a new cluster: `single_node/backup.rs`",
    ),
];

const CLUSTER: &str = "
[cluster]
name = \"shop-prod\"
shards = 16
secure = true
[[region]]
name = \"eu\"
copies = 2
[[region]]
name = \"us\"
copies = 1
";

struct Runbook {
    machines: Machines,
    blocks: CommandBlocks,
    gateways: String,
}

impl Runbook {
    /// Runs the block of a page that contains a command, after these replacements. All of its
    /// commands must succeed. Returns its output.
    #[track_caller]
    fn run_block(&mut self, page: &str, command: &str, replacements: &[(&str, &str)]) -> String {
        let mut text = self.blocks.take(page, command);
        for (from, to) in replacements {
            assert!(text.contains(from), "no {from:?} in {text}");
            text = text.replace(from, to);
        }
        self.run(&text)
    }

    #[track_caller]
    fn run(&self, commands: &str) -> String {
        eprintln!("$ {commands}");
        let output = self.machines.run(&self.gateways, commands);
        eprintln!("{}{}", output.stdout, output.stderr);
        output.expect_success()
    }

    fn wait_until_fully_replicated(&self) {
        let is_complete = |status: &[Json]| {
            let status = status.first()?;
            let counts = ["shards_under_replicated", "shards_without_primary"];
            counts.iter().all(|count| status[*count] == 0).then_some(())
        };
        self.machines.wait_for_json(&self.gateways, "status", is_complete);
    }

    /// Waits until the node with this name serves, and returns its id.
    fn wait_until_serving(&self, name: &str) -> String {
        self.machines.wait_for_json(&self.gateways, "node list", |nodes| {
            let is_serving = |node: &&Json| node["name"] == name && node["state"] == "serving";
            let node = nodes.iter().find(is_serving)?;
            node["id"].as_str().map(str::to_owned)
        })
    }

    /// Gives a machine a join token and starts its node.
    fn join(&self, machine: &str) {
        self.run(&format!(
            "atoll token create --role join > join\nscp join {machine}:/etc/atoll/join-token\n\
             ssh {machine} sudo systemctl start atoll\n\
             ssh {machine} atoll health --config /etc/atoll/node.toml --wait 3m"
        ));
    }
}

#[test]
fn commands_of_the_operations_pages_work_on_a_secure_cluster() {
    let machines = Machines::new(&["eu-1", "eu-2", "eu-3", "eu-4", "us-1"]);
    let mut runbook = Runbook {
        gateways: machines.gateways(&["eu-1", "eu-3"]),
        machines,
        blocks: CommandBlocks::read(),
    };
    for (page, command, _) in NOT_RUN {
        runbook.blocks.take(page, command);
    }
    create_cluster(&mut runbook);
    manage_tokens(&mut runbook);
    operate_cluster(&mut runbook);
    replace_nodes(&mut runbook);
    operate_regions(&mut runbook);
    runbook.blocks.expect_none();
}

fn create_cluster(runbook: &mut Runbook) {
    runbook.run_block("create-a-cluster", "atoll size", &[]);
    let settings = runbook.machines.file("eu-1", "node.toml");
    let settings = settings.to_str().unwrap().to_owned();
    let example = [("/etc/atoll/node.toml", &*settings)];
    runbook.run_block("create-a-cluster", "--print-config", &example);

    runbook.run("ssh eu-1 sudo systemctl start atoll");
    let work = runbook.machines.work_dir();
    fs::write(work.join("cluster.toml"), CLUSTER).unwrap();
    let waiting = || {
        let check = "ssh eu-1 atoll health --config /etc/atoll/node.toml";
        let output = runbook.machines.run(&runbook.gateways, check);
        output.stderr.contains("no seed lets this node join yet").then_some(())
    };
    wait_for("the node to wait for a cluster", waiting);
    // The other machines start later here.
    let only_one_node = [("atoll init", "atoll init --ignore-silent-seeds")];
    runbook.run_block("create-a-cluster", "atoll init --config cluster.toml", &only_one_node);
    for secret in ["first-admin-token", "authority.pem"] {
        let file = runbook.machines.file("eu-1", &format!("data/secrets/{secret}"));
        fs::copy(file, work.join(secret)).unwrap();
    }
    wait_for("the node to accept commands", || {
        let output = runbook.machines.run(&runbook.gateways, "atoll status");
        (output.status == Some(0)).then_some(())
    });
    for machine in ["eu-2", "eu-3", "us-1"] {
        runbook.join(machine);
    }
    runbook.wait_until_fully_replicated();
    // New nodes become voters a moment after they have joined. Until then, the status warns.
    // With two regions, one warning stays.
    let has_only_lasting_warning = |status: &str| {
        let warnings: Vec<&str> = status.lines().filter(|line| line.starts_with('!')).collect();
        matches!(warnings[..], [warning] if warning.starts_with("! global: region eu has 2 of 3 voters"))
    };
    wait_for("a status without other warnings", || {
        let output = runbook.machines.run(&runbook.gateways, "atoll status");
        has_only_lasting_warning(&output.expect_success()).then_some(())
    });
    let status = runbook.run_block("create-a-cluster", "atoll status\n", &[]);
    assert!(status.contains("losing any 1 node loses no acknowledged data"), "{status}");
    assert!(has_only_lasting_warning(&status), "{status}");
    runbook.run(&format!("atoll apply {ROOT}/examples/shop --yes"));
}

fn manage_tokens(runbook: &mut Runbook) {
    let gateway = runbook.machines.gateways(&["eu-1"]);
    let address = [("https://eu-1.internal:6570", &*gateway)];
    runbook.run_block("security", "--name \"stream job\"", &address);
    let id = runbook.machines.wait_for_json(&runbook.gateways, "token list", |tokens| {
        let token = tokens.iter().find(|token| token["name"] == "model server")?;
        token["id"].as_str().map(str::to_owned)
    });
    runbook.run_block("security", "atoll token revoke", &[("3f0c9a51d2e4b687", &id)]);
}

fn operate_cluster(runbook: &mut Runbook) {
    runbook.run_block("create-a-cluster", "export ATOLL_GATEWAY", &[]);
    runbook.run_block("nodes-and-upgrades", "systemctl restart", &[]);
    runbook.run_block("nodes-and-upgrades", "atoll upgrade finalize", &[]);
    runbook.run_block("security", "atoll authority rotate", &[]);
    let check = format!("{ROOT}/deploy/observability/check.sh");
    let without_installation = [
        ("deploy/observability/check.sh install", "true"),
        ("deploy/observability/check.sh", &*check),
    ];
    let output = runbook.run_block("monitoring", "check.sh names", &without_installation);
    assert!(output.contains("exported: all"), "{output}");
    runbook.run_block("troubleshooting", "--stored-rows", &[]);
    runbook.run_block("troubleshooting", "--lookups-per-second", &[]);
    let workers = runbook.run_block("troubleshooting", "--workers", &[]);
    let gossips =
        workers.lines().filter(|line| line.contains(" gossip ") && line.contains("running"));
    assert!(gossips.count() > 1 && !workers.contains("does not answer"), "{workers}");
    runbook.run_block("troubleshooting", "atoll debug bundle", &[]);
    runbook.run_block("back-up-and-restore", "atoll recover", &[]);
    runbook.run_block("erase-data", "atoll erase", &[]);
    runbook.run_block("erase-data", "--status", &[]);
    runbook.run_block("erase-data", "--lift", &[]);
    let backup = runbook.machines.work_dir().join("backup");
    let backup = [("s3://bucket/shop/2026-11-25", backup.to_str().unwrap())];
    runbook.run_block("back-up-and-restore", "atoll backup --to", &backup);
    let store = format!("file://{}", runbook.machines.work_dir().join("store").display());
    let store = [("s3://features/eu", &*store)];
    let output = runbook.run_block("regions", "set-object-store", &store);
    assert!(output.contains("region eu begins its history"), "{output}");
}

fn replace_nodes(runbook: &mut Runbook) {
    runbook.join("eu-4");
    runbook.wait_until_serving("eu-4");
    runbook.run_block("nodes-and-upgrades", "atoll node drain eu-4", &[]);

    // The machine of eu-2 is lost, with its disk.
    let old = runbook.wait_until_serving("eu-2");
    runbook.run("ssh eu-2 sudo systemctl stop atoll");
    fs::remove_dir_all(runbook.machines.file("eu-2", "data")).unwrap();
    runbook.machines.wait_for_json(&runbook.gateways, "node list", |nodes| {
        let is_lost = nodes.iter().any(|node| node["id"] == *old && node["state"] == "unreachable");
        is_lost.then_some(())
    });
    runbook.wait_until_fully_replicated();
    runbook.run_block("nodes-and-upgrades", "scp join-token", &[]);
    runbook.machines.wait_for_json(&runbook.gateways, "node list", |nodes| {
        nodes.iter().all(|node| node["id"] != *old).then_some(())
    });
    runbook.wait_until_fully_replicated();
}

fn operate_regions(runbook: &mut Runbook) {
    runbook.run_block("regions", "atoll region list", &[]);
    runbook.run_block("regions", "atoll region add ap", &[]);
    let confirmation = [("--accept-loss", "--accept-loss --cluster shop-prod")];
    runbook.run_block("regions", "decommission ap --accept-loss", &confirmation);
    let node_of_eu = runbook.wait_until_serving("eu-1");
    runbook.gateways = runbook.machines.gateways(&["us-1"]);
    runbook.run_block("regions", "atoll region drain eu", &[]);
    let removal = "atoll region decommission eu";
    let output = runbook.run_block("regions", removal, &[]);
    assert!(output.contains("voters of the global group"), "{output}");
    // The machines of eu are lost with their votes. The cluster must still accept changes.
    runbook.machines.kill(&["eu-1", "eu-2", "eu-3"]);
    wait_for("a change without region eu", || {
        let change = "atoll quota set shop --rows-per-second 1000";
        (runbook.machines.run(&runbook.gateways, change).status == Some(0)).then_some(())
    });
    wait_for("the nodes of eu to be locked out", || {
        let history = runbook.machines.run(&runbook.gateways, "atoll registry history").stdout;
        history.contains(&format!("node {node_of_eu} was removed")).then_some(())
    });
}
