//! Formats commands to try while the demo runs, such as lookups and writes in its cluster.

use super::{
    definitions::{ARTICLE_SERVICE, ITEM_SERVICE, PROJECT},
    members::DemoRegion,
};

/// The gateway port that commands use by default.
const DEFAULT_PORT: u16 = 6570;

/// Existing keys and addresses, which make the commands work.
#[derive(Debug)]
pub struct NextStepExamples<'a> {
    /// The path with which this program was started.
    pub program: &'a str,
    /// The gRPC port of each region's gateway on loopback.
    pub gateways: &'a [(DemoRegion, u16)],
    pub customer: i64,
    pub items: [&'a str; 2],
    pub article: &'a str,
}

impl NextStepExamples<'_> {
    /// The start of a command that calls the gateway at this port.
    fn command_for_port(&self, port: u16) -> String {
        let program = client::shell::quote_for_shell(self.program);
        match port {
            DEFAULT_PORT => program,
            _ => format!("{program} --gateway 127.0.0.1:{port}"),
        }
    }
}

/// The commands, each with a description.
pub fn commands(examples: &NextStepExamples<'_>) -> Vec<(String, String)> {
    let NextStepExamples { customer, items: [first, second], article, .. } = examples;
    let port = examples.gateways[0].1;
    let atoll = examples.command_for_port(port);
    let http = port + 1;
    let example = |description: &str, command: String| (description.to_owned(), command);
    let mut commands = vec![
        example(
            "look up one customer and two items in one call",
            format!(
                "{atoll} get --project {PROJECT} --service {ITEM_SERVICE} --shared customer_id={customer} --rows 'stock_code={first},{second}' --event-times"
            ),
        ),
        example(
            "the same lookup over HTTP",
            format!(
                "curl -s http://127.0.0.1:{http}/v1/lookup -d '{{\"project\": \"{PROJECT}\", \"service\": \"{ITEM_SERVICE}\", \"shared\": {{\"customer_id\": {customer}}}, \"rows\": {{\"stock_code\": [\"{first}\", \"{second}\"]}}}}'"
            ),
        ),
        example(
            "look up all 58 features of an article",
            format!(
                "{atoll} get --project {PROJECT} --service {ARTICLE_SERVICE} --shared customer_id={customer} --rows 'url={article}'"
            ),
        ),
        example(
            "write one feature of a customer; the others do not change",
            write_command(&atoll, *customer),
        ),
        example(
            "preview how the records of a topic are mapped to a view",
            format!("{atoll} ingest peek purchases --limit 3"),
        ),
        example("list the definitions", format!("{atoll} registry list --project {PROJECT}")),
        example("show the state of nodes, Raft groups and replicas", format!("{atoll} status")),
        example("show which nodes hold which shard", format!("{atoll} shards")),
    ];
    commands.extend(multi_region_commands(examples));
    commands
}

fn write_command(atoll: &str, customer: i64) -> String {
    format!(
        "echo '{{\"customer_id\": {customer}, \"orders\": 99}}' | {atoll} write --project {PROJECT} --view customer_profile --file -"
    )
}

/// The commands for several regions. Empty if there is only one.
fn multi_region_commands(examples: &NextStepExamples<'_>) -> Vec<(String, String)> {
    let [(first, first_port), (second, second_port), ..] = examples.gateways else {
        return Vec::new();
    };
    let atoll = examples.command_for_port(*first_port);
    let atoll_second = examples.command_for_port(*second_port);
    let customer = examples.customer;
    let write_command = write_command(&atoll, customer);
    vec![
        (
            format!("write in {first} and read in {second}; the consistency token guarantees that \
                 the lookup sees the write"),
            format!(
                "{atoll_second} get --project {PROJECT} --features customer_profile:orders --rows customer_id={customer} --consistency-token \"$({write_command} | sed -n 's/^token //p')\""
            ),
        ),
        (
            format!("show the replication lag from each region to {second}"),
            format!("{atoll_second} lag"),
        ),
        (
            "compare all replicas of all regions; this needs a cluster without writes, so start the demo with --events-per-second 0".to_owned(),
            format!("{atoll} verify"),
        ),
        (
            "list the regions and their addresses".to_owned(),
            format!("{atoll} region list"),
        ),
    ]
}

/// The commands as text, each below its description.
pub fn format_commands(examples: &NextStepExamples<'_>) -> String {
    commands(examples)
        .into_iter()
        .map(|(description, command)| format!("  # {description}\n  {command}"))
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::dispatch::Cli;
    use clap::Parser as _;

    const ONE: [(DemoRegion, u16); 1] = [(DemoRegion::Eu, 7000)];
    const ALL: [(DemoRegion, u16); 3] =
        [(DemoRegion::Eu, 6570), (DemoRegion::Us, 6580), (DemoRegion::Ap, 6590)];

    fn examples(gateways: &[(DemoRegion, u16)]) -> NextStepExamples<'_> {
        NextStepExamples {
            program: "target/release/atoll",
            gateways,
            customer: 17_850,
            items: ["85123A", "71053"],
            article: "http://mashable.com/2013/01/08/a/",
        }
    }

    /// Splits a shell line into the arguments of each command that calls this program.
    fn parse_commands(command: &str) -> impl Iterator<Item = Vec<&str>> {
        let parts = command.split(['|', '$', ')']);
        parts.filter_map(|part| Some(&part[part.find("target/release/atoll")?..])).map(|part| {
            let words = part.split_whitespace();
            words.map(|word| word.trim_matches(['\'', '"'])).collect()
        })
    }

    #[test]
    fn printed_commands_are_accepted_by_the_command_line_parser() {
        for (gateways, expected) in [(&ONE[..], 7), (&ALL, 12)] {
            let commands = commands(&examples(gateways));
            let mut count = 0;
            for words in commands.iter().flat_map(|(_, command)| parse_commands(command)) {
                Cli::try_parse_from(&words).unwrap_or_else(|error| panic!("{words:?}: {error}"));
                count += 1;
            }
            assert_eq!(count, expected);
        }
    }

    #[test]
    fn http_example_has_a_json_body() {
        let commands = commands(&examples(&ALL));
        let (_, curl) = commands.iter().find(|(_, command)| command.starts_with("curl")).unwrap();
        assert!(curl.contains("127.0.0.1:6571"), "{curl}");
        let body = curl.split('\'').nth(1).unwrap();
        let body: serde_json::Value = serde_json::from_str(body).unwrap();
        assert_eq!(body["shared"]["customer_id"], 17_850);
    }

    #[test]
    fn commands_name_ports_that_are_not_the_default() {
        let text = format_commands(&examples(&ONE));
        assert!(text.contains("target/release/atoll --gateway 127.0.0.1:7000 status"), "{text}");
        let text = format_commands(&examples(&ALL));
        assert!(text.contains("target/release/atoll --gateway 127.0.0.1:6580 lag"), "{text}");
    }
}
