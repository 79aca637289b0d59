//! Counts the events of a period before and after a load, both in all and for each view.

use super::field_columns::{FieldReader, FieldValues};
use super::{StreamReader, VisibleEvents, distinct_ids::DistinctIds, summaries::EventCounts};
use crate::{History, stream_erasure::StreamErasures};
use aggregate::Event;
use arrow_array::RecordBatch;
use proto::{
    id::{FeatureId, Revision, ViewId},
    key::EntityKey,
    time::EventTime,
};
use registry::{
    Catalog,
    catalog::CatalogView,
    stream::{
        Stream,
        load::{LoadRequest, Period},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The events that count in a period. Events with the same id count separately, except in `ids`.
#[derive(Debug, Default)]
pub struct PeriodCounts {
    pub by_load: EventCounts,
    /// The events that have a view's key, and from which one of its features takes a value.
    pub by_view: BTreeMap<ViewId, u64>,
    pub ids: DistinctIds,
}

/// Decides which views count an event. The default knows no view, and so reads no field.
#[derive(Default)]
pub struct ViewCounter {
    views: Vec<Arc<CatalogView>>,
    fields: FieldReader,
    id_field: Option<FeatureId>,
    erasures: Option<StreamErasures>,
}

impl ViewCounter {
    pub async fn new(
        history: &History,
        stream: &CatalogView,
        catalog: &Catalog,
    ) -> anyhow::Result<Self> {
        let registry = catalog.registry();
        let views: Vec<_> = registry
            .views_of_stream(stream.definition.id)
            .filter_map(|view| catalog.current_view(view.id).cloned())
            .collect();
        let rules = registry.erasure_rules(&stream.definition);
        let mut used: BTreeSet<_> =
            rules.iter().flat_map(|rule| &rule.key_fields).copied().collect();
        for aggregate in views.iter().filter_map(|view| view.as_aggregate()) {
            used.extend(aggregate.defined_schema.used_fields());
            used.extend(aggregate.feed.iter().flat_map(|feed| &feed.key_fields));
        }
        let id_field = stream.definition.event_ids().map(|ids| ids.field);
        used.extend(id_field);
        let events = &super::stream_state(stream).events;
        Ok(Self {
            views,
            fields: FieldReader::new(events, used, &events.expressions()),
            id_field,
            // Older files may still contain the keys that were erased from the load's events.
            erasures: Some(StreamErasures::read(history, stream, catalog).await?),
        })
    }

    fn add_rows(
        &self,
        mut batch: RecordBatch,
        rows: &[(usize, EventTime)],
        counts: &mut PeriodCounts,
    ) -> anyhow::Result<()> {
        if let Some(erasures) = &self.erasures {
            batch = erasures.blank(batch)?;
        }
        self.fields.read(&batch, |fields| self.add_events(fields, rows, counts));
        Ok(())
    }

    fn add_events(
        &self,
        fields: &FieldValues<'_>,
        rows: &[(usize, EventTime)],
        counts: &mut PeriodCounts,
    ) {
        if let Some(field) = self.id_field {
            let ids = rows.iter().filter_map(|(row, _)| fields.value(field, *row));
            ids.for_each(|id| counts.ids.add(id));
        }
        let mut key = EntityKey::new();
        for view in &self.views {
            let Some((aggregate, feed)) = view.as_aggregate().zip(view.feed()) else { continue };
            let count = counts.by_view.entry(view.definition.id).or_default();
            for &(row, time) in rows {
                let event = Event::archived(time, fields.list_row(row));
                key.clear();
                let has_key =
                    view.entity.keys.iter().zip(&feed.key_fields).all(|(join_key, id)| {
                        let value = event.fields()[usize::from(id.0)];
                        value.is_some_and(|bytes| key.push_stored(join_key.ty, bytes).is_ok())
                    });
                *count += u64::from(has_key && event.is_counted(&aggregate.defined_schema));
            }
        }
    }
}

impl StreamReader {
    /// Counts the events of all regions that count in a period at a revision of the registry.
    pub async fn count_period(
        &self,
        stream: &Stream,
        revision: Revision,
        period: Period,
        counter: &Arc<ViewCounter>,
    ) -> anyhow::Result<PeriodCounts> {
        self.count(VisibleEvents::new(stream, &stream.timeline_at(revision), period), counter).await
    }

    /// Counts the events of a load that the registry does not know yet.
    pub async fn count_load(
        &self,
        load: &LoadRequest,
        counter: &Arc<ViewCounter>,
    ) -> anyhow::Result<PeriodCounts> {
        let visible = VisibleEvents {
            periods: [(Some(load.id), vec![load.period])].into(),
            requests: [(load.id, load.clone())].into(),
        };
        self.count(visible, counter).await
    }

    async fn count(
        &self,
        visible: VisibleEvents,
        counter: &Arc<ViewCounter>,
    ) -> anyhow::Result<PeriodCounts> {
        let visible = Arc::new(visible);
        let mut columns = VisibleEvents::COLUMNS.map(str::to_owned).to_vec();
        columns.extend(counter.fields.list_columns());
        let scan = || async {
            let mut files = self.list_files().await?;
            files.retain(|file| visible.may_be_in(file));
            let visible = Arc::clone(&visible);
            let counter = Arc::clone(counter);
            self.scan(files, &columns, PeriodCounts::default(), move |counts, batch, load| {
                let rows: Vec<_> = visible.list_rows(&batch, load).collect();
                *counts.by_load.entry(load).or_default() += rows.len() as u64;
                counter.add_rows(batch, &rows, counts)
            })
            .await
        };
        match scan().await {
            Ok(counts) => Ok(counts),
            // A compaction may have replaced a file during the first scan.
            Err(_) => scan().await,
        }
    }
}
