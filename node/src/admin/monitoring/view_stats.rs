//! Counts the rows of a view in this region, and describes its features from a sample. Neither reads all rows.

mod filters;
mod histogram;

use crate::{
    admin::{REPORT_TIMEOUT, members::Members},
    endpoints::catalog_feed::CatalogFeed,
    node::Node,
};
use async_trait::async_trait;
use datapath::{
    error::ApiError,
    lookup::{LookupCounts, replicas::node_fetch::LocalReplicas as _},
};
use futures::future::{join_all, try_join_all};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
    scan::to_json_columns,
};
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use proto::{
    codec::bytes_field,
    id::{NodeId, RowSetId, ShardId, ViewId},
    plural::counted,
    reason::ErrorReason,
    record::RecordView,
    time::EventTime,
};
use registry::{
    catalog::CatalogView,
    state::{Feature, View},
};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use shards::scans::FeatureScan;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wire::v1;

const SAMPLE_ROWS: usize = 1_000;
/// Views with very large rows get a smaller sample.
const SAMPLE_BYTES: usize = 4 << 20;
/// A view with many rows and shards is sampled in some of them: hashes have spread its rows already. Most of
/// the rows there may be past their ttl.
const MIN_SAMPLED_SHARDS: usize = 32;
const MIN_ROWS_IN_SAMPLED_SHARDS: u64 = 10 * SAMPLE_ROWS as u64;
/// A node may have to read its part of the sample from disk.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks what the callee has of a generation, in each shard that it can read and count.
#[derive(Serialize, Deserialize)]
pub struct CountRows(RowSetId);

#[derive(Serialize, Deserialize)]
pub struct ShardCount {
    pub(crate) rows: u64,
    bytes: u64,
    pub(super) newest_event_micros: Option<u64>,
}

impl Call for CountRows {
    const NUMBER: u8 = 54;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = Vec<(ShardId, ShardCount)>;
    type Encoding = Postcard;
}

/// Asks for some records of some shards, concatenated.
#[derive(Serialize, Deserialize)]
pub struct SampleRows {
    view: RowSetId,
    shards: Vec<ShardSample>,
    /// Expired rows would take the place of others.
    since_micros: u64,
}

#[derive(Serialize, Deserialize)]
struct ShardSample {
    shard: ShardId,
    max_rows: usize,
    max_bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub struct SampledRecords(#[serde(with = "bytes_field")] Vec<u8>);

impl Call for SampleRows {
    const NUMBER: u8 = 55;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    type Response = SampledRecords;
    type Encoding = Postcard;
}

/// Asks how a view was used on the callee, by the id of its definition.
#[derive(Serialize, Deserialize)]
pub struct CountActivity(ViewId);

#[derive(Default, Serialize, Deserialize)]
pub struct ViewActivity {
    last_write_millis: Option<u64>,
    writes_last_hour: BTreeMap<ShardId, u64>,
    lookups_last_hour: u64,
}

impl Call for CountActivity {
    const NUMBER: u8 = 56;
    const CLASS: TrafficClass = TrafficClass::Metadata;
    type Response = ViewActivity;
    type Encoding = Postcard;
}

/// Counts and samples the rows of views on all nodes of the region.
pub struct ViewStatsHandler {
    pub node: Arc<Node>,
    pub members: Members,
    pub catalog_feed: Arc<CatalogFeed>,
    pub lookup_counts: Arc<LookupCounts>,
}

#[async_trait]
impl Handler<CountActivity> for ViewStatsHandler {
    async fn call(
        &self,
        _: NodeId,
        request: CountActivity,
    ) -> Result<ViewActivity, PeerHandlerError> {
        Ok(self.count_local_activity(request.0))
    }
}

#[async_trait]
impl Handler<CountRows> for ViewStatsHandler {
    async fn call(
        &self,
        _: NodeId,
        request: CountRows,
    ) -> Result<Vec<(ShardId, ShardCount)>, PeerHandlerError> {
        Ok(self.count_local_rows(request.0))
    }
}

#[async_trait]
impl Handler<SampleRows> for ViewStatsHandler {
    async fn call(
        &self,
        _: NodeId,
        request: SampleRows,
    ) -> Result<SampledRecords, PeerHandlerError> {
        self.sample_local_rows(request)
            .await
            .map(SampledRecords)
            .map_err(|error| PeerHandlerError(error.to_string()))
    }
}

impl AdminCallHandler<v1::ViewStatsRequest> for ViewStatsHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::ViewStatsRequest,
    ) -> Result<v1::ViewStatsResponse, ApiError> {
        context.caller.require_in_project(Permission::Read, &request.project)?;
        self.view_stats(&request).await
    }
}

