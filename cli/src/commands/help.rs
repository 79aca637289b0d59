//! The help texts: the commands in groups, an example for each, and the order of the options.

#[cfg(test)]
mod reference;

use super::dispatch::Cli;
use clap::{Arg, ArgAction, Command, CommandFactory as _, FromArgMatches as _};
use std::{ffi::OsString, fmt::Write as _};

/// Commands for one purpose.
struct CommandGroup {
    title: &'static str,
    /// The names of the commands, each with its examples.
    commands: &'static [(&'static str, &'static [&'static str])],
}

const GROUPS: [CommandGroup; 4] = [
    CommandGroup {
        title: "Use",
        commands: &[
            ("demo", &["atoll demo", "atoll demo --regions 3 --cut eu:20s"]),
            ("serve", &["atoll serve --single"]),
            ("login", &["atoll login --gateway https://atoll.example.com:443"]),
            ("logout", &["atoll logout"]),
            (
                "get",
                &[
                    "atoll get --project shop --service feed_v1 --shared customer_id=17850 --rows item=7,8",
                    "atoll get --project shop --features customer_activity:* --rows customer_id=17850",
                ],
            ),
            (
                "write",
                &[
                    "atoll write --project shop --view customer_activity --file rows.jsonl",
                    "atoll write --project shop --stream orders --file events.jsonl",
                ],
            ),
            (
                "load",
                &[
                    "atoll load --project shop --view customer_activity --file activity.parquet",
                    "atoll load --project shop --stream orders --file november.parquet --event-time ts",
                ],
            ),
            (
                "ingest",
                &[
                    "atoll ingest status",
                    "atoll ingest pause clicks",
                    "atoll ingest resume clicks",
                    "atoll ingest replay clicks --from 2026-11-20T10:00:00Z",
                    "atoll ingest peek clicks",
                ],
            ),
            (
                "view",
                &[
                    "atoll view stats item_sales --project shop",
                    "atoll view sample item_sales --project shop --rows 3",
                    "atoll view builds orders --project shop --wait",
                    "atoll view undo item_sales --project shop",
                    "atoll view restore item_sales --project shop --as-of 2026-12-01T02:00:00Z",
                    "atoll view cancel item_sales --project shop",
                    "atoll view purge item_sales --project shop",
                ],
            ),
            ("history", &["atoll history status", "atoll history flush"]),
            ("export", &["atoll export --project shop --view customer_activity --to activity"]),
            ("delete", &["atoll delete --project shop --view customer_activity customer_id=17850"]),
            (
                "erase",
                &[
                    "atoll erase --project shop --entity customer customer_id=17850",
                    "atoll erase --project shop --entity customer --keys-file customers.csv --status",
                    "atoll erase --project shop --entity customer customer_id=17850 --lift",
                ],
            ),
        ],
    },
    CommandGroup {
        title: "Define",
        commands: &[
            ("plan", &["atoll plan definitions.yaml"]),
            ("apply", &["atoll apply definitions.yaml"]),
            (
                "proposal",
                &[
                    "atoll proposal create definitions.yaml --reason churn-model",
                    "atoll proposal list",
                    "atoll proposal show 57",
                    "atoll proposal approve 57",
                    "atoll proposal reject 57 --comment duplicate",
                ],
            ),
            (
                "registry",
                &[
                    "atoll registry list --project shop",
                    "atoll registry search orders",
                    "atoll registry show customer_activity",
                    "atoll registry history",
                    "atoll registry rollback 41",
                    "atoll registry export > definitions.yaml",
                    "atoll registry manage shop --files git.example.com/ml/features",
                ],
            ),
            ("import", &["atoll import feast feature_store.yaml > definitions.yaml"]),
        ],
    },
    CommandGroup {
        title: "Operate",
        commands: &[
            ("init", &["atoll init --config cluster.toml --at 10.0.0.1:6572"]),
            (
                "node",
                &["atoll node list", "atoll node drain eu-2 --wait", "atoll node remove eu-2"],
            ),
            (
                "region",
                &[
                    "atoll region list",
                    "atoll region add ap",
                    "atoll region set-object-store us s3://features/us",
                    "atoll region drain us",
                    "atoll region evacuate us",
                    "atoll region rejoin us",
                    "atoll region decommission us",
                ],
            ),
            (
                "token",
                &[
                    "atoll token create --role reader --project shop --name ranking",
                    "atoll token create --role join --reusable-in eu",
                    "atoll token list",
                    "atoll token revoke 0123456789abcdef",
                ],
            ),
            ("authority", &["atoll authority show", "atoll authority rotate"]),
            ("upgrade", &["atoll upgrade status", "atoll upgrade finalize"]),
            ("quota", &["atoll quota set shop --lookups-per-second 1000", "atoll quota list"]),
            (
                "backup",
                &[
                    "atoll backup --to s3://backups/monday",
                    "atoll backup verify s3://backups/monday",
                ],
            ),
            ("restore", &["atoll restore --from s3://backups/monday"]),
            ("recover", &["atoll recover --region eu", "atoll recover --group global"]),
            ("size", &["atoll size --rows 500M --row-bytes 400 --lookups-per-second 2000"]),
        ],
    },
    CommandGroup {
        title: "Inspect",
        commands: &[
            ("status", &["atoll status"]),
            ("health", &["atoll health --config node.toml"]),
            ("shards", &["atoll shards"]),
            ("lag", &["atoll lag"]),
            ("verify", &["atoll verify"]),
            (
                "explain",
                &["atoll explain --project shop --view customer_activity customer_id=17850"],
            ),
            ("audit-log", &["atoll audit-log --limit 20"]),
            ("inspect", &["atoll inspect segment atoll-data/store/*"]),
            ("debug", &["atoll debug bundle --to atoll-debug.tar.gz"]),
        ],
    },
];

