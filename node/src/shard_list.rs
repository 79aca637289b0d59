//! Formats a list of shards for messages to operators.

use proto::id::ShardId;

/// The maximum number of shards that a message names; it only counts the others.
const MAX_NAMED_SHARDS: usize = 12;

/// Lists shards for a message, such as "shards 1, 2 and 8 more".
pub fn format_shards(shards: &[ShardId]) -> String {
    let numbers: Vec<String> =
        shards.iter().take(MAX_NAMED_SHARDS).map(ToString::to_string).collect();
    let omitted = shards.len().saturating_sub(MAX_NAMED_SHARDS);
    match (shards.len(), omitted) {
        (1, _) => format!("shard {}", numbers[0]),
        (_, 0) => format!("shards {}", numbers.join(", ")),
        (_, omitted) => format!("shards {} and {omitted} more", numbers.join(", ")),
    }
}