impl ViewStatsHandler {
    pub(super) async fn view_stats(
        &self,
        request: &v1::ViewStatsRequest,
    ) -> Result<v1::ViewStatsResponse, ApiError> {
        if request.sample_rows as usize > SAMPLE_ROWS {
            let message =
                format!("a sample has at most {SAMPLE_ROWS} rows; get more with `atoll export`");
            return Err(ApiError::for_field(ErrorReason::InvalidRequest, "sample_rows", message));
        }
        let catalog = self.catalog_feed.current();
        let project = catalog.project(&request.project)?;
        let view = project.view(&request.view)?;
        view.definition.check_has_features()?;
        if !view.regions.contains(&self.node.region.id()) {
            let message = format!(
                "this region does not hold view {}; call one that does",
                view.definition.label()
            );
            return Err(ApiError::new(ErrorReason::NotHeldHere, message));
        }

        let first_feature = request.feature_offset as usize;
        let described = match request.feature_limit as usize {
            0 => first_feature..view.features.count(),
            limit => first_feature..view.features.count().min(first_feature + limit),
        };
        if described.is_empty() {
            let message =
                format!("the view has only {}", counted(view.features.count(), "feature"));
            return Err(ApiError::for_field(
                ErrorReason::InvalidRequest,
                "feature_offset",
                message,
            ));
        }
        let (shards, activity) = tokio::join!(
            self.count_shards(view.row_set, REPORT_TIMEOUT),
            self.count_activity(view.definition.id)
        );
        let shards = shards?;
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        let records =
            self.sample_rows(view.row_set, oldest_served_micros(view, now), &shards).await?;
        let warnings = self.warn_of_unmatched_filters(view, &records, &catalog, now).await?;
        let mut columns =
            to_json_columns(&records, &catalog, project, view, described.clone(), &*catalog, now)?;
        columns.iter_mut().for_each(|column| column.truncate(SAMPLE_ROWS));
        let keys = view.entity.keys.iter().map(|key| &key.name);
        let names: Vec<_> = keys
            .chain(view.definition.features[described.clone()].iter().map(|feature| &feature.name))
            .collect();
        let to_object = |row: usize| {
            let fields = names
                .iter()
                .zip(&columns)
                .map(|(name, column)| format!("\"{name}\":{}", column[row]));
            format!("{{{}}}", fields.into_iter().collect::<Vec<_>>().join(","))
        };

        let counts = || shards.values().map(|(_, count)| count);
        let newest = counts().filter_map(|count| count.newest_event_micros).max();
        let is_fresh = |limit: u64| {
            newest.is_some_and(|newest| now.micros().saturating_sub(newest) / 1_000 <= limit)
        };
        let features =
            view.definition.features[described].iter().zip(&columns[view.entity.keys.len()..]);
        Ok(v1::ViewStatsResponse {
            view: view.definition.label(),
            warnings,
            rows: counts().map(|count| count.rows).sum(),
            bytes: counts().map(|count| count.bytes).sum(),
            newest_event_time_us: newest.map(u64::cast_signed),
            is_fresh: view
                .definition
                .settings
                .freshness
                .span()
                .map(|limit| is_fresh(limit.millis())),
            last_write_us: activity
                .last_write_millis
                .or_else(|| find_last_write_millis(&records))
                .map(|millis| millis.cast_signed() * 1_000),
            writes_last_hour: activity.writes_last_hour.values().sum(),
            lookups_last_hour: activity.lookups_last_hour,
            sampled_rows: columns[0].len() as u32,
            features: features
                .map(|(feature, values)| describe_if_available(view, feature, values))
                .collect(),
            sample: (0..columns[0].len())
                .take(request.sample_rows as usize)
                .map(to_object)
                .collect(),
        })
    }

