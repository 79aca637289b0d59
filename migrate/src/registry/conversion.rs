//! Gives an aggregate view of release 0.2.0 a stream. The view's rows become its served generation,
//! so no total is computed again.
//!
//! Release 0.3.0 did that in several steps, while writes continued. Those steps remain for its logs.

use aggregate::Precision;
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, Revision, SourceId, ViewId},
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use registry::{
    Registry, RegistryRequest,
    generation::Generations,
    state::View,
    stream::{
        Recovery,
        build::Build,
        inherited::{Conversion, Inheritance},
        load::{INHERITED_LOAD, Load, LoadRequest, Period},
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The content of [`RegistryRequest::ConvertView`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConvertView {
    pub view: ViewId,
    pub step: ConversionStep,
}

impl From<ConvertView> for RegistryRequest {
    fn from(request: ConvertView) -> Self {
        Self::ConvertView(serde_json::json!(request))
    }
}

/// A step that comes too late has no effect.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum ConversionStep {
    /// Gives the view its stream and closes its old table. No node may write to that table any more.
    ConvertAtOnce {
        follows_restore: bool,
    },
    FinishImport(FinishedImport),
    /// Release 0.3.0 announces [`Conversion::cutover_millis`].
    Prepare {
        cutover_millis: u64,
    },
    /// Release 0.3.0 takes that announcement back.
    Cancel,
    /// Release 0.3.0 gives the view its stream.
    Convert(Cutover),
    /// Closes the old table of a view that has got its stream from release 0.3.0.
    Close,
}

/// Divides the events of a view's old table from those of its stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cutover {
    pub at_millis: u64,
    /// The revision whose view and sources the proposer has examined.
    pub checked_at: Revision,
    /// The totals and the old table both contain all records up to these.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// How often each region's shards had lost data before the offsets were noted. Only a later
    /// loss needs a recovery.
    pub losses: BTreeMap<RegionId, u64>,
}

/// Says that the stream's table contains the old events of one region.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FinishedImport {
    pub origin: RegionId,
    /// The time of the first event that came from the view's load, if any did.
    pub first_loaded_event: Option<EventTime>,
    pub loaded_event_count: u64,
    /// The Kafka records after which the stream continues.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// Whether the served totals lack some of the events, because a restore has lost them.
    pub has_uncounted_events: bool,
}

/// How far an unfinished conversion has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConversionPhase<'a> {
    /// The view has no stream, and waits until the cluster has format 7.
    Unconverted,
    /// Release 0.3.0 has left the view's old table open. It also waits for format 7.
    Closing,
    /// The stream's table still lacks the old events of these regions.
    Importing { origins: &'a BTreeSet<RegionId> },
}

/// Returns `None` if a view needs no conversion, or has finished it.
pub fn conversion_phase<'a>(registry: &'a Registry, view: &View) -> Option<ConversionPhase<'a>> {
    if view.is_unconverted() {
        return Some(ConversionPhase::Unconverted);
    }
    if view.aggregation.as_ref()?.conversion.as_ref()?.closed_at_millis.is_none() {
        return Some(ConversionPhase::Closing);
    }
    let stream = registry.stored_view(view.stream_id()?)?.stream.as_ref()?;
    let origins = &stream.inherited.as_ref()?.pending_imports;
    (!origins.is_empty()).then_some(ConversionPhase::Importing { origins })
}

/// Whether a view was converted while nothing wrote to it. Nobody has then noted its Kafka offsets.
pub(crate) fn was_converted_at_once(view: &View) -> bool {
    let conversion = view.aggregation.as_ref().and_then(|view| view.conversion.as_ref());
    conversion.is_some_and(|conversion| conversion.cutover_millis == conversion.closed_at_millis)
}

