//! The hits and misses of the caches that lookups read.

use datapath::lookup::cache_counts::CacheCounts;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};
use std::{fmt, sync::Arc};
use store::Store;

pub struct CacheMetrics {
    pub store: Arc<Store>,
    pub keys: Arc<CacheCounts>,
    pub remote_rows: Arc<CacheCounts>,
}

impl fmt::Debug for CacheMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CacheMetrics")
    }
}

impl Collector for CacheMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let rows = self.store.counters();
        let help = "Reads that hit or missed a cache: that of rows, of keys with their finished \
                    windows, or of rows from other regions";
        let mut family =
            encoder.encode_descriptor("atoll_cache_reads", help, None, MetricType::Counter)?;
        for (cache, hits, misses) in [
            ("rows", rows.rows_from_memory, rows.rows_from_page_cache + rows.rows_from_disk),
            ("keys", self.keys.hits(), self.keys.misses()),
            ("remote_rows", self.remote_rows.hits(), self.remote_rows.misses()),
        ] {
            for (result, count) in [("hit", hits), ("miss", misses)] {
                let labels = [("cache", cache), ("result", result)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
