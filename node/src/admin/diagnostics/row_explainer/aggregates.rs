//! Explains a key of an aggregate view: its features, the share of each writer, and its tiles. Pure.

use super::report::{ExplainContext, encode_version, region_name, render_value};
use aggregate::{AggregateFunction, AggregateQuery, Window};
use proto::{
    id::FeatureId,
    record::{RecordKind, RecordView, encode},
    row::{Cell, CellValue, EventWriter, Row},
    time::EventTime,
    value::TypedValue,
};
use registry::{
    aggregation::{Computation, ViewAggregates},
    catalog::CatalogView,
};
use std::collections::BTreeSet;
use wire::v1;

/// What one replica has of a key.
pub(super) struct ExplainedKey<'a> {
    /// The base and the overlay.
    pub layers: [Row; 2],
    pub view: &'a CatalogView,
    pub aggregates: &'a ViewAggregates,
    pub context: &'a ExplainContext<'a>,
}

impl ExplainedKey<'_> {
    /// For each feature, its value and then that of each writer. A single writer has the value itself.
    pub fn explain_cells(&self) -> anyhow::Result<Vec<v1::ExplainedCell>> {
        let partials = || self.layers.iter().flat_map(Row::partials);
        let writers: BTreeSet<_> = partials().map(|partial| partial.writer.settled()).collect();
        let all = (writers.len() > 1).then_some(None);
        let query = self.aggregates.query_all();
        let mut cells = Vec::new();
        for writer in all.into_iter().chain(writers.into_iter().map(Some)) {
            let own = partials()
                .filter(|partial| writer.is_none_or(|writer| partial.writer.settled() == writer));
            let version = own
                .map(|partial| partial.version)
                .max()
                .map(|version| encode_version(version, self.context));
            let values = self.evaluate(&query, writer, &[self.now()])?.concat();
            for (index, (feature, value)) in
                self.view.definition.features.iter().zip(values).enumerate()
            {
                if !self.view.is_available(FeatureId(index as u16)) {
                    continue;
                }
                let status = if value.is_some() {
                    v1::ValueStatus::Present
                } else {
                    v1::ValueStatus::NotFound
                };
                let content = value.map_or(CellValue::Null, |bytes| CellValue::Value(bytes.into()));
                let cell = v1::ExplainedCell {
                    feature: feature.name.to_string(),
                    value_region: String::new(),
                    writer: writer.map_or_default(|writer| self.describe(writer)),
                    value: render_value(&content, feature.ty()),
                    version: version.clone(),
                    status: status.as_str_name().into(),
                };
                cells.push((index, cell));
            }
        }
        cells.sort_by_key(|(index, _)| *index);
        let features = (0..).map(FeatureId).zip(&self.view.definition.features);
        let unavailable =
            features.filter(|(id, _)| !self.view.is_available(*id)).map(|(_, feature)| {
                v1::ExplainedCell {
                    feature: feature.name.to_string(),
                    value: render_value(&CellValue::Null, feature.ty()),
                    status: v1::ValueStatus::Unavailable.as_str_name().into(),
                    ..Default::default()
                }
            });
        Ok(cells.into_iter().map(|(_, cell)| cell).chain(unavailable).collect())
    }

    /// A tile is what a count or a sum loses when its window moves on by a hop.
    pub fn explain_tiles(&self) -> anyhow::Result<Vec<v1::ExplainedTiles>> {
        let mut all = Vec::new();
        for (id, feature) in (0..).map(FeatureId).zip(&self.view.definition.features) {
            // Until a build has finished, the stored tiles follow the earlier definition.
            let served = match self.view.feed() {
                Some(feed) => feed.build.computations.get(usize::from(id.0)),
                None => feature.computation.as_ref(),
            };
            let Some(Computation::Window(computation)) =
                served.filter(|_| self.view.is_available(id))
            else {
                continue;
            };
            if !matches!(computation.function, AggregateFunction::Count | AggregateFunction::Sum)
                || computation.half_life.is_some()
            {
                continue;
            }
            let window = Window::new(computation.window.duration())?;
            let ends = std::iter::successors(Some(self.now()), |end| Some(end.plus(window.hop())));
            let ends: Vec<_> = ends.take_while(|end| window.start(*end) <= self.now()).collect();
            let query = self.aggregates.query([id]);
            let totals = self.evaluate(&query, None, &ends)?.concat().into_iter().flatten();
            let totals: Vec<_> = totals
                .map(|bytes| match TypedValue::decode(feature.ty(), &bytes) {
                    Ok(TypedValue::Int64(total)) => total as f64,
                    Ok(TypedValue::Float64(total)) => total,
                    _ => f64::NAN,
                })
                .collect();
            let later = totals.iter().skip(1).chain([&0.0]);
            all.push(v1::ExplainedTiles {
                feature: feature.name.to_string(),
                start_us: window.start(self.now()).micros().cast_signed(),
                hop_us: window.hop().as_micros() as u64,
                values: totals.iter().zip(later).map(|(total, later)| total - later).collect(),
            });
        }
        Ok(all)
    }

    /// The values of a query for windows with each of these ends, from the events of one writer or of all.
    fn evaluate(
        &self,
        query: &AggregateQuery,
        writer: Option<EventWriter>,
        ends: &[EventTime],
    ) -> anyhow::Result<Vec<Vec<Option<Vec<u8>>>>> {
        let to_record = |row: &Row| {
            let own =
                row.partials().iter().filter(|partial| Some(partial.writer.settled()) == writer);
            let own: Vec<_> = own.cloned().collect();
            let cells = if own.is_empty() { Vec::new() } else { vec![Some(Cell::Aggregates(own))] };
            let own = Row { deletion: row.deletion, deletion_mark: None, cells };
            let row = if writer.is_some() { &own } else { row };
            (!row.is_empty())
                .then(|| encode(row, RecordKind::Image, &[], self.view.newest_schema()))
                .transpose()
        };
        let records = [to_record(&self.layers[0])?, to_record(&self.layers[1])?];
        let [base, overlay] = records
            .each_ref()
            .map(|layer| layer.as_ref().map(|record| RecordView::parse(&record.bytes)).transpose());
        let base = base?;
        let overlay = overlay?;
        ends.iter().map(|end| Ok(query.evaluate(base.as_ref(), overlay.as_ref(), *end)?)).collect()
    }

    const fn now(&self) -> EventTime {
        EventTime::saturating(self.context.now_micros)
    }

    fn describe(&self, writer: EventWriter) -> String {
        match writer {
            EventWriter::RecentOfRegion(_)
            | EventWriter::RecentOfSource(_)
            | EventWriter::Patch(_) => self.describe(writer.settled()),
            EventWriter::Region(region) => format!("region {}", region_name(region, self.context)),
            EventWriter::WindowBuild { origin, .. } if self.view.feed().is_some() => {
                format!("history of region {}", region_name(origin, self.context))
            }
            EventWriter::WindowBuild { origin, version } => {
                format!(
                    "history of region {} before schema {version}",
                    region_name(origin, self.context)
                )
            }
            EventWriter::Load => "backfill".to_owned(),
            EventWriter::Source(id) => match self.context.catalog.registry().sources.get(&id) {
                Some(source) => format!("source {}", source.name),
                None => "a removed source".to_owned(),
            },
        }
    }
}
