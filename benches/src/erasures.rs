//! Measures what a long erasure list costs. Two nodes get the same writes and lookups in turns, and only one of them
//! has erased other keys before.

use crate::{
    results::{ResultRow, average, ratio},
    server_process::ServerProcess,
    smoke,
};
use anyhow::{bail, ensure};
use client::gateway_client::GatewayClient;
use serde_json::json;
use std::{ops::Range, time::Duration};
use wire::{codec, v1};

const PROJECT: &str = "bench";
/// The views, each with its number of features.
const VIEWS: [(&str, usize); 2] = [("narrow", 2), ("wide", 58)];
const ERASURES_PER_ROW: u64 = 10;
const KEYS_PER_ERASURE: u64 = 100_000;
const DEADLINE: Duration = Duration::from_mins(5);
const IDLE_PERIOD: Duration = Duration::from_secs(2);

/// Short turns let other load on the machine affect both nodes alike.
const REQUESTS_PER_TURN: u64 = 20;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Write,
    Lookup,
}

struct Workload {
    operation: Operation,
    view: &'static str,
    feature_count: usize,
    keys_per_request: u64,
}

struct Node {
    process: ServerProcess,
    client: GatewayClient,
}

/// Erases ten times as many keys as the views get `rows`.
pub fn measure(rows: u64) -> anyhow::Result<Vec<ResultRow>> {
    let processes = [ServerProcess::node()?, ServerProcess::node()?];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(compare(processes, rows))
}

async fn compare(processes: [ServerProcess; 2], rows: u64) -> anyhow::Result<Vec<ResultRow>> {
    let [plain, erasing] = processes;
    let plain = Node::connect(plain)?;
    let erasing = Node::connect(erasing)?;
    let count = ERASURES_PER_ROW * rows;
    erasing.define(&[]).await?;
    let batches = erasing.erase(rows..rows + count).await?;
    let single = erasing.erase(rows + count..rows + count + 1).await?;
    let mut results = vec![
        ResultRow::new(format!("erase {count} keys in batches, per key"))
            .cpu(average(batches, count)),
        ResultRow::new("erase one more key").cpu(single),
    ];
    for node in [&plain, &erasing] {
        node.define(&VIEWS).await?;
    }
    for (view, feature_count) in VIEWS {
        for (operation, keys_per_request) in [(Operation::Write, 1_000), (Operation::Lookup, 100)] {
            let workload = Workload { operation, view, feature_count, keys_per_request };
            let [without, with] = workload.run_in_turns([&plain, &erasing], rows).await?;
            let name = format!("{operation:?} of {view} rows, per row");
            results.push(ResultRow::new(format!("{name}: no erasures")).cpu(without));
            results.push(
                ResultRow::new(format!("{name}: {count} erasures"))
                    .cpu(with)
                    .compared_with("the CPU time with none", ratio(with, without)),
            );
        }
    }
    Ok(results)
}

impl Workload {
    /// Returns the CPU time per row of each node. The first pass of writes adds the rows, and the others replace them.
    async fn run_in_turns(&self, nodes: [&Node; 2], rows: u64) -> anyhow::Result<[Duration; 2]> {
        let passes = smoke::shorten(3, 1);
        let before = [nodes[0].process.read_cpu()?, nodes[1].process.read_cpu()?];
        for turn in
            (0..passes).flat_map(|_| split(0..rows, REQUESTS_PER_TURN * self.keys_per_request))
        {
            for node in nodes {
                for keys in split(turn.clone(), self.keys_per_request) {
                    match self.operation {
                        Operation::Write => self.write(node, keys).await?,
                        Operation::Lookup => self.look_up(node, keys).await?,
                    }
                }
            }
        }
        let cost_of = |index: usize| {
            anyhow::Ok(average(
                nodes[index].process.read_cpu()?.saturating_sub(before[index]),
                passes * rows,
            ))
        };
        Ok([cost_of(0)?, cost_of(1)?])
    }

