//! The page of a view: its rows, its features with their values, where they come from, and who reads them.

mod trend;

use super::{
    batch_source::find_batch_source, event_stream::list_builds, revisions::list_changes_of,
};
use crate::{
    format::{Now, Number as _, Text as _, Time as _, format_value},
    page::{Page, PageResult, Pager, object_url, to_url},
    request::PageRequest,
};
use askama::Template;
use datapath::error::ApiError;
use proto::types::{FeatureType, ScalarType};
use registry::stream::lineage::{Derivation, DerivedField};
use registry::{
    definition::{
        EntityDefinition, FeatureDefinition, KeyDefinition, ViewDefinition, ViewResidency,
    },
    source::SourceDefinition,
    stream::StreamDefinition,
};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, sync::Arc};
use trend::Trend;
use wire::v1;

/// The spans of the plots: their names in the address, and their hours.
const SPANS: [(&str, u32); 3] = [("7d", 7 * 24), ("1d", 24), ("30d", 30 * 24)];
const SAMPLE_ROWS: u32 = 6;
const SAMPLE_CHARACTERS: usize = 32;
/// The services in the lineage diagram; the others are listed below it.
const DRAWN_SERVICES: usize = 6;
/// The size of a histogram, as `templates/view.html` has it.
const HISTOGRAM_WIDTH: usize = 170;
const HISTOGRAM_HEIGHT: f64 = 28.0;

#[derive(Template)]
#[template(path = "view.html")]
struct ViewPage<'a> {
    object: &'a v1::RegistryObject,
    view: &'a ViewDefinition,
    has_ttl: bool,
    regions: String,
    keys: &'a [KeyDefinition],
    sources: Vec<SourceDefinition>,
    batch: Option<v1::BatchSource>,
    derived_fields: Vec<DerivedField>,
    /// One for an aggregate view, and otherwise none.
    builds: Result<Vec<v1::ViewBuildStatus>, ApiError>,
    drawn_services: &'a [String],
    other_services: &'a [String],
    stats: &'a Result<v1::ViewStatsResponse, ApiError>,
    features: Vec<FeatureRow<'a>>,
    span: &'static str,
    sample: Vec<SampleRow>,
    pager: Pager,
    changes: Vec<v1::HistoryEntry>,
    now: Now,
}

struct FeatureRow<'a> {
    feature: &'a FeatureDefinition,
    null_share: Option<f64>,
    histogram: Option<Histogram>,
    trend: Option<Trend>,
}

struct Histogram {
    bars: Vec<Bar>,
    /// The two ends of the ranges, or the most frequent value.
    captions: Vec<String>,
    non_finite_share: Option<f64>,
}

struct Bar {
    x: usize,
    width: usize,
    height: u32,
    title: String,
    /// Whether it has outliers or rare values, and so does not follow the scale of the others.
    is_rest: bool,
}

impl FeatureRow<'_> {
    /// The present sample has no histogram for a vector, so its hourly summary stands in.
    fn non_finite_share(&self) -> Option<f64> {
        let now = self.histogram.as_ref().and_then(|histogram| histogram.non_finite_share);
        let hourly = self.trend.as_ref().map(|trend| trend.non_finite_share);
        now.or(hourly).filter(|share| *share > 0.0)
    }
}

struct SampleRow {
    /// Looks up the row.
    url: String,
    values: Vec<String>,
}

