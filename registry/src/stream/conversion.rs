//! Conversions, which give each aggregate view of release 0.2.0 a [private stream](super::private).
//!
//! The view's rows become its served generation, so no total is computed again. The nodes take the
//! [steps](ConversionStep) in `node/src/controllers/conversion.rs`.

use super::{
    Recovery,
    build::Build,
    load::{INHERITED_LOAD, Load, LoadRequest, Period},
};
use crate::{
    aggregation::{Computation, WindowComputation},
    generation::Generations,
    state::{Registry, View},
};
use proto::{
    event_stream::KafkaOffsets,
    id::{RegionId, Revision, SourceId, ViewId},
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Says which writes of a view go to its stream. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversion {
    /// Requests whose ids have an earlier time write directly to the view's keys. All others go to
    /// the stream, and wait if the view has none yet. `None` while no time is announced.
    pub cutover_millis: Option<u64>,
    /// From then on, the view's keys refuse direct writes that are not repeats.
    pub closed_at_millis: Option<u64>,
}

/// What a private stream knows about the events that its owner had counted before the stream began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inheritance {
    /// The revision in which the view got the stream.
    pub converted_at: Revision,
    /// The number of fields in the view's old table, which are the stream's first fields.
    pub field_count: usize,
    /// The view's features at the conversion. The old table has only the events that they selected.
    pub computations: Vec<Computation>,
    /// The last Kafka records that are imported. The stream appends only later ones.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// The regions whose events are not yet copied from the old table. Builds, loads and training
    /// sets wait until there are none.
    pub pending_imports: BTreeSet<RegionId>,
    /// For each region that was absent at its import, the region whose store has got its events.
    pub imported_by: BTreeMap<RegionId, RegionId>,
}

/// The steps of a conversion, in their order. A step that comes too late has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ConversionStep {
    /// Announces [`Conversion::cutover_millis`].
    Prepare {
        cutover_millis: u64,
    },
    /// Takes the announcement back, so that no write waits for the stream.
    Cancel,
    /// Gives the view its stream. The proposer has checked that every node knew the time of the
    /// cutover before a request could have such an id.
    Convert(Cutover),
    /// Sets [`Conversion::closed_at_millis`].
    Close,
    FinishImport(FinishedImport),
}

/// Divides the events of a view's old table from those of its stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cutover {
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FinishedImport {
    pub origin: RegionId,
    /// The time of the first event that came from the view's load, if any did.
    pub first_loaded_event: Option<EventTime>,
    pub loaded_event_count: u64,
    /// The last records of the sources that had left the view before its conversion.
    pub last_offsets: BTreeMap<SourceId, KafkaOffsets>,
    /// Whether the served totals lack some of the events, because a restore has lost them.
    pub has_uncounted_events: bool,
}

/// How far an unfinished conversion has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConversionPhase<'a> {
    /// The view has no stream, but a cutover may be announced.
    Unconverted,
    /// The view still takes direct writes with ids from before the cutover.
    Closing {
        cutover_millis: u64,
    },
    Importing {
        origins: &'a BTreeSet<RegionId>,
    },
}

impl Inheritance {
    /// Whether a computation selects events that the old table of `view` has not kept.
    pub fn lacks_events_of(&self, view: &View, window: &WindowComputation) -> bool {
        // Only the filter matters, and a count cannot conflict with the old lists.
        let function = aggregate::AggregateFunction::Count;
        let count = WindowComputation { function, of: None, n: None, p: None, ..window.clone() };
        let mut extended = self.computations.clone();
        extended.push(Computation::Window(count));
        let schemas = view.schema_of(&self.computations).ok().zip(view.schema_of(&extended).ok());
        schemas.is_none_or(|(before, after)| before.check_window_build(&after).is_err())
    }
}

