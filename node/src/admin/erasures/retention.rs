//! Tells how long erased data can remain in each region, and checks the copies that expire by age:
//! those in topics, snapshots and caches.

use super::ErasureHandler;
use anyhow::Context as _;
use datapath::lookup::replicas::RemoteRowCache;
use gateway::cluster::ErasureRetention;
use kafka::retention::TopicRetention;
use proto::id::{RegionId, ResidencyId, RowSetId};
use registry::{Catalog, definition::RemoteReads, region::Region, state::ALL_REGIONS};
use shards::scans::stored_snapshot;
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
            let topics = self.find_topic_life(region);
            let configured = self.node.settings.history.soft_delete.map(|period| period.0);
            let soft_delete = region.soft_delete(configured, self.node.clock().now().wall_millis());
            let erase_within = self.node.store.settings().erase_within;
            let has_history =
                region.settings.objects.is_some() || self.node.components.history_store.is_some();
            Some(ErasureRetention {
                region: region.settings.name.to_string(),
                disk_retention: erase_within,
                history_retention: (has_history && cached.is_none())
                    .then_some(erase_within + soft_delete),
                topic_retention: topics.filter(|_| cached.is_none()),
                cache_retention: cached,
            })
        };
        resident.chain(caching).filter_map(retention).collect()
    }

    /// How long a record can stay in a region's topics for replication and for dead letters.
    pub(super) fn find_topic_life(&self, region: &Region) -> Option<Duration> {
        let catalog = self.node.global.catalog();
        let mut sources = catalog.registry().sources.values();
        let has_sources = sources.any(|source| source.region == region.id);
        find_link_life(region).max(has_sources.then(|| self.dead_letter_life()))
    }

    fn dead_letter_life(&self) -> Duration {
        self.source_operator.connector.dead_letter_retention.longest_life()
    }

    /// Like [`Self::find_topic_life`], for those topics of this region that can contain the keys of a
    /// list. Fails if one of them keeps dead letters for longer. A region link checks its own topic.
    pub(super) async fn check_topics(
        &self,
        list: RowSetId,
        catalog: &Catalog,
    ) -> anyhow::Result<Option<Duration>> {
        let registry = catalog.registry();
        let project =
            catalog.view(list).context("the entity is not known there yet")?.entity.project;
        let region = self.node.region.id();
        let mut life = registry.regions.get(&region).and_then(|region| find_link_life(region));
        for source in registry.sources.values() {
            let feeds_project = registry
                .views
                .values()
                .any(|view| view.project == project && view.mapping(source).is_some());
            if source.region != region || !feeds_project {
                continue;
            }
            let exists = self.source_operator.limit_dead_letter_retention(catalog, source).await;
            if exists
                .with_context(|| format!("check the dead letters of source {}", source.name))?
            {
                life = life.max(Some(self.dead_letter_life()));
            }
        }
        Ok(life)
    }

    /// When the oldest snapshot in this region's object store began, in microseconds since 1970.
    pub(super) async fn find_oldest_snapshot(
        &self,
        catalog: &Catalog,
    ) -> anyhow::Result<Option<u64>> {
        let region = catalog.registry().regions.get(&self.node.region.id());
        let Some(settings) = region.map(|region| &region.settings) else { return Ok(None) };
        let (Some(store), Some(_)) = (&settings.objects, &settings.kafka) else { return Ok(None) };
        let folder =
            stored_snapshot::region_folder(store, self.node.cluster, settings.name.as_str())?;
        Ok(stored_snapshot::find_oldest_snapshot(&folder).await?)
    }

    /// How long this region can serve the keys of a list from its cache of other regions' rows.
    pub(super) fn find_cache_life(&self, list: RowSetId, catalog: &Catalog) -> Option<Duration> {
        let is_cached = catalog.views().any(|view| {
            let own = view.erasure_list.as_ref();
            own.is_some_and(|own| own.row_set() == list || own.owner == Some(list))
                && view.definition.settings.remote_reads == RemoteReads::Cache
                && !view.regions.contains(&self.node.region.id())
        });
        is_cached.then_some(RemoteRowCache::MAX_STALENESS)
    }
}

fn find_link_life(region: &Region) -> Option<Duration> {
    let kafka = region.settings.kafka.as_ref()?;
    Some(TopicRetention::from_millis(kafka.retention_millis).longest_life())
}