pub async fn show(request: Arc<PageRequest>) -> PageResult {
    let project = request.get("project");
    let name = request.get("name");
    // The lists of sources and of history tables link to a stream as if it were a view.
    if let Ok((stream, _)) = request.get_object::<StreamDefinition>(project, "stream", name).await {
        return Ok(Page::Redirect(object_url(project, "stream", &stream.name)));
    }
    let (object, view): (_, ViewDefinition) = request.get_object(project, "view", name).await?;
    let stream: Option<StreamDefinition> = match &view.stream {
        Some(name) => Some(request.get_object(project, "stream", name.as_str()).await?.1),
        None => None,
    };
    let (regions, builds) = match &stream {
        Some(stream) => (stream.regions.clone(), list_builds(&request, &object).await),
        None if view.events.is_some() => {
            (view.regions.clone(), list_builds(&request, &object).await)
        }
        None => (view.regions.clone(), Ok(Vec::new())),
    };
    let keys = match &view.entity {
        Some(name) => {
            request.get_object::<EntityDefinition>(project, "entity", name.as_str()).await?.1.keys
        }
        None => Vec::new(),
    };
    let mut sources = Vec::new();
    for name in view
        .source
        .iter()
        .map(|mapping| &mapping.source)
        .chain(view.events.iter().flat_map(|events| &events.sources))
    {
        sources.push(request.get_object(project, "source", name.as_str()).await?.1);
    }
    let pager = match view
        .features
        .iter()
        .position(|feature| feature.name.as_str() == request.get("feature"))
    {
        Some(index) => Pager::around(&request, index, view.features.len()),
        None => Pager::new(&request, view.features.len())?,
    };
    let stats = v1::ViewStatsRequest {
        project: project.into(),
        view: object.name.clone(),
        sample_rows: SAMPLE_ROWS,
        feature_offset: pager.rows.start as u32,
        feature_limit: pager.rows.len() as u32,
    };
    let (span, hours) =
        SPANS.into_iter().find(|(name, _)| *name == request.get("span")).unwrap_or(SPANS[0]);
    let over_time = v1::FeatureStatisticsRequest {
        project: project.into(),
        view: object.name.clone(),
        hours,
        offset: pager.rows.start as u32,
        ..Default::default()
    };
    let (stats, over_time) =
        tokio::join!(request.client.call(stats), request.client.call(over_time));
    // Both calls need the same, so the page already says why this one has failed.
    let over_time = over_time.unwrap_or_default().columns;
    let features = pager.select(&view.features);
    let describe = |(index, feature): (usize, _)| {
        let stats = stats.as_ref().ok().and_then(|stats| stats.features.get(index));
        FeatureRow {
            feature,
            null_share: stats.and_then(|stats| stats.null_share),
            histogram: stats.and_then(|stats| Histogram::new(feature, stats)),
            trend: over_time.get(index).and_then(|column| Trend::new(column, request.now())),
        }
    };
    let unavailable: Vec<_> =
        builds.iter().flatten().flat_map(|build| build.unavailable_features.clone()).collect();
    let sample = stats
        .iter()
        .flat_map(|stats| &stats.sample)
        .filter_map(|row| SampleRow::new(row, &object, &keys, features, &unavailable));
    let (drawn_services, other_services) =
        object.read_by.split_at(object.read_by.len().min(DRAWN_SERVICES));
    let page = ViewPage {
        object: &object,
        view: &view,
        has_ttl: view.ttl.is_some_and(|ttl| ttl.span().is_some()),
        regions: describe_regions(regions.as_ref()),
        builds,
        keys: &keys,
        sources,
        batch: find_batch_source(&request, &object).await?,
        derived_fields: stream.map_or_default(|stream| {
            stream.trace_fields(&view, keys.iter().map(|key| key.name.as_str()), &view.features)
        }),
        drawn_services,
        other_services,
        features: features.iter().enumerate().map(describe).collect(),
        span,
        sample: sample.collect(),
        stats: &stats,
        changes: list_changes_of(&request, &object).await?,
        pager,
        now: request.now(),
    };
    Ok(Page::new(&object.name, &page))
}

pub(super) fn describe_regions(regions: Option<&ViewResidency>) -> String {
    match regions {
        Some(ViewResidency::Only(names)) => {
            names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
        }
        Some(ViewResidency::All) | None => "all".into(),
    }
}

impl Histogram {
    fn new(feature: &FeatureDefinition, stats: &v1::FeatureStats) -> Option<Self> {
        let bins = &stats.histogram;
        let first = bins.first()?;
        let ranges = &bins[..bins.partition_point(|bin| bin.from.is_some())];
        let format_bound = choose_format(feature.ty?, ranges);
        let describe = |bin: &v1::HistogramBin| match (bin.from, bin.to, &bin.value) {
            (Some(from), Some(to), _) if from == to => format_bound(from),
            (Some(from), Some(to), _) => format!("{} to {}", format_bound(from), format_bound(to)),
            (_, _, Some(value)) => format!("\"{}\"", value.shortened(40)),
            _ => "other values".into(),
        };
        let most = bins.iter().map(|bin| bin.rows).max()?.max(1);
        let total = bins.iter().map(|bin| bin.rows).sum::<u32>();
        let width = |bin: &v1::HistogramBin| bin.to() - bin.from();
        let is_rest = |bin: &v1::HistogramBin| match ranges.get(ranges.len() / 2) {
            Some(middle) => bin.from.is_none() || width(bin) > 1.5 * width(middle),
            None => bin.value.is_none(),
        };
        let step = HISTOGRAM_WIDTH as f64 / bins.len() as f64;
        let bars =
            bins.iter().enumerate().filter(|(_, bin)| bin.rows > 0).map(|(index, bin)| Bar {
                x: (step * index as f64) as usize,
                width: step as usize - 1,
                // Most counts are zero. On a linear scale, their other values would be invisible.
                height: ((f64::from(bin.rows) / f64::from(most)).sqrt() * HISTOGRAM_HEIGHT).ceil()
                    as u32,
                title: format!("{}: {}", describe(bin), bin.rows.counted("row")),
                is_rest: is_rest(bin),
            });
        let share = |rows: u32| f64::from(rows) / f64::from(total);
        let captions = match ranges.last() {
            None => vec![format!(
                "\"{}\" is {}",
                first.value().shortened(14),
                share(first.rows).as_percent()
            )],
            Some(last) => vec![
                if is_rest(first) {
                    format!("< {}", format_bound(first.to()))
                } else {
                    format_bound(first.from())
                },
                if is_rest(last) {
                    format!("≥ {}", format_bound(last.from()))
                } else {
                    format_bound(last.to())
                },
            ],
        };
        let non_finite = bins[ranges.len()..].iter().map(|bin| bin.rows).sum();
        let non_finite_share = (!ranges.is_empty() && non_finite > 0).then(|| share(non_finite));
        Some(Self { bars: bars.collect(), captions, non_finite_share })
    }
}