/// Whether a request is a step that the registry's history leaves out.
pub(super) fn is_announcement(request: &RegistryRequest) -> bool {
    let RegistryRequest::ConvertView(json) = request else { return false };
    ConvertView::deserialize(json).is_ok_and(|request| {
        matches!(request.step, ConversionStep::Prepare { .. } | ConversionStep::Cancel)
    })
}

pub(super) fn take_step(
    registry: &mut Registry,
    ConvertView { view: id, step }: ConvertView,
    now_millis: u64,
) -> Result<Vec<String>, RequestError> {
    registry.check_not_restoring()?;
    let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
    let mut view = View::clone(registry.views.get(&id).ok_or_else(removed)?);
    let (Some(phase), Some(aggregation)) =
        (conversion_phase(registry, &view), &mut view.aggregation)
    else {
        return Ok(Vec::new());
    };
    let action = match (step, phase) {
        (ConversionStep::ConvertAtOnce { follows_restore }, ConversionPhase::Unconverted) => {
            let now = Some(now_millis);
            aggregation.conversion =
                Some(Conversion { cutover_millis: now, closed_at_millis: now });
            // Without `losses`, a region that has ever lost data recovers the stream. That also
            // covers a loss during the stop.
            let stream =
                convert(registry, &mut view, BTreeMap::new(), BTreeMap::new(), now_millis)?;
            if follows_restore {
                registry.stream_mut(stream)?.restored_at = Some(registry.next_revision());
            }
            "convert"
        }
        (ConversionStep::Prepare { cutover_millis }, ConversionPhase::Unconverted) => {
            aggregation.conversion.get_or_insert_default().cutover_millis = Some(cutover_millis);
            "prepare the conversion of"
        }
        (ConversionStep::Cancel, ConversionPhase::Unconverted)
            if aggregation.conversion.is_some() =>
        {
            aggregation.conversion = None;
            "postpone the conversion of"
        }
        (ConversionStep::Convert(cutover), ConversionPhase::Unconverted) => {
            check_cutover(registry, &view, &cutover)?;
            convert(registry, &mut view, cutover.last_offsets, cutover.losses, now_millis)?;
            "convert"
        }
        (ConversionStep::Close, ConversionPhase::Closing) => {
            aggregation.conversion.get_or_insert_default().closed_at_millis = Some(now_millis);
            // A region that was added since the cutover may have taken direct writes too.
            let origins = list_possible_origins(registry, &view);
            if let Some(stream) = view.stream_id()
                && let Some(inherited) = &mut registry.stream_mut(stream)?.inherited
            {
                inherited.pending_imports = origins;
            }
            "close the old table of"
        }
        (ConversionStep::FinishImport(import), ConversionPhase::Importing { origins })
            if origins.contains(&import.origin) =>
        {
            finish_import(registry, &view, import, now_millis)?;
            "copy a region's events from the old table of"
        }
        _ => return Ok(Vec::new()),
    };
    let description = format!("{action} {}", registry.qualified_name(&view));
    registry.views.insert(id, Arc::new(view));
    Ok(vec![description])
}

/// The regions that may have accepted events of a view, including removed regions.
fn list_possible_origins(registry: &Registry, view: &View) -> BTreeSet<RegionId> {
    let residency = registry.residencies.get(&view.residency).cloned();
    residency.unwrap_or_else(|| registry.regions.keys().copied().collect())
}

fn check_cutover(registry: &Registry, view: &View, cutover: &Cutover) -> Result<(), RequestError> {
    let conversion = view.aggregation.as_ref().and_then(|old| old.conversion.as_ref());
    let announced = conversion.and_then(|conversion| conversion.cutover_millis);
    let of_sources = view.sources().map(|source| registry.sources[&source].revisions.changed);
    let of_regions = registry.regions.values().map(|region| region.state_revision);
    let last_change = of_sources.chain(of_regions).fold(view.revisions.changed, Ord::max);
    if announced == Some(cutover.at_millis) && last_change <= cutover.checked_at {
        return Ok(());
    }
    let message = "the view, a source or a region has changed, so the conversion begins again";
    Err(RequestError::new(ErrorReason::RevisionChanged, message))
}

