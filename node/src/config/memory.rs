//! Divides `node.memory` among the index, the caches and the buffers. Pure.
//!
//! `docs/reference/limits.md` has the same shares as a table.

use super::{node::NodeConfig, units::ByteSize};
use anyhow::bail;
use datapath::admission::{MAX_PENDING_REQUEST_BYTES, MAX_PENDING_RESPONSE_BYTES, MAX_SCANS};
use store::StoreConfig;

const MIB: u64 = 1 << 20;
/// With less memory, a request of the largest size would not fit.
const MIN_BYTES: u64 = 512 * MIB;
/// The memory for the program, Raft, connections and uncommitted entries. An eighth of the node's
/// memory is added, for copies of requests and for freed memory that the allocator keeps.
const BASE_BYTES: u64 = 128 * MIB;
/// A node may run one scan for each this many bytes of its memory.
const MEMORY_PER_SCAN: u64 = 128 * MIB;
/// What a scan uses for its pages.
const SCAN_BYTES: u64 = 6 * MIB;
/// The largest default of the row cache. The system's page cache holds further rows.
const MAX_ROW_CACHE_BYTES: u64 = 1_024 * MIB;
/// The largest default of the cache for rows of other regions.
const MAX_REMOTE_READ_CACHE_BYTES: u64 = 64 * MIB;

/// Larger batches of the history would hardly make better files.
const MAX_HISTORY_BATCH_BYTES: u64 = 64 * MIB;

/// The memory of each part of a node, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryBudget {
    /// `node.memory`, or its default.
    pub total: u64,
    pub index: u64,
    pub row_cache: u64,
    pub remote_read_cache: u64,
    /// The newest log entries.
    pub log_tail: u64,
    /// Large requests.
    pub requests: u64,
    /// Responses that are being built or are unread.
    pub responses: u64,
    /// The number of scans that may run at once.
    pub scans: u64,
    /// Everything that has no limit of its own.
    reserve: u64,
}

impl MemoryBudget {
    /// Divides the memory of a node whose process may use `available_bytes`. Sizes that the settings
    /// name are kept, even if they do not fit.
    pub fn new(settings: &NodeConfig, available_bytes: u64) -> Self {
        let configured = |size: Option<ByteSize>| size.map(|size| size.0);
        let total = configured(settings.node.memory).unwrap_or(available_bytes);
        let divided = total.max(MIN_BYTES);
        let largest_tail = StoreConfig::default().tail_bytes;
        let buffers = Self {
            total,
            index: 0,
            row_cache: 0,
            remote_read_cache: configured(settings.remote_read_cache.memory)
                .unwrap_or((divided / 64).min(MAX_REMOTE_READ_CACHE_BYTES)),
            // Small segments are configured on machines with little memory.
            log_tail: (divided / 32).min(largest_tail).min(settings.store.segment_bytes.0),
            requests: (divided / 8).min(MAX_PENDING_REQUEST_BYTES as u64),
            responses: (divided / 4).min(MAX_PENDING_RESPONSE_BYTES as u64),
            scans: (divided / MEMORY_PER_SCAN).min(MAX_SCANS as u64),
            reserve: BASE_BYTES + divided / 8,
        };
        let rest = divided.saturating_sub(buffers.sum());
        let index = configured(settings.store.index_memory);
        let beside_index = rest.saturating_sub(index.unwrap_or(0));
        let row_cache = configured(settings.store.row_cache)
            .unwrap_or((rest / 4).min(MAX_ROW_CACHE_BYTES).min(beside_index));
        // Large caches must not leave the node without an index.
        let index = index.unwrap_or(rest.saturating_sub(row_cache).max(divided / 16));
        Self { index, row_cache, ..buffers }
    }

    /// Fails if the node may use more than its memory. The error says what to change.
    pub fn check(&self) -> anyhow::Result<()> {
        let total = self.total / MIB;
        let sum = self.sum().div_ceil(MIB);
        if self.total < MIN_BYTES {
            bail!(
                "node.memory is {total} MiB, and a node needs {} MiB; give it more memory",
                MIN_BYTES / MIB
            );
        }
        if self.sum() > self.total {
            bail!(
                "node.memory is {total} MiB, but with store.index_memory, store.row_cache and remote_read_cache.memory the node may use {sum} MiB; remove or lower these settings, or give the node more memory"
            );
        }
        Ok(())
    }