    async fn write(&self, node: &Node, keys: Range<u64>) -> anyhow::Result<()> {
        let new_column = |index| v1::Column {
            feature: format!("f{index}"),
            r#type: v1::Type::Float32.into(),
            f32: keys.clone().map(|key| key as f32 / (index + 1) as f32).collect(),
            ..Default::default()
        };
        let rows = v1::ViewRows {
            view: self.view.into(),
            keys: to_key_columns(keys.clone()),
            features: (0..self.feature_count).map(new_column).collect(),
            ..Default::default()
        };
        let request =
            v1::WriteRequest { project: PROJECT.into(), writes: vec![rows], ..Default::default() };
        let response = node.client.write_packed(codec::pack(&request), DEADLINE).await?;
        ensure!(
            response.accepted == keys.end - keys.start && response.superseded == 0,
            "not all rows were written: {response:?}"
        );
        Ok(())
    }

    async fn look_up(&self, node: &Node, keys: Range<u64>) -> anyhow::Result<()> {
        let request = v1::LookupRequest {
            project: PROJECT.into(),
            select: Some(v1::lookup_request::Select::Service(format!("{}_model", self.view))),
            rows: to_key_columns(keys),
            ..Default::default()
        };
        let response = node.client.lookup(request, DEADLINE).await?;
        ensure!(response.columns[0].f32.last() > Some(&0.0), "a written row was not found");
        Ok(())
    }
}

impl Node {
    fn connect(process: ServerProcess) -> anyhow::Result<Self> {
        let client = GatewayClient::new(&[process.address().to_string().parse()?], None)?;
        Ok(Self { process, client })
    }

    /// The views have no history, because its cost would make that of the list look smaller.
    async fn define(&self, views: &[(&str, usize)]) -> anyhow::Result<()> {
        let mut described = Vec::new();
        let mut services = Vec::new();
        for (name, count) in views {
            let features: Vec<_> = (0..*count)
                .map(|index| json!({ "name": format!("f{index}"), "type": "float32" }))
                .collect();
            described.push(
                json!({ "name": name, "entity": "user", "history": "none", "features": features }),
            );
            services.push(
                json!({ "name": format!("{name}_model"), "features": [format!("{name}:*")] }),
            );
        }
        let definitions = json!({
            "project": PROJECT,
            "entities": [{ "name": "user", "keys": [{ "name": "user_id", "type": "int64" }] }],
            "views": described,
            "services": services,
        });
        let files =
            vec![v1::DefinitionFile { name: "bench.json".into(), text: definitions.to_string() }];
        self.client.apply(v1::ApplyRequest { files, ..Default::default() }, DEADLINE).await?;
        Ok(())
    }

    /// Returns the node's CPU time until the receipts, which wait for the eraser and for the history, and until
    /// it has finished the work that follows them.
    async fn erase(&self, keys: Range<u64>) -> anyhow::Result<Duration> {
        let before = self.process.read_cpu()?;
        for batch in split(keys, KEYS_PER_ERASURE) {
            let request = v1::EraseRequest {
                project: PROJECT.into(),
                entity: "user".into(),
                keys: to_key_columns(batch),
                ..Default::default()
            };
            self.client.erase(request, DEADLINE).await?;
        }
        self.wait_until_idle().await?;
        Ok(self.process.read_cpu()?.saturating_sub(before))
    }

    async fn wait_until_idle(&self) -> anyhow::Result<()> {
        for _ in 0..DEADLINE.as_secs() / IDLE_PERIOD.as_secs() {
            let before = self.process.read_cpu()?;
            tokio::time::sleep(IDLE_PERIOD).await;
            if self.process.read_cpu()?.saturating_sub(before) < IDLE_PERIOD / 10 {
                return Ok(());
            }
        }
        bail!("the node is still busy {DEADLINE:?} after its last erasure")
    }
}

fn split(keys: Range<u64>, size: u64) -> impl Iterator<Item = Range<u64>> {
    keys.clone().step_by(size as usize).map(move |start| start..keys.end.min(start + size))
}

fn to_key_columns(keys: Range<u64>) -> Vec<v1::KeyColumn> {
    let ints = keys.map(u64::cast_signed).collect();
    vec![v1::KeyColumn { name: "user_id".into(), ints, ..Default::default() }]
}