/// Returns the id of the new stream.
fn convert(
    registry: &mut Registry,
    view: &mut View,
    last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    losses: BTreeMap<RegionId, u64>,
    now_millis: u64,
) -> Result<ViewId, RequestError> {
    let converted_at = registry.next_revision();
    let inheritance = Inheritance {
        converted_at,
        field_count: view.events().map_or(0, |events| events.fields.len()),
        computations: view.computations(),
        last_offsets,
        pending_imports: list_possible_origins(registry, view),
        imported_by: BTreeMap::new(),
    };
    // Zero stands for an unknown time. A later one would make the old events look incomplete.
    let creation = registry.history.iter().find(|entry| entry.revision == view.revisions.created);
    let created_at_millis = creation.map_or(0, |entry| entry.at_millis);

    let stream_id = registry.add_private_stream(view);
    let stream = registry.stream_mut(stream_id)?;
    stream.inherited = Some(inheritance);
    stream.fields_added_at_millis = vec![created_at_millis; stream.events.fields.len()];
    stream.undoable_after = converted_at;
    for (region, losses) in losses.into_iter().filter(|(_, losses)| *losses > 0) {
        let archived_offsets = Some(BTreeMap::new());
        let recovery = Recovery { losses, disrupted_at: stream.disrupted_at, archived_offsets };
        stream.recoveries.insert(region, recovery);
    }

    let build = Build {
        has_old_layout: true,
        precision: Precision::Rounded,
        ..registry.new_build(view, now_millis)
    };
    let generations = Generations::with_build(view.id.first_generation(), build);
    registry.generations.insert(view.id, Arc::new(generations));
    Ok(stream_id)
}

fn finish_import(
    registry: &mut Registry,
    view: &View,
    import: FinishedImport,
    now_millis: u64,
) -> Result<(), RequestError> {
    let revision = registry.next_revision();
    let stream_id = view.stream_id().expect("the view is converted");
    let importer = registry.builder_of(&registry.views[&stream_id], import.origin);
    let stream = registry.stream_mut(stream_id)?;
    let inherited = stream.inherited.as_mut().expect("the import was pending");
    inherited.pending_imports.remove(&import.origin);
    if let Some(heir) = importer.filter(|region| *region != import.origin) {
        inherited.imported_by.insert(import.origin, heir);
    }
    for (source, offsets) in import.last_offsets {
        let known = inherited.last_offsets.entry(source).or_default();
        for (partition, last) in offsets.0 {
            if !known.covers(partition, last) {
                known.0.insert(partition, last);
            }
        }
    }
    if import.has_uncounted_events {
        stream.damaged_at = revision;
    }

    let Some((start, since)) = import.first_loaded_event.zip(stream.events.since) else {
        return Ok(());
    };
    // A load can continue in another region after an evacuation.
    if let Some(load) = stream.loads.iter_mut().find(|load| load.request.id == INHERITED_LOAD) {
        load.request.period.start = load.request.period.start.min(start);
        load.request.event_count += import.loaded_event_count;
        return Ok(());
    }
    let old_load = view.aggregation.as_ref().and_then(|aggregation| aggregation.load.as_ref());
    let request = LoadRequest {
        id: INHERITED_LOAD,
        period: Period { start, end: since.event_time() },
        known_after_micros: old_load.and_then(|load| load.known_after_micros).unwrap_or(0),
        has_known_times: false,
        first_pass: None,
        holes: Vec::new(),
        synced: None,
        event_count: import.loaded_event_count,
        region: import.origin,
        written_before: EventTime::saturating(now_millis * 1_000),
        abandoned_parts: BTreeSet::new(),
    };
    // The served totals contain the load, so its revision must not lead to a build.
    let load = Load { request, completed_at: inherited.converted_at, undone_at: None };
    stream.loads.insert(0, load);
    Ok(())
}