    /// The part of the row cache that keeps the finished rows of keys with windows.
    pub const fn key_cache(&self) -> u64 {
        self.row_cache / 16
    }

    /// The bytes of the log in one batch of the history. They are part of the reserve.
    pub fn history_batch_bytes(&self) -> usize {
        (self.total.max(MIN_BYTES) / 64).min(MAX_HISTORY_BATCH_BYTES) as usize
    }

    /// The bytes for the erased keys that streams blank. They are part of the reserve.
    pub fn erasure_cache_bytes(&self) -> u64 {
        self.total.max(MIN_BYTES) / 16
    }

    /// The bytes for the receipts by which shards recognize repeated requests. They are part of the reserve.
    pub fn receipt_bytes(&self) -> usize {
        (self.total.max(MIN_BYTES) / 16) as usize
    }

    /// Returns the settings with the sizes that they leave open, so that these can be shown.
    pub fn fill_in(&self, settings: &NodeConfig) -> NodeConfig {
        let mut settings = settings.clone();
        settings.node.memory = Some(ByteSize(self.total));
        settings.store.index_memory = Some(ByteSize(self.index));
        settings.store.row_cache = Some(ByteSize(self.row_cache));
        settings.remote_read_cache.memory = Some(ByteSize(self.remote_read_cache));
        settings
    }

    fn sum(&self) -> u64 {
        let parts = [
            self.index,
            self.row_cache,
            self.remote_read_cache,
            self.log_tail,
            self.requests,
            self.responses,
            self.scans * SCAN_BYTES,
            self.reserve,
        ];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::single;
    use std::path::Path;

    fn settings() -> NodeConfig {
        single::config(Path::new("data"), 6570).0
    }

    #[test]
    fn shares_are_those_of_the_reference() {
        let shares = |total_mib| {
            let budget = MemoryBudget::new(&settings(), total_mib * MIB);
            budget.check().unwrap();
            assert_eq!(budget.sum(), total_mib * MIB);
            let sizes = [
                budget.requests,
                budget.responses,
                budget.log_tail,
                budget.remote_read_cache,
                budget.row_cache,
                budget.index,
            ];
            (budget.scans, sizes.map(|bytes| bytes / MIB))
        };
        assert_eq!(shares(512), (4, [64, 128, 16, 8, 20, 60]));
        assert_eq!(shares(1_024), (8, [128, 256, 32, 16, 72, 216]));
        assert_eq!(shares(16_384), (32, [256, 512, 64, 64, 1_024, 12_096]));
    }

    #[test]
    fn configured_sizes_are_kept_and_the_others_take_the_rest() {
        let budget = |index_mib: Option<u64>, cache_mib: Option<u64>| {
            let mut settings = settings();
            settings.node.memory = Some(ByteSize(1_024 * MIB));
            settings.store.index_memory = index_mib.map(|mib| ByteSize(mib * MIB));
            settings.store.row_cache = cache_mib.map(|mib| ByteSize(mib * MIB));
            let budget = MemoryBudget::new(&settings, u64::MAX);
            (budget.index / MIB, budget.row_cache / MIB, budget.check().is_ok())
        };
        assert_eq!(budget(None, Some(0)), (288, 0, true));
        assert_eq!(budget(Some(8), None), (8, 72, true));
        assert_eq!(budget(Some(280), None), (280, 8, true));
        assert_eq!(budget(Some(4_096), None), (4_096, 0, false));
        assert_eq!(budget(None, Some(1_024)), (64, 1_024, false));
    }

    #[test]
    fn too_little_memory_is_reported_and_divided_like_the_minimum() {
        let budget = MemoryBudget::new(&settings(), 256 * MIB);
        assert!(budget.check().unwrap_err().to_string().contains("needs 512 MiB"));
        assert_eq!(budget.index, 60 * MIB);
    }
}
