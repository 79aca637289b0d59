//! Delays the [progress of erasures](ErasureProgress) by the time for which the bucket can restore a
//! deleted file. That is longer than a leader lasts, so the progress is saved in the bucket.

use super::{erasure::ErasureProgress, to_millis};
use net::object_location::ObjectLocation;
use std::time::Duration;

/// Each region has a folder in this one, whose objects are named after the time of their progress.
pub(super) const FOLDER: &str = "erasure-progress";
const MAX_OBJECTS: u32 = 1_000;

pub(super) struct SoftDelete {
    pub folder: ObjectLocation,
    pub period: Duration,
    pub erase_within: Duration,
}

impl SoftDelete {
    /// Saves the present progress, and returns what of it can no longer be undone.
    pub async fn delay(
        &self,
        progress: ErasureProgress,
        now_millis: u64,
    ) -> anyhow::Result<ErasureProgress> {
        if self.period.is_zero() {
            return Ok(progress);
        }
        let names = self.folder.list().await?;
        let times: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let spacing = to_millis((self.erase_within / 16).max(self.period / MAX_OBJECTS));
        if times.last().is_none_or(|last| last + spacing <= now_millis) {
            self.locate(now_millis).put(serde_json::to_vec(&progress)?.into()).await?;
        }
        let count = times.partition_point(|millis| millis + to_millis(self.period) <= now_millis);
        let mut earlier = None;
        if let Some((newest, obsolete)) = times[..count].split_last() {
            let saved = self.locate(*newest).get().await?;
            earlier = saved.map(|bytes| serde_json::from_slice(&bytes)).transpose()?;
            for millis in obsolete {
                self.locate(*millis).delete().await?;
            }
        }
        Ok(progress.with_keys_of(earlier))
    }

    fn locate(&self, millis: u64) -> ObjectLocation {
        self.folder.join(&format!("{millis:020}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    #[tokio::test]
    async fn key_is_removed_only_once_the_bucket_cannot_restore_its_files() {
        let bucket = SoftDelete {
            folder: ObjectLocation::in_store(Arc::new(InMemory::new()), "memory://").join(FOLDER),
            period: Duration::from_millis(100),
            erase_within: Duration::from_millis(160),
        };
        // Each round has removed the keys up to the position with the number of its time.
        for (now, removed) in
            [(10, None), (15, None), (20, None), (109, None), (110, Some(10)), (130, Some(20))]
        {
            let delayed = bucket.delay(ErasureProgress::through(Some(now)), now).await.unwrap();
            assert_eq!(delayed, ErasureProgress::through(removed), "at {now}");
        }
        assert_eq!(bucket.folder.list().await.unwrap().len(), 3);
    }
}
