//! Finds the changes that count: those that were neither erased, nor replaced, nor lost before a baseline.

use super::{
    BACKFILLED, CORRECTED, RowHistory, WRITE, WRITTEN,
    change::{Cell, Change, ChangeColumns, NO_BACKFILL_TIME, put_cell, read_cell},
    read_keys,
};
use crate::{
    error::Result,
    record::{Header, Sink, put_number, read_payload},
    spec::{Known, NEVER, RowsEpoch},
    survey::Survey,
    table::{Table, fill_key},
    view::{ADDED, Common},
};
use columns::{put_value, read_value};
use proto::{
    backfill::BackfillMark,
    codec::put_varint,
    key::EntityKey,
    types::{FeatureType, ScalarType},
    value::list_items,
};
use std::collections::HashMap;

impl RowHistory {
    pub fn select(
        &self,
        view: &Common,
        table: Table<'_>,
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let changes = ChangeColumns::new(table, self.spec.first_generation)?;
        let erasures = table.flags("_erased")?;
        let keys = read_keys(view, table)?;
        let names = || self.spec.features.iter().map(|feature| feature.column.as_str());
        let columns = names().zip(&self.types).map(|(name, ty)| table.values(name, *ty));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let null_names = table.values("_nulls", FeatureType::List(ScalarType::String))?;
        let positions: HashMap<_, _> = names().map(str::as_bytes).zip(0_usize..).collect();
        // One feature can be several columns, such as a service's old and new name for it.
        let shared_positions: Vec<_> = names().map(|name| positions[name.as_bytes()]).collect();
        let mut is_null = vec![false; columns.len()];
        let mut cells: Vec<Cell<'_>> = vec![None; columns.len()];
        let mut key = EntityKey::new();
        for row in 0..table.row_count() {
            let change = changes.get(row, &self.spec.backfills);
            let times = [change.event_time, change.known];
            let values =
                view.keys.iter().zip(&keys).map(|(key, column)| (key.ty, column.value(row)));
            if times.iter().all(|time| *time < view.oldest)
                || times.iter().all(|time| *time > view.latest)
                || change.is_backfill && view.arrivals.known == Known::Served
                || !fill_key(&mut key, values)
            {
                continue;
            }
            let mark = changes.mark(row);
            let counts =
                mark.is_none_or(|mark| self.spec.backfills.counts(mark, change.event_time));
            if counts {
                self.note_corrected_fold(view, &key, &change, sink)?;
            }
            self.note_changed_past(view, &key, &change, mark, counts, sink)?;
            if erasures.value(row) || !counts {
                continue;
            }
            for (cell, column) in cells.iter_mut().zip(&columns) {
                *cell = column.value(row).map(Some);
            }
            if let Some(names) = null_names.value(row) {
                is_null.fill(false);
                let names = list_items(ScalarType::String, names)?;
                for position in names.iter().filter_map(|name| positions.get(name)) {
                    is_null[*position] = true;
                }
                for (cell, position) in cells.iter_mut().zip(&shared_positions) {
                    if cell.is_none() && is_null[*position] {
                        *cell = Some(None);
                    }
                }
            }
            if !(change.is_backfill && self.spec.has_replacements) {
                self.add_change(view, &key, &change, &cells, survey, sink)?;
                continue;
            }
            // This reaches across generations, because a corrected known time can move a row into another one.
            let identity = [key.as_bytes(), &change.event_time.to_le_bytes()].concat();
            sink.push(Header::merge(view.number, &identity), |out| {
                put_varint(view.number as u64, out);
                change.encode(out);
                put_value(Some(key.as_bytes()), out);
                for cell in &cells {
                    put_cell(*cell, out);
                }
            })?;
        }
        Ok(())
    }

    /// Keeps those backfills of one key and event time that no later one has taken back.
    pub fn merge(
        &self,
        view: &Common,
        backfills: &[&[u8]],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let rows = backfills.iter().map(|backfill| {
            let mut reader = read_payload(backfill);
            Ok((Change::decode(&mut reader)?, reader))
        });
        let rows = rows.collect::<Result<Vec<_>>>()?;
        let replacements = rows.iter().filter(|(change, _)| change.replaces);
        let replaced_before = replacements.map(|(change, _)| change.backfill_time).max();
        for (change, mut reader) in rows {
            if change.backfill_time < replaced_before.unwrap_or(NO_BACKFILL_TIME) {
                continue;
            }
            let key = EntityKey::from_canonical(read_value(&mut reader)?.unwrap_or_default());
            let cells = self.types.iter().map(|_| Ok(read_cell(&mut reader)?));
            let cells = cells.collect::<Result<Vec<_>>>()?;
            self.add_change(view, &key, &change, &cells, survey, sink)?;
        }
        Ok(())
    }

