//! Finds the filters of an aggregate view that match no event, such as `buy` where events say `BUY`.

use super::ViewStatsHandler;
use aggregate::AggregateFunction;
use bytes::Bytes;
use datapath::error::ApiError;
use gateway::scan::visit_values;
use proto::{
    codec::DecodeError,
    event_stream::{Chunk, ChunkOrigin, LogHead, StreamRowKey, StreamRowKind, read_cell},
    id::FeatureId,
    record::RecordView,
    time::EventTime,
    types::FeatureType,
    value::list_items,
};
use registry::{
    Catalog,
    aggregation::{Computation, WindowComputation},
    catalog::CatalogView,
    plan::shorten_list,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The features of a view that have the same `where`.
#[derive(Default)]
struct FilteredFeatures<'a> {
    names: Vec<&'a str>,
    longest_window: Duration,
    has_values: bool,
}

impl ViewStatsHandler {
    /// Returns a warning for each filter whose features are empty in all of the sampled `records`,
    /// although the view's stream has got events within their longest window.
    pub(crate) async fn warn_of_unmatched_filters(
        &self,
        view: &Arc<CatalogView>,
        records: &[u8],
        catalog: &Catalog,
        now: EventTime,
    ) -> Result<Vec<String>, ApiError> {
        let stream = view.definition.stream_id().and_then(|id| catalog.current_view(id));
        // The served totals may lack a corrected filter, or a load.
        let is_building = view
            .generations
            .as_ref()
            .is_some_and(|generations| generations.running_build().is_some());
        let Some(stream) = stream.filter(|_| !is_building) else { return Ok(Vec::new()) };
        let empty_filters = find_empty_filters(view, records, catalog, now)?;
        if empty_filters.is_empty() {
            return Ok(Vec::new());
        }
        let stream_records = self.sample_view(stream, now).await?;
        let last_event = estimate_last_event(stream, &stream_records.into())
            .map_err(|error| ApiError::internal(format!("a stream cannot be read: {error}")))?;
        let unmatched = empty_filters
            .iter()
            .filter(|(_, features)| last_event > now.minus(features.longest_window));
        let warnings = unmatched.map(|(filter, features)| {
            format!(
                "no sampled key has a recent event in which {filter}, so nothing is counted in {}; \
                 unless such events are rare, compare that `where` with the values in your events",
                shorten_list(&features.names.join(", "))
            )
        });
        Ok(warnings.collect())
    }
}

/// Returns the filters, in words, whose features are all empty in the records.
fn find_empty_filters<'a>(
    view: &'a Arc<CatalogView>,
    records: &[u8],
    catalog: &Catalog,
    now: EventTime,
) -> Result<BTreeMap<String, FilteredFeatures<'a>>, ApiError> {
    let mut filtered = BTreeMap::new();
    for (id, feature) in (0..).map(FeatureId).zip(&view.definition.features) {
        if let Some(Computation::Window(computation)) = &feature.computation
            && !computation.filters.is_empty()
            && view.is_available(id)
        {
            filtered.insert(id, (computation, false));
        }
    }
    if !filtered.is_empty() {
        visit_values(records, catalog, view, now, |id, value| {
            if let Some(((computation, has_values), value)) = filtered.get_mut(&id).zip(value) {
                *has_values |= !is_empty(value, view.features.type_of(id), computation);
            }
        })?;
    }
    let mut filters = BTreeMap::<_, FilteredFeatures<'_>>::new();
    for (id, (computation, has_values)) in filtered {
        let conditions = computation.filters.iter();
        let texts: Vec<_> =
            conditions.map(|(field, condition)| condition.describe(field.as_str())).collect();
        let features = filters.entry(texts.join(" and ")).or_default();
        features.names.push(view.features[id].name.as_str());
        features.longest_window = features.longest_window.max(computation.window.duration());
        features.has_values |= has_values;
    }
    filters.retain(|_, features| !features.has_values);
    Ok(filters)
}

/// Whether a window without events has this value.
fn is_empty(value: &[u8], ty: FeatureType, computation: &WindowComputation) -> bool {
    use AggregateFunction::{Count, CountDistinct, Sum};
    if let FeatureType::List(element) = ty {
        return list_items(element, value).is_ok_and(|items| items.is_empty());
    }
    [Count, CountDistinct, Sum].contains(&computation.function)
        && value.iter().all(|byte| *byte == 0)
}

/// About the time of a stream's newest event, from its loads and from a sample of its stored rows.
fn estimate_last_event(stream: &CatalogView, records: &Bytes) -> Result<EventTime, DecodeError> {
    let loads = || stream.definition.stream.iter().flat_map(|state| &state.loads);
    let filled = loads().filter(|load| load.undone_at.is_none() && load.request.event_count > 0);
    let mut last_event = filled.map(|load| load.request.period.end).max().unwrap_or_default();
    let mut appended_count = 0;
    let mut last_append = EventTime::default();
    for record in RecordView::parse_all(records) {
        let record = record?;
        let Some(schema) = stream.schema(record.schema_version()) else { continue };
        let Some(cell) = read_cell(&record, schema)? else { continue };
        let kind = StreamRowKey::decode(record.key())?.kind;
        if let StreamRowKind::Head(_) = kind {
            appended_count += LogHead::decode(cell)?.event_count;
            last_append = last_append.max(record.version().write_time.event_time());
        } else if let StreamRowKind::Chunk { .. } = kind {
            // A busy stream has so many chunks that the sample can miss its heads.
            let chunk = Chunk::decode(&records.slice_ref(cell))?;
            if !matches!(chunk.origin, ChunkOrigin::Load(_)) {
                last_event = chunk.events.iter().map(|event| event.time).fold(last_event, Ord::max);
            }
        }
    }
    // Loads and builds write the heads too, which says nothing about the present.
    let loaded_count: u64 = loads().map(|load| load.request.event_count).sum();
    Ok(if appended_count > loaded_count { last_event.max(last_append) } else { last_event })
}