    /// Returns the concatenated records of some rows that are within their TTL.
    pub(crate) async fn sample_view(
        &self,
        view: &CatalogView,
        now: EventTime,
    ) -> Result<Vec<u8>, ApiError> {
        let shards = self.count_shards(view.row_set, REPORT_TIMEOUT).await?;
        self.sample_rows(view.row_set, oldest_served_micros(view, now), &shards).await
    }

    /// The count of each shard, and the node that gave it: the primary, if that answered.
    pub(crate) async fn count_shards(
        &self,
        view: RowSetId,
        timeout: Duration,
    ) -> Result<BTreeMap<ShardId, (NodeId, ShardCount)>, ApiError> {
        let ask = async |node| {
            if node == self.node.region.node_id() {
                return (node, self.count_local_rows(view));
            }
            (node, self.node.mesh.call(node, &CountRows(view), timeout).await.unwrap_or_default())
        };
        let responses = join_all(self.members.live_nodes_with_store().into_iter().map(ask)).await;
        let placement = self.node.regional.latest();
        let mut shards = BTreeMap::new();
        for (node, counts) in responses {
            for (shard, count) in counts {
                let is_primary =
                    placement.shards.get(&shard).is_some_and(|config| config.primary.node == node);
                if is_primary || !shards.contains_key(&shard) {
                    shards.insert(shard, (node, count));
                }
            }
        }
        match placement.shards.keys().find(|shard| !shards.contains_key(shard)) {
            Some(shard) => {
                let message = format!(
                    "no replica of shard {shard} can count the rows of the view; see `atoll status`"
                );
                Err(ApiError::new(ErrorReason::NoPrimary, message))
            }
            None => Ok(shards),
        }
    }

    /// Of each shard, the replica counts that has run longest, and so has seen most.
    async fn count_activity(&self, view: ViewId) -> ViewActivity {
        let reports = self
            .members
            .ask_live_nodes(&CountActivity(view), || self.count_local_activity(view))
            .await;
        let mut total = ViewActivity::default();
        for activity in reports.into_values() {
            total.last_write_millis = total.last_write_millis.max(activity.last_write_millis);
            total.lookups_last_hour += activity.lookups_last_hour;
            for (shard, writes) in activity.writes_last_hour {
                let most = total.writes_last_hour.entry(shard).or_default();
                *most = writes.max(*most);
            }
        }
        total
    }

    fn count_local_activity(&self, view: ViewId) -> ViewActivity {
        let catalog = self.node.global.catalog();
        let now_millis = self.node.clock().now().wall_millis();
        let mut activity = ViewActivity {
            lookups_last_hour: self.lookup_counts.last_hour(view, now_millis),
            ..ViewActivity::default()
        };
        let current = catalog.registry().current_generation(view);
        let current_overlay = catalog.view(current).and_then(|served| served.overlay());
        for stored in catalog.views().filter(|stored| stored.definition.id == view) {
            let generation = stored.row_set;
            let is_served = generation == current || Some(generation) == current_overlay;
            // All generations of a stream's view receive the same events.
            if !is_served && stored.feed().is_some() {
                continue;
            }
            for (shard, _) in self.node.reader.replica_statuses().iter() {
                let Some((last, writes)) =
                    self.node.store.recent_writes(shard, generation, now_millis)
                else {
                    continue;
                };
                *activity.writes_last_hour.entry(shard).or_default() += writes;
                activity.last_write_millis =
                    activity.last_write_millis.max(is_served.then(|| last.millis()));
            }
        }
        activity
    }

