//! Prints what a load has written, as text or as JSON.

use super::Load;
use crate::commands::context::CommandContext;
use client::{load::state::RowCounts, value_text::format_micros};
use proto::plural::counted;
use serde::Serialize;
use wire::v1::CompleteReplacementResponse;

/// How many reasons for rejected rows the summary shows.
const REASONS_SHOWN: usize = 5;

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct LoadJson<'a> {
    accepted: u64,
    superseded: u64,
    superseded_values: u64,
    superseded_by: Option<String>,
    expired: u64,
    erased: u64,
    rejected: u64,
    resumed_after: u64,
    done: u64,
    seconds: f64,
    rows_per_second: f64,
    rejects: Option<&'a str>,
    reject_reasons: Vec<RejectReasonJson<'a>>,
    absent_features: &'a [String],
    interrupted: bool,
    replaced: bool,
}

#[derive(Serialize)]
struct RejectReasonJson<'a> {
    rows: u64,
    reason: &'a str,
    field: &'a str,
    example: &'a str,
}

pub(super) fn print_summary(
    context: &CommandContext,
    load: &Load,
    replaced: Option<&CompleteReplacementResponse>,
) -> anyhow::Result<()> {
    let summary = &load.summary;
    let rejects = &load.rejects.join(", ");
    let expired = &load.expired;
    let counts = summary.counts;
    let seconds = summary.elapsed.as_secs_f64();
    let rows = summary.completed_rows - summary.resumed_rows;
    let rate = rows as f64 / seconds.max(0.001);
    let reject_counts = summary.reject_counts.sorted();
    let reject_reasons = reject_counts
        .iter()
        .map(|count| RejectReasonJson {
            rows: count.rows,
            reason: &count.reason,
            field: &count.field,
            example: &count.example,
        })
        .collect();
    let text = || {
        let mut text = format!(
            "accepted {}, superseded {}, rejected {} in {seconds:.1} s ({rate:.0} rows/s)",
            counts.accepted, counts.superseded, counts.rejected
        );
        text.push_str(&crate::output::write_output::describe_erased_rows(counts.erased));
        if let Some(note) = describe_lost_values(counts) {
            text.push_str(&format!("\n{note}"));
        }
        if summary.resumed_rows > 0 {
            text.push_str(&format!(
                "\n{} had been loaded by an earlier run",
                counted(summary.resumed_rows, "row")
            ));
        }
        if let Some(expired) = expired {
            text.push_str(&format!("\n{expired}"));
        }
        if counts.rejected > 0 {
            text.push_str(&format!("\nrejected rows, each with its reason: {rejects}"));
        }
        for count in reject_counts.iter().take(REASONS_SHOWN) {
            let field = match count.field.as_str() {
                "" => String::new(),
                field => format!("{field}: "),
            };
            text.push_str(&format!(
                "\n  {}: {field}{} [{}]",
                counted(count.rows, "row"),
                count.example,
                count.reason
            ));
        }
        if !summary.absent_features.is_empty() {
            text.push_str(&format!(
                "\nfeatures without a column in the file, which keep their values: {}",
                summary.absent_features.join(", ")
            ));
        }
        if let Some(replaced) = replaced {
            let count = |rows: Option<u64>| {
                rows.map_or("an unknown number of rows".to_owned(), |count| counted(count, "row"))
            };
            text.push_str(&format!(
                "\nthe view now has {} instead of {}; you can revert this for one day with \
                 `atoll view undo`",
                count(replaced.rows),
                count(replaced.previous_rows)
            ));
        }
        text
    };
    context.output.print_result(text, || LoadJson {
        accepted: counts.accepted,
        superseded: counts.superseded,
        superseded_values: counts.superseded_values,
        superseded_by: counts.superseded_by_us.map(format_micros),
        expired: counts.expired,
        erased: counts.erased,
        rejected: counts.rejected,
        resumed_after: summary.resumed_rows,
        done: summary.completed_rows,
        seconds,
        rows_per_second: rate,
        rejects: (counts.rejected > 0).then_some(rejects.as_str()),
        reject_reasons,
        absent_features: &summary.absent_features,
        interrupted: summary.interrupted,
        replaced: replaced.is_some(),
    })?;
    Ok(())
}

/// Says how many values had no effect, and what to do about it.
fn describe_lost_values(counts: RowCounts) -> Option<String> {
    let lost = counts.superseded_values;
    let effect = if counts.superseded + counts.expired + counts.erased == counts.accepted {
        "the load changed nothing: "
    } else {
        ""
    };
    let time = counts.superseded_by_us.map_or_else(
        || "a later event time".to_owned(),
        |micros| format!("an event time after {}", format_micros(micros)),
    );
    (lost > 0).then(|| {
        format!(
            "{effect}{} of the file lost to newer values or deletions in the view; to overwrite \
             the newer data, give the rows {time}",
            counted(lost, "value")
        )
    })
}
