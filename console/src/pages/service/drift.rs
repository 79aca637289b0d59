//! The part of a service's page about its models: their drift, with the histograms behind it.

use crate::{format::Number as _, request::PageRequest};
use datapath::error::ApiError;
use wire::v1;

/// The size of a histogram, as `templates/models.html` has it.
const WIDTH: f64 = 240.0;
const HEIGHT: f64 = 40.0;

pub struct DriftTable {
    pub model: v1::RegisteredModel,
    pub rows: Vec<DriftRow>,
    pub column_count: usize,
    pub drifted_count: usize,
    pub unreachable_nodes: Vec<String>,
}

pub struct DriftRow {
    pub column: v1::ColumnDrift,
    pub served: v1::PeriodSummary,
    pub baseline: v1::PeriodSummary,
    pub bars: Vec<BarPair>,
}

/// The SVG paths of one class of values in the two histograms.
pub struct BarPair {
    pub baseline: String,
    pub served: String,
    pub title: String,
}

/// Compares the model that the address names, or else the newest one. `None` if there is no model.
pub async fn compare(
    request: &PageRequest,
    models: &[v1::RegisteredModel],
) -> Option<Result<DriftTable, ApiError>> {
    let is_named = |model: &&v1::RegisteredModel| {
        model.name == request.get("model") && model.version == request.get("version")
    };
    let model = models.iter().find(is_named).or(models.first())?;
    let drift = v1::DriftRequest {
        project: request.get("project").into(),
        service: model.service.clone(),
        model: model.name.clone(),
        version: model.version.clone(),
        hours: None,
        largest_only: true,
    };
    Some(request.client.call(drift).await.map(|response| DriftTable::new(model, response)))
}

impl DriftTable {
    fn new(model: &v1::RegisteredModel, response: v1::DriftResponse) -> Self {
        Self {
            model: model.clone(),
            column_count: response.column_count as usize,
            drifted_count: response.drifted_count as usize,
            rows: response.columns.into_iter().map(DriftRow::new).collect(),
            unreachable_nodes: response.unreachable_nodes,
        }
    }
}

impl DriftRow {
    fn new(mut column: v1::ColumnDrift) -> Self {
        let shares =
            column.classes.iter().flat_map(|class| [class.baseline_share, class.served_share]);
        let largest = shares.fold(f64::MIN_POSITIVE, f64::max);
        let step = WIDTH / column.classes.len() as f64;
        let width = 0.42 * step;
        let draw = |left: f64, share: f64| {
            format!("M{left:.1} {HEIGHT}v-{:.1}h{width:.1}V{HEIGHT}", HEIGHT * share / largest)
        };
        let bars = column.classes.iter().enumerate().map(|(index, class)| BarPair {
            baseline: draw(step * index as f64, class.baseline_share),
            served: draw(step * index as f64 + width, class.served_share),
            title: format!(
                "{}: {} in training, {} served",
                class.label,
                class.baseline_share.as_percent(),
                class.served_share.as_percent()
            ),
        });
        Self {
            bars: bars.collect(),
            served: column.served.take().unwrap_or_default(),
            baseline: column.baseline.take().unwrap_or_default(),
            column,
        }
    }

    /// Says which values have changed most, for a column that has drifted.
    pub fn describe_change(&self) -> Option<&str> {
        let change = |class: &v1::DriftClass| class.served_share - class.baseline_share;
        let pairs = self.column.classes.iter().zip(&self.bars);
        let (_, bars) =
            pairs.max_by(|(one, _), (other, _)| change(one).total_cmp(&change(other)))?;
        (self.column.state == "drifted").then_some(&bars.title)
    }
}

/// Such as "12 in flight, 1 unexplained".
pub fn describe_causes(feature: &v1::SkewedFeature) -> String {
    let mut causes: Vec<_> = feature.causes.iter().collect();
    causes.sort_by_key(|(cause, count)| (std::cmp::Reverse(**count), *cause));
    let causes = causes
        .into_iter()
        .map(|(cause, count)| format!("{} {}", count.grouped(), cause.replace('_', " ")));
    causes.collect::<Vec<_>>().join(", ")
}
