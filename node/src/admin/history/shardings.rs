//! Tells training sets in which shard a key's totals are. The history records late replication by shard,
//! but an event does not say which shard has counted it.

use proto::shard::Sharding;
use registry::{Catalog, catalog::CatalogView};
use wire::v1;

/// Describes the aggregate views of a project, by their names in a training plan.
pub(super) fn describe_shardings(
    project: &str,
    catalog: &Catalog,
) -> impl Iterator<Item = (String, v1::ViewSharding)> {
    let project = catalog.find_project(project).map(|project| project.id);
    let views = catalog.current_views().filter(move |view| {
        Some(view.definition.project) == project && view.definition.aggregation.is_some()
    });
    views.filter_map(|view| {
        let sharding = &catalog.cluster_settings()?.sharding;
        Some((view.definition.label(), describe_sharding(view, sharding, catalog)))
    })
}

fn describe_sharding(
    view: &CatalogView,
    sharding: &Sharding,
    catalog: &Catalog,
) -> v1::ViewSharding {
    let distribution = view.entity.distribution;
    let earlier = catalog.registry().earlier_history.as_ref();
    let since_millis = earlier.map_or(0, |earlier| earlier.same_shards_since_millis());
    v1::ViewSharding {
        seed: sharding.seed,
        project_id: view.definition.project.0,
        shard_by: view.entity.shard_by.iter().copied().map(u32::from).collect(),
        first_shard: sharding.shard_of_hash(0, distribution).0.into(),
        shard_count: sharding.shards_of(distribution).count() as u32,
        since_us: since_millis.cast_signed() * 1_000,
    }
}
