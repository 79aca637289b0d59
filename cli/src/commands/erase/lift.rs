//! `atoll erase --lift`: lets erased keys have new data.

use crate::commands::context::CommandContext;
use client::value_text::format_micros;
use proto::plural::counted;
use serde::Serialize;
use std::time::Duration;
use wire::v1::LiftErasureRequest;

/// The result as `--output json` prints it.
#[derive(Serialize)]
struct LiftJson {
    keys: u64,
    lifted: u64,
    accepted_after: Option<String>,
}

pub(super) async fn run(
    context: &CommandContext,
    request: LiftErasureRequest,
    deadline: Duration,
) -> anyhow::Result<()> {
    let response = context.gateways.lift_erasure(request, deadline).await?;
    let result = LiftJson {
        keys: response.keys,
        lifted: response.lifted,
        accepted_after: response.accepted_after_us.map(format_micros),
    };
    context.output.print_result(|| format_lift(&result), || &result)?;
    Ok(())
}

fn format_lift(result: &LiftJson) -> String {
    let mut text = format!("lifted the block of {}", counted(result.lifted, "key"));
    if result.lifted < result.keys {
        text.push_str(&format!(
            "; {} had none. If a pair is blocked through its owner, lift the owner's block",
            counted(result.keys - result.lifted, "key")
        ));
    }
    if let Some(time) = &result.accepted_after {
        text.push_str(&format!("\nAtoll accepts data that is dated after {time}"));
    }
    text
}