/// Parses the command line. Without arguments, it prints the help.
pub fn parse_command_line() -> Cli {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    if arguments.len() < 2 {
        arguments.push("--help".into());
    }
    let matches = command().get_matches_from(arguments);
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// The command line with its help texts.
pub fn command() -> Command {
    // After the options of the command itself.
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .help("Print help")
        .action(ArgAction::Help)
        .global(true)
        .display_order(999);
    let command = Cli::command().mut_args(ignore_empty_variable).disable_help_flag(true).arg(help);
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} atoll [OPTIONS] COMMAND\n\n{}{{all-args}}{{after-help}}",
        list_commands(&command)
    );
    let examples = GROUPS.iter().flat_map(|group| group.commands);
    let command = examples.fold(command, |command, (name, examples)| {
        command.mut_subcommand(name, |subcommand| {
            let prefix = format!("atoll {name}");
            add_examples(subcommand, &prefix, examples).hide(true)
        })
    });
    let after_help = "Run `atoll COMMAND --help` to see a command's options and examples.";
    command.help_template(template).after_help(after_help)
}

/// An environment variable that is set but empty counts as unset.
fn ignore_empty_variable(argument: Arg) -> Arg {
    let variable = argument.get_env().and_then(std::env::var_os);
    match variable {
        Some(value) if value.is_empty() => argument.env(None::<&str>),
        Some(_) | None => argument,
    }
}

/// Formats the commands in their groups. The parser itself can only list them in one.
fn list_commands(command: &Command) -> String {
    let heading = command.get_styles().get_header();
    let name_style = command.get_styles().get_literal();
    let mut text = String::new();
    for group in &GROUPS {
        let _ = writeln!(text, "{heading}{}:{heading:#}", group.title);
        for (name, _) in group.commands {
            let about = command
                .find_subcommand(name)
                .and_then(Command::get_about)
                .map_or_default(ToString::to_string);
            let _ = writeln!(text, "  {name_style}{name:<10}{name_style:#} {about}");
        }
        text.push('\n');
    }
    text
}

/// Adds to a command, and to each command below it, the examples that begin with its name.
fn add_examples(command: Command, prefix: &str, examples: &[&str]) -> Command {
    let heading = command.get_styles().get_header();
    let mut text = format!("{heading}Examples:{heading:#}");
    for example in examples.iter().filter(|example| example.starts_with(prefix)) {
        let _ = write!(text, "\n  {example}");
    }
    let names: Vec<String> =
        command.get_subcommands().map(|subcommand| subcommand.get_name().to_owned()).collect();
    let command = names.into_iter().fold(command, |command, name| {
        let prefix = format!("{prefix} {name}");
        command.mut_subcommand(name, |subcommand| add_examples(subcommand, &prefix, examples))
    });
    command.after_help(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_help(line: &str) -> String {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        words.push("--help");
        let error = command().try_get_matches_from(words).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{line}");
        error.to_string()
    }

    /// The command with its subcommands, each with its words.
    fn list_all(command: &Command, words: &str) -> Vec<String> {
        let mut all = vec![words.to_owned()];
        for subcommand in command.get_subcommands() {
            let words = format!("{words} {}", subcommand.get_name());
            all.extend(list_all(subcommand, &words));
        }
        all
    }

    #[test]
    fn every_command_is_listed_and_has_a_valid_example() {
        let overview = render_help("atoll");
        for words in &list_all(&Cli::command(), "atoll")[1..] {
            let name = words.split(' ').nth(1).unwrap();
            assert!(overview.contains(&format!("\n  {name:<10} ")), "{overview}");
            let help = render_help(words);
            let (_, examples) = help.split_once("Examples:\n").expect(words);
            assert!(examples.trim().starts_with(words), "{words}: {help}");
            for example in examples.lines().map(str::trim).filter(|line| !line.is_empty()) {
                let arguments = example.split(" > ").next().unwrap().split(' ');
                let parsed = command().try_get_matches_from(arguments);
                assert!(parsed.is_ok(), "{example}: {}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn connection_options_stand_at_the_end() {
        for line in ["atoll", "atoll load", "atoll token create"] {
            let help = render_help(line);
            let (before, connection) = help.split_once("Connection:\n").expect(line);
            assert!(before.contains("--output") && before.contains("--help"));
            for option in ["--gateway", "--token", "--ca-file", "--client-key-file"] {
                assert!(!before.contains(&format!("{option} <")), "{line}: {help}");
                assert!(connection.contains(option), "{line}: {help}");
            }
        }
    }
}
