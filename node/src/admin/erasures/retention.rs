//! Tells for a receipt how long the bytes of erased rows can remain in each region.

use super::ErasureHandler;
use datapath::lookup::replicas::RemoteRowCache;
use gateway::cluster::ErasureRetention;
use proto::id::{RegionId, ResidencyId};
use registry::{definition::RemoteReads, region::Region, state::ALL_REGIONS};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl ErasureHandler {
    pub(crate) fn list_retentions(
        &self,
        residencies: &BTreeSet<ResidencyId>,
    ) -> Vec<ErasureRetention> {
        let catalog = self.node.global.catalog();
        let registry = catalog.registry();
        let resident_regions: BTreeSet<RegionId> = residencies
            .iter()
            .flat_map(|residency| registry.residency_regions(*residency))
            .collect();
        let is_cacheable = catalog.views().any(|view| {
            residencies.contains(&view.definition.residency)
                && view.definition.settings.remote_reads == RemoteReads::Cache
        });
        let caching_regions = registry
            .residency_regions(ALL_REGIONS)
            .into_iter()
            .filter(|region| is_cacheable && !resident_regions.contains(region));
        let resident = resident_regions.iter().map(|region| (*region, None));
        let caching = caching_regions.map(|region| (region, Some(RemoteRowCache::MAX_STALENESS)));
        let retention = |(region, cached): (RegionId, Option<Duration>)| {
            let region: &Arc<Region> = registry.regions.get(&region)?;
            let kafka = region.settings.kafka.as_ref();
            let topics = kafka.map(|kafka| Duration::from_millis(kafka.retention_millis));
            let erase_within = self.node.store.settings().erase_within;
            let has_history =
                region.settings.objects.is_some() || self.node.components.history_store.is_some();
            Some(ErasureRetention {
                region: region.settings.name.to_string(),
                disk_retention: erase_within,
                history_retention: (has_history && cached.is_none()).then_some(erase_within),
                topic_retention: topics.filter(|_| cached.is_none()),
                cache_retention: cached,
            })
        };
        resident.chain(caching).filter_map(retention).collect()
    }
}