impl Registry {
    /// Returns `None` if a view needs no conversion, or has finished it.
    pub fn conversion_phase(&self, view: &View) -> Option<ConversionPhase<'_>> {
        if view.is_unconverted() {
            return Some(ConversionPhase::Unconverted);
        }
        let conversion = view.aggregation.as_ref()?.conversion.as_ref()?;
        if conversion.closed_at_millis.is_none() {
            return Some(ConversionPhase::Closing { cutover_millis: conversion.cutover_millis? });
        }
        let stream = self.private_stream_of(view)?.stream.as_ref()?;
        let origins = &stream.inherited.as_ref()?.pending_imports;
        (!origins.is_empty()).then_some(ConversionPhase::Importing { origins })
    }

    pub(crate) fn take_conversion_step(
        &mut self,
        id: ViewId,
        step: ConversionStep,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        let removed = || RequestError::new(ErrorReason::UnknownView, "the view was removed");
        let mut view = View::clone(self.views.get(&id).ok_or_else(removed)?);
        let (Some(phase), Some(aggregation)) =
            (self.conversion_phase(&view), &mut view.aggregation)
        else {
            return Ok(Vec::new());
        };
        let action = match (step, phase) {
            (ConversionStep::Prepare { cutover_millis }, ConversionPhase::Unconverted) => {
                aggregation.conversion.get_or_insert_default().cutover_millis =
                    Some(cutover_millis);
                "prepare the conversion of"
            }
            (ConversionStep::Cancel, ConversionPhase::Unconverted)
                if aggregation.conversion.is_some() =>
            {
                aggregation.conversion = None;
                "postpone the conversion of"
            }
            (ConversionStep::Convert(cutover), ConversionPhase::Unconverted) => {
                self.check_cutover(&view, &cutover)?;
                self.convert(&mut view, cutover, now_millis)?;
                "convert"
            }
            (ConversionStep::Close, ConversionPhase::Closing { .. }) => {
                aggregation.conversion.get_or_insert_default().closed_at_millis = Some(now_millis);
                // A region that was added since the cutover may have taken direct writes too.
                let origins = self.list_possible_origins(&view);
                if let Some(stream) = view.private_stream_id()
                    && let Some(inherited) = &mut self.stream_mut(stream)?.inherited
                {
                    inherited.pending_imports = origins;
                }
                "close the old table of"
            }
            (ConversionStep::FinishImport(import), ConversionPhase::Importing { origins })
                if origins.contains(&import.origin) =>
            {
                self.finish_import(&view, import, now_millis)?;
                "copy a region's events from the old table of"
            }
            _ => return Ok(Vec::new()),
        };
        let description = format!("{action} {}", self.qualified_name(&view));
        self.views.insert(id, Arc::new(view));
        Ok(vec![description])
    }

    /// The regions that may have accepted events of a view, including removed regions.
    fn list_possible_origins(&self, view: &View) -> BTreeSet<RegionId> {
        let residency = self.residencies.get(&view.residency).cloned();
        residency.unwrap_or_else(|| self.regions.keys().copied().collect())
    }

    fn check_cutover(&self, view: &View, cutover: &Cutover) -> Result<(), RequestError> {
        let conversion = view.aggregation.as_ref().and_then(|old| old.conversion.as_ref());
        let announced = conversion.and_then(|conversion| conversion.cutover_millis);
        let of_sources = view.sources().map(|source| self.sources[&source].revisions.changed);
        let of_regions = self.regions.values().map(|region| region.state_revision);
        let last_change = of_sources.chain(of_regions).fold(view.revisions.changed, Ord::max);
        if announced == Some(cutover.at_millis) && last_change <= cutover.checked_at {
            return Ok(());
        }
        let message = "the view, a source or a region has changed, so the conversion begins again";
        Err(RequestError::new(ErrorReason::RevisionChanged, message))
    }

    fn convert(
        &mut self,
        view: &mut View,
        cutover: Cutover,
        now_millis: u64,
    ) -> Result<(), RequestError> {
        let converted_at = self.next_revision();
        let inheritance = Inheritance {
            converted_at,
            field_count: view.events().map_or(0, |events| events.fields.len()),
            computations: view.computations(),
            last_offsets: cutover.last_offsets,
            pending_imports: self.list_possible_origins(view),
            imported_by: BTreeMap::new(),
        };
        // Zero stands for an unknown time. A later one would make the old events look incomplete.
        let creation = self.history.iter().find(|entry| entry.revision == view.revisions.created);
        let created_at_millis = creation.map_or(0, |entry| entry.at_millis);

        let stream_id = self.add_private_stream(view);
        let stream = self.stream_mut(stream_id)?;
        stream.inherited = Some(inheritance);
        stream.fields_added_at_millis = vec![created_at_millis; stream.events.fields.len()];
        stream.undoable_after = converted_at;
        for (region, losses) in cutover.losses.into_iter().filter(|(_, losses)| *losses > 0) {
            let archived_offsets = Some(BTreeMap::new());
            let recovery = Recovery { losses, disrupted_at: stream.disrupted_at, archived_offsets };
            stream.recoveries.insert(region, recovery);
        }

        let build = Build { has_old_layout: true, ..self.new_build(view, now_millis) };
        let generations = Generations::with_build(view.id.first_generation(), build);
        self.generations.insert(view.id, Arc::new(generations));
        Ok(())
    }

    fn finish_import(
        &mut self,
        view: &View,
        import: FinishedImport,
        now_millis: u64,
    ) -> Result<(), RequestError> {
        let revision = self.next_revision();
        let importer =
            self.private_stream_of(view).and_then(|stream| self.builder_of(stream, import.origin));
        let stream = self.stream_mut(view.private_stream_id().expect("the view is converted"))?;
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
}
