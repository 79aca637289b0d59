//! Decides once which offsets `start: latest` means. The registry stores them, so that a restore, a
//! data loss or another region begins with the same records.

use crate::topic::{SourceTopic, SourceTopicError, TopicDescription};
use futures::future::try_join_all;
use proto::{id::SourcePartition, name::Name};
use raft::placement::source::SourceState;
use registry::Catalog;
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};
use tokio::sync::watch;

/// Waits until the sources of these projects know where they begin. Every later record then counts,
/// even if it is dated before the apply.
pub async fn wait_for_first_offsets(
    mut catalogs: watch::Receiver<Arc<Catalog>>,
    projects: &[Name],
) {
    let are_known = |catalog: &Arc<Catalog>| {
        let registry = catalog.registry();
        !registry.has_safe_defaults()
            || !registry.sources.values().any(|source| {
                source.lacks_first_offsets()
                    && projects.contains(&registry.projects[&source.project])
            })
    };
    // The catalogs end only when the node stops.
    let _ = catalogs.wait_for(are_known).await;
}

/// Finds the first offset of each partition. That is its end, unless records have arrived since the
/// source was applied. `period` lasts from then until now, in milliseconds since 1970.
pub async fn find_first_offsets(
    topic: &dyn SourceTopic,
    description: &TopicDescription,
    state: &SourceState,
    period: RangeInclusive<u64>,
) -> Result<BTreeMap<SourcePartition, u64>, SourceTopicError> {
    let mut searches = Vec::new();
    for partition in (0..description.partitions).map(SourcePartition) {
        let period = period.clone();
        // A source from before cluster format 7 has begun without first offsets.
        let checkpoint = state.checkpoints.get(&partition);
        let checkpoint = checkpoint.filter(|checkpoint| checkpoint.topic == description.identity);
        let latest = checkpoint.map_or(u64::MAX, |checkpoint| checkpoint.next_offset);
        searches.push(async move {
            let offset = find_first_offset(topic, partition, period).await?;
            Ok::<_, SourceTopicError>((partition, offset.min(latest)))
        });
    }
    Ok(try_join_all(searches).await?.into_iter().collect())
}

/// Kafka's own search also stops at an old record that is dated in the future, and at the marker of
/// a transaction, so this reads on from there.
async fn find_first_offset(
    topic: &dyn SourceTopic,
    partition: SourcePartition,
    period: RangeInclusive<u64>,
) -> Result<u64, SourceTopicError> {
    let end = topic.offsets(partition).await?.end;
    let offset = topic.offset_at(partition, *period.start()).await?;
    if offset >= end {
        return Ok(end);
    }
    let mut stream = topic.read(partition, offset).await?;
    loop {
        let records = stream.next().await?;
        let first = records.iter().find(|record| {
            record.offset >= end || record.millis().is_some_and(|millis| period.contains(&millis))
        });
        if first.is_some() || records.is_empty() {
            return Ok(first.map_or(end, |record| record.offset.min(end)));
        }
    }
}