    /// Adds a change to the timeline of its key, in each epoch in which it counts.
    #[inline]
    fn add_change(
        &self,
        view: &Common,
        key: &EntityKey,
        change: &Change,
        cells: &[Cell<'_>],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let may_precede_writes = self.survey(view, change, cells, survey);
        let Change { event_time, known, .. } = *change;
        if self.is_erased(key, event_time, change.write_time) {
            return Ok(());
        }
        let visible = find_visible_time(view, change);
        let expiry = |time: i64| {
            self.spec.ttl.map_or(NEVER, |ttl| time.saturating_add(ttl).saturating_add(1))
        };
        let regions = &self.spec.regions;
        let region = regions.binary_search(&change.value_region).unwrap_or(regions.len()) as u64;
        let concerns_coverage = if change.is_backfill {
            view.arrivals.known == Known::Available
        } else {
            // A synced period has its past, although its rows are written for lookups only later.
            may_precede_writes
                && visible > event_time + 1
                && self.spec.backfills.find_period(event_time).is_none()
        };
        for (number, epoch) in self.list_epochs(change) {
            if self.is_before_baseline(change, epoch) {
                continue;
            }
            let hash = view.hash(number, key);
            if visible < epoch.until {
                sink.push(Header::change(view.number, hash, visible, expiry(event_time)), |out| {
                    view.begin(WRITE, out);
                    change.version().encode(visible, out);
                    put_varint(region, out);
                    for cell in cells {
                        put_cell(*cell, out);
                    }
                })?;
            }
            if concerns_coverage && !change.is_deletion {
                sink.push(
                    Header::change(
                        view.number,
                        hash,
                        event_time + 1,
                        expiry(known.max(event_time)),
                    ),
                    |out| {
                        view.begin(if change.is_backfill { BACKFILLED } else { WRITTEN }, out);
                        put_number(known, event_time + 1, out);
                        put_varint(region, out);
                        out.extend(cells.iter().map(|cell| u8::from(cell.is_some())));
                    },
                )?;
            }
        }
        Ok(())
    }

    /// Returns whether the change may have happened before the first write of one of its features arrived.
    #[inline]
    fn survey(
        &self,
        view: &Common,
        change: &Change,
        cells: &[Cell<'_>],
        survey: &mut Survey,
    ) -> bool {
        let mut visible = view.arrivals.see_row(change.event_time, change.known);
        if !self.generation_starts.is_empty() {
            visible =
                visible.max(*self.generation_starts.get(&change.generation).unwrap_or(&NEVER));
        }
        survey.count_row(visible);
        let written = if change.is_backfill { NEVER } else { visible };
        let mut last_first_write = 0;
        for (field, _) in survey.fields.iter_mut().zip(cells).filter(|(_, cell)| cell.is_some()) {
            field.count_value(visible);
            field.first_write = field.first_write.min(written);
            last_first_write = last_first_write.max(field.first_write);
        }
        change.event_time + 1 < last_first_write
    }

    /// A correction can take back a row that a fold has kept, and the rows before that one are gone.
    #[inline]
    fn note_corrected_fold(
        &self,
        view: &Common,
        key: &EntityKey,
        change: &Change,
        sink: &mut impl Sink,
    ) -> Result {
        let event_time = change.event_time;
        if change.replaces && event_time <= self.spec.folded_through {
            for number in 0..self.spec.epochs.len() {
                sink.push(
                    Header::change(view.number, view.hash(number, key), -NEVER, NEVER),
                    |out| {
                        view.begin(CORRECTED, out);
                        put_number(event_time, 0, out);
                    },
                )?;
            }
        }
        Ok(())
    }

    /// Tells the examples of a key about the rows that have begun or ceased to count since a manifest.
    #[inline]
    fn note_changed_past(
        &self,
        view: &Common,
        key: &EntityKey,
        change: &Change,
        mark: Option<BackfillMark>,
        counts: bool,
        sink: &mut impl Sink,
    ) -> Result {
        let Some(pinned) = &view.pinned else { return Ok(()) };
        let Change { event_time, known, .. } = *change;
        let has_counted = match mark.zip(self.spec.pinned_backfills.as_ref()) {
            Some((mark, rules)) => rules.counts(mark, event_time),
            None if matches!(mark, Some(BackfillMark::Registered(_))) => false,
            None => mark.and_then(BackfillMark::time).unwrap_or(known) <= pinned.built_at,
        };
        let is_past = match view.arrivals.known {
            Known::Event => event_time < pinned.built_at,
            Known::Available | Known::Served => change.is_backfill,
        };
        if counts != has_counted && is_past {
            let visible =
                if change.replaces { event_time + 1 } else { find_visible_time(view, change) };
            for (number, _) in self.list_epochs(change) {
                let header = Header::change(view.number, view.hash(number, key), visible, NEVER);
                sink.push(header, |out| view.begin(ADDED, out))?;
            }
        }
        Ok(())
    }

    #[inline]
    fn list_epochs(&self, change: &Change) -> impl Iterator<Item = (usize, &RowsEpoch)> {
        let numbers = self.epochs_by_generation.get(&change.generation).into_iter().flatten();
        numbers.map(|number| (*number, &self.spec.epochs[*number]))
    }

    /// A baseline repeats all that its shard still had, so what it does not repeat was lost or deleted.
    #[inline]
    fn is_before_baseline(&self, change: &Change, epoch: &RowsEpoch) -> bool {
        let indexes = self.baselines_by_shard.get(&(change.origin, change.shard));
        indexes.into_iter().flatten().map(|index| &self.spec.baselines[*index]).any(|baseline| {
            let was_collected = change.is_deletion
                && baseline
                    .tombstone_watermark
                    .is_none_or(|watermark| change.write_time <= watermark);
            baseline.generation == epoch.generation
                && baseline.end_time <= epoch.last_baseline
                && change.repeated_at < baseline.baseline_time
                && !change.is_backfill
                && !was_collected
        })
    }
}

#[inline]
fn find_visible_time(view: &Common, change: &Change) -> i64 {
    let Change { known, origin, shard, .. } = *change;
    let arrival =
        if change.is_backfill { known } else { view.arrivals.of_row(known, origin, shard) };
    view.arrivals.see_row(change.event_time, arrival)
}
