//! What commands show: results on standard output, as tables for people or JSON for programs, and
//! notes, progress and questions on standard error.

pub mod lookup_output;
pub mod write_output;

use anstream::{eprint, eprintln};
use anyhow::bail;
use clap::ValueEnum;
use comfy_table::{Table, presets};
use indicatif::{ProgressBar, ProgressStyle};
use prost::Name;
use proto::plural::counted;
use serde::Serialize;
use std::io::{self, IsTerminal as _, Write as _};

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable tables
    Table,
    /// JSON in a stable format, as one document or one line per record
    Json,
}

/// How a command prints its result and its notes.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: OutputFormat,
    /// Whether notes and progress are left out.
    pub quiet: bool,
}

impl Output {
    pub fn new(format: OutputFormat, quiet: bool) -> Self {
        Self { format, quiet }
    }

    pub fn is_json(self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Prints a result as text or as one JSON document.
    pub fn print_result<T: Serialize>(
        self,
        text: impl FnOnce() -> String,
        json: impl FnOnce() -> T,
    ) -> io::Result<()> {
        if self.is_json() { print_json(&json()) } else { print(&text()) }
    }

    /// Prints the response to an administrative call as text, or as the JSON that HTTP returns for it.
    pub fn print_response<M: Name>(
        self,
        response: &M,
        text: impl FnOnce(&M) -> String,
    ) -> io::Result<()> {
        self.print_result(|| text(response), || wire::admin::to_json(response))
    }

    /// Prints records as a table, or as one line of JSON each.
    pub fn print_records(
        self,
        table: impl FnOnce() -> String,
        records: impl IntoIterator<Item = impl Serialize>,
    ) -> io::Result<()> {
        if !self.is_json() {
            return print(&table());
        }
        records.into_iter().try_for_each(|record| print_json(&record))
    }

    /// Prints a note on standard error, unless `--quiet` is set.
    pub fn print_note(self, text: &str) {
        if !self.quiet {
            eprintln!("{text}");
        }
    }
}

/// Prints a warning on standard error, even with `--quiet`.
pub fn print_warning(text: &str) {
    eprintln!("warning: {text}");
}

/// Prints one line of JSON. The detour through a value sorts the fields by name.
fn print_json(document: &impl Serialize) -> io::Result<()> {
    print(&serde_json::to_value(document)?.to_string())
}

/// Prints on standard output. A closed pipe is no failure, as in `atoll shards | head`.
fn print(text: &str) -> io::Result<()> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Formats a table without borders, so that tools can split it into columns.
pub fn format_table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for row in rows {
        table.add_row(row);
    }
    let lines = table.to_string();
    let lines: Vec<&str> = lines.lines().map(str::trim_end).collect();
    lines.join("\n")
}

/// Formats a staleness in microseconds. `format_seconds` decides how many digits it has.
pub fn format_staleness(micros: Option<u64>, format_seconds: fn(u64) -> String) -> String {
    micros.map_or_else(|| "unknown".to_owned(), format_seconds)
}

/// Formats the staleness with respect to each origin region, as `eu 0.008s, us unknown`.
pub fn format_staleness_by_origin<'a>(
    origins: impl Iterator<Item = (&'a str, Option<u64>)>,
    format_seconds: fn(u64) -> String,
) -> String {
    let texts: Vec<String> = origins
        .map(|(origin, micros)| format!("{origin} {}", format_staleness(micros, format_seconds)))
        .collect();
    texts.join(", ")
}

/// Shows how many parts are done, and how many rows they have: a bar on a terminal, otherwise a
/// line for each tenth of the work.
pub struct PartProgress {
    part_name: &'static str,
    bar: Option<ProgressBar>,
    quiet: bool,
    /// The number of tenths that were printed already.
    printed_tenths: u64,
}

impl PartProgress {
    /// Shows progress in parts with this name, a plural noun.
    pub fn new(output: Output, plural_name: &'static str) -> Self {
        let bar = || {
            let style = ProgressStyle::with_template("{bar:40} {pos} of {len} {msg}");
            ProgressBar::no_length().with_style(style.expect("the template is valid"))
        };
        Self {
            part_name: plural_name,
            bar: (!output.quiet && io::stderr().is_terminal()).then(bar),
            quiet: output.quiet,
            printed_tenths: 0,
        }
    }

    /// Shows how many parts are complete, and how many rows they have.
    pub fn show(&mut self, completed: u64, total: u64, rows: u64) {
        let noun = self.part_name;
        let tenths = completed * 10 / total.max(1);
        if let Some(bar) = &self.bar {
            bar.set_length(total);
            bar.set_position(completed);
            bar.set_message(format!("{noun}, {}", counted(rows, "row")));
        } else if !self.quiet && tenths > self.printed_tenths {
            self.printed_tenths = tenths;
            eprintln!("{completed} of {total} {noun}, {}", counted(rows, "row"));
        }
    }

    /// Removes the bar before the result is printed.
    pub fn end(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Prints the warning and asks the user to type the cluster's name. Fails if the user types
/// anything else.
pub fn confirm_cluster_name(name: &str, warning: &str) -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        bail!(
            "nothing was changed: there is no terminal to ask on; pass --cluster NAME to confirm without a prompt"
        );
    }
    eprint!("{warning} To continue, type the cluster's name: ");
    io::stderr().flush()?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    if response.trim() == name {
        Ok(name.to_owned())
    } else {
        bail!("nothing was changed: that is not the cluster's name")
    }
}

/// Prints a paragraph. On a terminal, its lines break between words and fit 80 columns.
pub fn print_paragraph(text: &str) {
    if io::IsTerminal::is_terminal(&io::stdout()) {
        anstream::println!(
            "{}",
            textwrap::fill(text, textwrap::Options::new(80).break_words(false))
        );
    } else {
        anstream::println!("{text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_header_and_aligned_columns() {
        let text = format_table(
            ["name", "kind"],
            [["customer_activity", "view"], ["shop", "project"]].map(|row| row.map(str::to_owned)),
        );
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        let column = lines[0].find("kind").unwrap();
        assert_eq!(lines[1].find("view"), Some(column));
        assert_eq!(lines[2].find("project"), Some(column));
        assert!(lines.iter().all(|line| !line.ends_with(' ')));
    }
}
