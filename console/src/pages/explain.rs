//! Explains a row: the value and the version of each feature on the replicas of each region.

use super::lookup::{LookupInput, to_public_column};
use crate::{
    format::{Now, Text as _, Time as _, format_value},
    page::{Page, PageResult, Pager, to_url},
    request::{PageRequest, Parameters},
};
use askama::Template;
use datapath::error::ApiError;
use proto::{reason::ErrorReason, types::FeatureType};
use registry::definition::{EntityDefinition, ViewDefinition};
use std::sync::Arc;
use wire::v1;

#[derive(Template)]
#[template(path = "explain.html")]
struct ExplainPage<'a> {
    project: &'a str,
    response: &'a v1::ExplainResponse,
    /// Such as `customer_id=17850`.
    keys: Vec<String>,
    lookup_url: String,
    groups: &'a [ReplicaGroup<'a>],
    rows: Vec<FeatureRow<'a>>,
    do_replicas_differ: bool,
    combines_regions: bool,
    has_events: bool,
    pager: Pager,
    now: Now,
}

/// The replicas that have the same row, in whichever region.
struct ReplicaGroup<'a> {
    replica: &'a v1::ExplainedReplica,
    regions: Vec<&'a str>,
    nodes: Vec<&'a str>,
}

struct FeatureRow<'a> {
    name: &'a str,
    /// For each group. A feature that combines regions has a cell for each of them.
    cells: Vec<Vec<&'a v1::ExplainedCell>>,
    is_different: bool,
    tiles: Option<TilePlot>,
}

/// The tiles of a count or a sum, as bars above and below a line.
struct TilePlot {
    start_us: i64,
    bars: Vec<TileBar>,
}

struct TileBar {
    /// In the units of `templates/explain.html`.
    path: String,
    title: String,
}

impl TilePlot {
    fn new(tiles: &v1::ExplainedTiles) -> Self {
        let finite = || tiles.values.iter().copied().filter(|value| value.is_finite());
        let top = finite().fold(0.0, f64::max);
        let bottom = finite().fold(0.0, f64::min);
        let scale = 28.0 / (top - bottom);
        let step = 170.0 / tiles.values.len() as f64;
        let values = (0..).zip(&tiles.values).filter(|(_, value)| value.is_normal());
        let bars = values.map(|(index, value): (u32, _)| {
            let start = tiles.start_us + i64::from(index) * tiles.hop_us.cast_signed();
            let x = f64::from(index) * step;
            let zero = top * scale;
            TileBar {
                path: format!(
                    "M{x:.2} {zero:.1}v{:.1}h{:.2}V{zero:.1}",
                    -value * scale,
                    step * 0.8
                ),
                title: format!("{value} from {}", start.in_utc()),
            }
        });
        Self { start_us: tiles.start_us, bars: bars.collect() }
    }
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    let project = request.get("project");
    let (object, view): (_, ViewDefinition) =
        request.get_object(project, "view", request.get("view")).await?;
    let keys = match &view.entity {
        Some(name) => {
            request.get_object::<EntityDefinition>(project, "entity", name.as_str()).await?.1.keys
        }
        None => Vec::new(),
    };
    let keys: Vec<_> = keys
        .iter()
        .map(|key| LookupInput {
            name: key.name.to_string(),
            ty: FeatureType::Scalar(key.ty),
            is_key: true,
            first_category: None,
        })
        .collect();
    let to_column = |key: &LookupInput| match key.text(&request) {
        "" => Err(ApiError::new(
            ErrorReason::MissingKey,
            format!(
                "the URL has no parameter key.{}; look up the row first, and then choose Explain",
                key.name
            ),
        )),
        _ => key.to_column(&request).map(|column| to_public_column(&column)),
    };
    let explain = v1::ExplainRequest {
        project: project.into(),
        view: object.name,
        keys: keys.iter().map(to_column).collect::<Result<_, _>>()?,
        region: String::new(),
    };
    let response = request.client.call(explain).await?;
    let groups = group_replicas(&response.replicas);
    let pager = match view
        .features
        .iter()
        .position(|feature| feature.name.as_str() == request.get("feature"))
    {
        Some(index) => Pager::around(&request, index, view.features.len()),
        None => Pager::new(&request, view.features.len())?,
    };
    let readable: Vec<_> = groups
        .iter()
        .map(|group| group.replica)
        .filter(|replica| replica.error.is_empty())
        .collect();
    let rows = pager.select(&view.features).iter().map(|feature| {
        let name = feature.name.as_str();
        FeatureRow {
            name,
            tiles: response.tiles.iter().find(|tiles| tiles.feature == name).map(TilePlot::new),
            cells: groups.iter().map(|group| find_cells(group.replica, name)).collect(),
            is_different: readable
                .windows(2)
                .any(|pair| find_cells(pair[0], name) != find_cells(pair[1], name)),
        }
    });
    let query = Parameters::from_query(&request.uri);
    let page = ExplainPage {
        project,
        response: &response,
        keys: keys.iter().map(|key| format!("{}={}", key.name, key.text(&request))).collect(),
        lookup_url: to_url(
            "/console/lookup",
            query.iter().filter(|(name, _)| !["feature", "page"].contains(name)),
        ),
        groups: &groups,
        rows: rows.collect(),
        do_replicas_differ: readable.windows(2).any(|pair| !have_same_row(pair[0], pair[1])),
        combines_regions: view.features.iter().any(|feature| feature.combine.is_some()),
        has_events: view.events.is_some() || view.stream.is_some(),
        pager,
        now: request.now(),
    };
    Ok(Page::new(format!("Explain {}", response.view), &page))
}

fn group_replicas(replicas: &[v1::ExplainedReplica]) -> Vec<ReplicaGroup<'_>> {
    let mut groups: Vec<ReplicaGroup<'_>> = Vec::new();
    for replica in replicas {
        let is_alike = |other: &v1::ExplainedReplica| {
            other.error == replica.error && have_same_row(other, replica)
        };
        match groups.iter_mut().find(|group| is_alike(group.replica)) {
            Some(group) => {
                group.regions.push(&replica.region);
                group.nodes.push(&replica.node);
            }
            None => groups.push(ReplicaGroup {
                replica,
                regions: vec![&replica.region],
                nodes: vec![&replica.node],
            }),
        }
    }
    for group in &mut groups {
        group.regions.sort_unstable();
        group.regions.dedup();
        group.nodes.sort_unstable();
    }
    groups
}

fn have_same_row(one: &v1::ExplainedReplica, other: &v1::ExplainedReplica) -> bool {
    one.cells == other.cells && one.deletion == other.deletion
}

fn find_cells<'a>(replica: &'a v1::ExplainedReplica, feature: &str) -> Vec<&'a v1::ExplainedCell> {
    replica.cells.iter().filter(|cell| cell.feature == feature).collect()
}

fn format_cell(cell: &v1::ExplainedCell) -> String {
    format_value(&cell.value, 80)
}

fn write_time_micros(version: &v1::ExplainedVersion) -> i64 {
    version.write_time_ms.cast_signed().saturating_mul(1_000)
}
