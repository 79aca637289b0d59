//! Extracts the closed timestamps of primaries from the log lines of nodes, for the checker.

use super::disks::REGION;
use crate::{history::ClosedTimestampEvent, simulation::NodeLogLine};
use proto::{
    hlc::Hlc,
    id::{Incarnation, ResidencyId, Sequence, ShardId, StreamId},
};

/// The message that a primary logs for each closed timestamp.
pub const CLOSED_TIMESTAMP_MESSAGE: &str = "a closed timestamp advanced";

/// Returns the closed timestamps in the log lines of a run.
pub fn parse_closed_timestamps(
    lines: &[NodeLogLine],
) -> impl Iterator<Item = ClosedTimestampEvent> + '_ {
    lines.iter().filter(|line| line.message == CLOSED_TIMESTAMP_MESSAGE).map(|line| {
        parse_closed_timestamp(line).expect("the log line of a closed timestamp has all its fields")
    })
}

fn parse_closed_timestamp(line: &NodeLogLine) -> Option<ClosedTimestampEvent> {
    let small_number = |name| line.number_field(name).and_then(|number| number.try_into().ok());
    let incarnation = line.number_field("incarnation")?.try_into().ok()?;
    Some(ClosedTimestampEvent {
        stream: StreamId {
            origin: REGION,
            shard: ShardId(small_number("shard")?),
            residency: ResidencyId(small_number("residency")?),
        },
        incarnation: Incarnation(incarnation),
        sequence: Sequence(line.number_field("sequence")?),
        hlc: Hlc(line.number_field("hlc")?),
        by: line.host.clone(),
    })
}