/// The shortest format in which the bounds of the ranges differ.
fn choose_format(ty: FeatureType, ranges: &[v1::HistogramBin]) -> impl Fn(f64) -> String {
    let format = move |bound: f64, precision: usize| match (ty, precision) {
        (FeatureType::Scalar(ScalarType::Timestamp), _) => {
            let characters = [10, 16, 19].get(precision).unwrap_or(&26);
            ((bound * 1e6) as i64).in_utc().chars().take(*characters).collect()
        }
        (FeatureType::List(_), _) => bound.counted("item"),
        (_, 0) => bound.grouped(),
        _ => format!("{bound:.precision$}"),
    };
    let are_distinct = |precision: &usize| {
        ranges.iter().all(|bin| {
            bin.from == bin.to || format(bin.from(), *precision) != format(bin.to(), *precision)
        })
    };
    let precision = (0..12).find(are_distinct).unwrap_or(0);
    move |bound| format(bound, precision)
}

impl SampleRow {
    fn new(
        json: &str,
        view: &v1::RegistryObject,
        keys: &[KeyDefinition],
        features: &[FeatureDefinition],
        unavailable: &[String],
    ) -> Option<Self> {
        let row: BTreeMap<&str, &RawValue> = serde_json::from_str(json).ok()?;
        let names =
            keys.iter().map(|key| &key.name).chain(features.iter().map(|feature| &feature.name));
        let values = names.map(|name| {
            if unavailable.iter().any(|feature| feature == name.as_str()) {
                return Some("UNAVAILABLE".to_owned());
            }
            Some(format_value(row.get(name.as_str())?.get(), SAMPLE_CHARACTERS))
        });
        let to_parameter = |key: &KeyDefinition| {
            let json = row.get(key.name.as_str())?.get();
            Some((
                format!("key.{}", key.name),
                serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
            ))
        };
        let parameters: Vec<(String, String)> =
            keys.iter().map(to_parameter).collect::<Option<_>>()?;
        let parameters = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let url = to_url(
            "/console/lookup",
            [("project", &*view.project), ("view", &view.name)].into_iter().chain(parameters),
        );
        Some(Self { url, values: values.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_of_narrow_ranges_differ() {
        let format = |ty, from: f64, to: f64| {
            let range = [v1::HistogramBin { from: Some(from), to: Some(to), ..Default::default() }];
            choose_format(FeatureType::Scalar(ty), &range)(to)
        };
        assert_eq!(format(ScalarType::Float64, 0.0, 1234.56), "1,235");
        assert_eq!(format(ScalarType::Float64, 52.5, 52.5013), "52.501");
        assert_eq!(format(ScalarType::Timestamp, 0.0, 86_400.0), "1970-01-02");
        assert_eq!(format(ScalarType::Timestamp, 0.0, 600.0), "1970-01-01 00:10");
    }

    #[test]
    fn sample_tells_an_unavailable_feature_from_a_null() {
        let features: Vec<FeatureDefinition> =
            serde_json::from_str(r#"[{"name": "old"}, {"name": "new"}]"#).unwrap();
        let json = r#"{"old": null, "new": null}"#;
        let view = v1::RegistryObject::default();
        let row = SampleRow::new(json, &view, &[], &features, &["new".to_owned()]).unwrap();
        assert_eq!(row.values, ["null", "UNAVAILABLE"]);
    }
}