    fn count_local_rows(&self, view: RowSetId) -> Vec<(ShardId, ShardCount)> {
        let statuses = self.node.reader.replica_statuses();
        let catalog = self.node.global.catalog();
        let overlay = catalog.view(view).and_then(|view| view.overlay());
        let count = |(shard, _)| (shard, self.count_local_shard(shard, view, overlay));
        statuses.iter().filter(|(_, status)| status.is_readable).map(count).collect()
    }

    pub(super) fn count_local_shard(
        &self,
        shard: ShardId,
        view: RowSetId,
        overlay: Option<RowSetId>,
    ) -> ShardCount {
        let contents = self.node.store.row_set_contents(shard, view);
        let rows = contents.usage.rows - contents.tombstones;
        let mut bytes = contents.usage.bytes;
        let mut newest = contents.newest_event_time;
        if let Some(overlays) =
            overlay.map(|overlay| self.node.store.row_set_contents(shard, overlay))
        {
            bytes += overlays.usage.bytes;
            newest = newest.max(overlays.newest_event_time);
        }
        ShardCount { rows, bytes, newest_event_micros: newest.map(EventTime::micros) }
    }

    /// Takes from each shard in proportion to its rows, so that the sample has all rows of a small view.
    async fn sample_rows(
        &self,
        view: RowSetId,
        since_micros: u64,
        shards: &BTreeMap<ShardId, (NodeId, ShardCount)>,
    ) -> Result<Vec<u8>, ApiError> {
        let mut sampled = Vec::new();
        let mut total = 0;
        for (shard, (node, count)) in shards.iter().filter(|(_, (_, count))| count.rows > 0) {
            if sampled.len() >= MIN_SAMPLED_SHARDS && total >= MIN_ROWS_IN_SAMPLED_SHARDS {
                break;
            }
            sampled.push((*node, *shard, count.rows));
            total += count.rows;
        }
        let mut by_node = BTreeMap::<NodeId, Vec<ShardSample>>::new();
        // Rounding the running sum gives exactly the sample's size, however many shards there are.
        let mut rows_so_far = 0;
        let mut taken = 0;
        for (node, shard, rows) in sampled {
            rows_so_far += rows;
            let max_rows = (SAMPLE_ROWS as u64 * rows_so_far / total) as usize - taken;
            taken += max_rows;
            if max_rows > 0 {
                let max_bytes = SAMPLE_BYTES / SAMPLE_ROWS * max_rows;
                by_node.entry(node).or_default().push(ShardSample { shard, max_rows, max_bytes });
            }
        }
        let requests = by_node.into_iter().map(|(node, shards)| async move {
            let request = SampleRows { view, shards, since_micros };
            if node == self.node.region.node_id() {
                return self.sample_local_rows(request).await;
            }
            Ok(self.node.mesh.call(node, &request, SAMPLE_TIMEOUT).await?.0)
        });
        let failed = |error| {
            ApiError::new(
                ErrorReason::NotReady,
                format!("a shard could not be sampled: {error:#}; try again"),
            )
        };
        Ok(try_join_all(requests).await.map_err(failed)?.concat())
    }

    async fn sample_local_rows(&self, request: SampleRows) -> anyhow::Result<Vec<u8>> {
        let store = Arc::clone(&self.node.store);
        let catalog = self.node.global.catalog();
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        let read = move || {
            let since = EventTime::saturating(request.since_micros);
            let mut records = Vec::new();
            let mut allowed_bytes = 0;
            for ShardSample { shard, max_rows, max_bytes } in request.shards {
                // A scan returns at least one record, so large rows use up the share of the next shards.
                allowed_bytes += max_bytes;
                if let Some(max_bytes @ 1..) = allowed_bytes.checked_sub(records.len()) {
                    let scan = store.sample_row_set(shard, request.view, max_rows, since)?;
                    let mut scan =
                        FeatureScan::new(scan, &store, shard, request.view, &catalog, now);
                    records.extend_from_slice(&scan.next_records(max_bytes)?.unwrap_or_default());
                }
            }
            Ok(records)
        };
        self.node.components.blocking.run(read).await
    }
}

impl ViewStatsHandler {
    /// The warning of a plan in which a view gets the shorter TTL of `after`.
    pub(crate) async fn describe_shorter_ttl(&self, view: &CatalogView, after: &View) -> String {
        let hidden = self.count_hidden_rows(view, after).await.unwrap_or_else(|error| {
            format!("rows that cannot be counted here ({})", error.message)
        });
        format!(
            "a ttl of {} would hide {hidden} in view {}; they stay stored for {} (purge_after), and a \
             longer ttl brings them back until then",
            after.settings.ttl,
            after.label(),
            after.settings.purge_after
        )
    }

    /// Estimates from a sample how many rows are served now, and would have no value left with the TTL of `after`.
    async fn count_hidden_rows(
        &self,
        view: &CatalogView,
        after: &View,
    ) -> Result<String, ApiError> {
        if !view.regions.contains(&self.node.region.id()) {
            return Err(ApiError::new(ErrorReason::NotHeldHere, "this region does not hold them"));
        }
        let shards = self.count_shards(view.row_set, REPORT_TIMEOUT).await?;
        let total: u64 = shards.values().map(|(_, count)| count.rows).sum();
        let records = self.sample_rows(view.row_set, 0, &shards).await?;
        let now = EventTime::saturating(self.node.clock().now().wall_micros);
        let cutoff =
            |view: &View| view.settings.ttl.span().map_or_default(|ttl| now.minus(ttl.duration()));
        let hidden_times = cutoff(&view.definition)..cutoff(after);
        let times: Vec<_> = RecordView::parse_all(&records)
            .flatten()
            .map(|record| record.version().event_time)
            .collect();
        let sampled = times.len() as u64;
        let hidden = times.iter().filter(|time| hidden_times.contains(time)).count() as u64;
        Ok(if sampled >= total {
            format!("{hidden} of {total} rows")
        } else {
            format!(
                "about {} of {total} rows ({hidden} in a sample of {sampled})",
                hidden * total / sampled.max(1)
            )
        })
    }
}

fn oldest_served_micros(view: &CatalogView, now: EventTime) -> u64 {
    view.definition.settings.ttl.span().map_or(0, |ttl| now.minus(ttl.duration()).micros())
}

fn find_last_write_millis(mut records: &[u8]) -> Option<u64> {
    let next = || {
        let record = RecordView::parse(records).ok()?;
        records = &records[record.bytes().len()..];
        Some(record.version().write_time.millis())
    };
    std::iter::from_fn(next).max()
}

/// A feature that is not built, or is withheld because of an erasure, has no statistics.
fn describe_if_available(
    view: &CatalogView,
    feature: &Feature,
    values: &[Json],
) -> v1::FeatureStats {
    let is_available =
        view.features.find(feature.name.as_str()).is_none_or(|id| view.is_available(id));
    describe(feature, if is_available { values } else { &[] })
}

fn describe(feature: &Feature, values: &[Json]) -> v1::FeatureStats {
    let mut numbers: Vec<_> = values.iter().filter_map(Json::as_f64).collect();
    numbers.sort_by(f64::total_cmp);
    let quantile =
        |quarter: usize| numbers.get(numbers.len().checked_sub(1)? * quarter / 4).copied();
    let nulls = values.iter().filter(|value| value.is_null()).count();
    v1::FeatureStats {
        name: feature.name.to_string(),
        r#type: feature.ty().to_string(),
        null_share: (!values.is_empty()).then(|| nulls as f64 / values.len() as f64),
        quantiles: (0..=4).filter_map(quantile).collect(),
        histogram: histogram::count_values(feature.ty(), values),
    }
}
