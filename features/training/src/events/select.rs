//! Finds the events that count: it removes repeated copies, chooses between loads and live events, and applies erasures.

use super::{EVENT, EventHistory, WRITTEN, to_event_time};
use crate::{
    error::Result,
    record::{Header, Sink, put_number, read_number, read_payload},
    spec::{EventsEpoch, Known, Supply},
    survey::Survey,
    table::{Table, fill_key},
    view::{ADDED, Common},
};
use aggregate::Event;
use columns::{put_value, read_value};
use proto::{
    codec::put_varint,
    key::EntityKey,
    name::{EVENT_TIME, KNOWN_TIME},
    types::FeatureType,
};
use smallvec::SmallVec;

/// Stands for a missing load or part in a record. No load has this id.
const NONE: i64 = 0;

/// What the history knows about an event besides its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Provenance {
    time: i64,
    known: i64,
    origin: i64,
    load: i64,
    load_part: i64,
}

impl Provenance {
    fn load(self) -> Option<u64> {
        if self.load == NONE { None } else { Some(self.load.cast_unsigned()) }
    }

    fn encode(self, out: &mut Vec<u8>) {
        for number in [self.time, self.known, self.origin, self.load, self.load_part] {
            put_number(number, 0, out);
        }
    }

    fn counts_from_arrival(self, known: Known) -> bool {
        known == Known::Served || known == Known::Available && self.load().is_none()
    }
}

impl EventHistory {
    pub fn select(
        &self,
        view: &Common,
        table: Table<'_>,
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let (times, known_times) = (table.times(EVENT_TIME)?, table.times(KNOWN_TIME)?);
        let (notices, copies) = (table.flags("_erased")?, table.flags("_is_copy")?);
        let origins = table.numbers("_origin")?;
        let (loads, load_parts) = (table.numbers("_load")?, table.numbers("_load_part")?);
        let log_places = match self.copied {
            Some(_) => Some([table.numbers("_log")?, table.numbers("_offset")?]),
            None => None,
        };
        let columns = self.fields.read(table)?;
        let mut fields = vec![None; columns.len()];
        let mut key = EntityKey::new();
        for row in 0..table.row_count() {
            let (time, known) = (times[row], known_times[row]);
            if time < view.oldest || time.min(known) > view.latest || notices.value(row) {
                continue;
            }
            let may_repeat =
                self.copied.is_some_and(|(first, last)| (first..=last).contains(&known));
            if copies.value(row) && !may_repeat {
                continue;
            }
            let event = Provenance {
                time,
                known,
                origin: origins.get(row).unwrap_or(NONE),
                load: loads.get(row).unwrap_or(NONE),
                load_part: load_parts.get(row).unwrap_or(NONE),
            };
            for (field, column) in fields.iter_mut().zip(&columns) {
                *field = column.value(row);
            }
            if may_repeat && let Some([logs, offsets]) = &log_places {
                let identity =
                    [logs, offsets].map(|column| column.get(row).unwrap_or(NONE).to_le_bytes());
                sink.push(Header::merge(view.number, identity.as_flattened()), |out| {
                    put_varint(view.number as u64, out);
                    event.encode(out);
                    for field in &fields {
                        put_value(*field, out);
                    }
                })?;
            } else {
                self.add_event(view, event, &mut fields, &mut key, survey, sink)?;
            }
        }
        Ok(())
    }

    /// A field that is null in only some copies was erased, and the other copies have yet to follow.
    pub fn merge(
        &self,
        view: &Common,
        copies: &[&[u8]],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let mut merged: Option<(Provenance, Vec<Option<&[u8]>>)> = None;
        for copy in copies {
            let mut reader = read_payload(copy);
            let mut next = || read_number(&mut reader, 0);
            let event = Provenance {
                time: next()?,
                known: next()?,
                origin: next()?,
                load: next()?,
                load_part: next()?,
            };
            let fields = self.fields.0.iter().map(|_| Ok(read_value(&mut reader)?));
            let fields = fields.collect::<Result<Vec<_>>>()?;
            merged = Some(match merged {
                None => (event, fields),
                // `None` is the smallest value.
                Some((other, known)) => (
                    event.min(other),
                    fields.into_iter().zip(known).map(|(a, b)| a.min(b)).collect(),
                ),
            });
        }
        let Some((event, mut fields)) = merged else { return Ok(()) };
        self.add_event(view, event, &mut fields, &mut EntityKey::new(), survey, sink)
    }

    /// Adds an event to the timeline of its key, in each epoch in which it counts.
    #[inline]
    fn add_event(
        &self,
        view: &Common,
        event: Provenance,
        fields: &mut [Option<&[u8]>],
        key: &mut EntityKey,
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        self.survey(view, event, fields, survey);
        if !self.erasure_rules.is_empty() && !self.apply_erasures(event, fields) {
            return Ok(());
        }
        let key_values =
            self.key_fields.iter().map(|&field| (self.fields.type_of(field), fields[field]));
        if !fill_key(key, key_values) {
            return Ok(());
        }
        let time = event.time;
        let expiry = time.saturating_add(self.reach);
        let ended = self.epochs.partition_point(|epoch| epoch.until <= time.min(event.known));
        for (number, epoch) in self.epochs.iter().enumerate().skip(ended) {
            if epoch.since > expiry {
                break;
            }
            let Some(supply) = find_supply(epoch, event) else { continue };
            let hash = view.hash(number, key);
            let visible = find_visible_time(view, event, supply, key);
            if visible < epoch.until {
                sink.push(Header::change(view.number, hash, visible, expiry), |out| {
                    view.begin(EVENT, out);
                    put_varint(number as u64, out);
                    put_number(time, visible, out);
                    for &field in &self.features.used_fields {
                        put_value(fields[field], out);
                    }
                })?;
            }
            // The first arrival so far is no earlier than that of the whole history.
            if time + 1 < survey.first_arrival && event.counts_from_arrival(view.arrivals.known) {
                sink.push(Header::change(view.number, hash, time + 1, expiry), |out| {
                    view.begin(WRITTEN, out);
                })?;
            }
            if self.is_unpinned(view, event) {
                sink.push(Header::change(view.number, hash, visible, expiry), |out| {
                    view.begin(ADDED, out);
                })?;
            }
        }
        Ok(())
    }

    #[inline]
    fn survey(
        &self,
        view: &Common,
        event: Provenance,
        fields: &[Option<&[u8]>],
        survey: &mut Survey,
    ) {
        let features = &self.features;
        survey.count_row(event.time);
        if event.counts_from_arrival(view.arrivals.known) {
            survey.first_arrival = survey.first_arrival.min(event.known);
        }
        for &index in features.operands.iter().filter(|index| fields[**index].is_some()) {
            survey.fields[index].count_value(event.time);
        }
        for &index in &features.added_fields {
            let ty = FeatureType::Scalar(self.fields.type_of(index));
            let has_negatives = &mut survey.fields[index].has_negatives;
            let bytes = fields[index].unwrap_or_default();
            statistics::visit_numbers(ty, bytes, |number| *has_negatives |= number < 0.0);
        }
        if survey.unmatched.is_empty() && features.text_lists.is_empty() {
            return;
        }
        let event = Event::archived(to_event_time(event.time), fields.iter().copied());
        survey
            .unmatched
            .retain(|step| features.filter_of(*step).is_some_and(|filter| !event.matches(filter)));
        for &list in &features.text_lists {
            if let Some(field) = event.find_long_text_of(&features.full, list) {
                survey.long_texts.insert((list.0.into(), field.0.into()));
            }
        }
    }

    /// Blanks the erased fields. Returns `false` if the whole event is erased.
    fn apply_erasures(&self, event: Provenance, fields: &mut [Option<&[u8]>]) -> bool {
        // One rule may blank the key by which another one finds the event.
        let rules = self.erasure_rules.iter();
        let rules: SmallVec<_, 4> =
            rules.filter(|rule| rule.covers(fields, event.time, event.known)).collect();
        for field in rules.iter().flat_map(|rule| &rule.blanked_fields) {
            fields[*field] = None;
        }
        !rules.iter().any(|rule| rule.removes_events())
    }

    /// A manifest pins all loads except an inherited one, which may have run after it was written.
    #[inline]
    fn is_unpinned(&self, view: &Common, event: Provenance) -> bool {
        view.pinned.as_ref().is_some_and(|pinned| {
            let is_pinned = match event.load() {
                Some(load) => load != self.inherited_load,
                None => view.arrivals.known != Known::Event,
            };
            !is_pinned && event.known > pinned.built_at && event.time < pinned.built_at
        })
    }
}

/// Returns the supply of the event's time, if the event belongs to it.
#[inline]
fn find_supply(epoch: &EventsEpoch, event: Provenance) -> Option<&Supply> {
    let ended = epoch.supplies.partition_point(|supply| supply.end <= event.time);
    let supply = epoch.supplies.get(ended)?;
    let is_own = supply.start <= event.time
        && supply.load == event.load()
        && event.known < supply.written_before
        && !supply.abandoned_parts.contains(&event.load_part.cast_unsigned());
    if is_own { Some(supply) } else { None }
}

/// The time of the first example that can see an event. An example never sees its own event, unless a lookup did.
#[inline]
fn find_visible_time(view: &Common, event: Provenance, supply: &Supply, key: &EntityKey) -> i64 {
    let arrival = || view.arrivals.of_event(event.known, event.origin, key);
    match (view.arrivals.known, supply.load) {
        (Known::Event, _) => event.time + 1,
        (Known::Available, None) => arrival().max(event.time + 1),
        (Known::Available, Some(_)) => event.time.saturating_add(supply.known_after.max(1)),
        (Known::Served, None) => arrival(),
        // A build contains its loads from the moment at which it is served. But a view's first build also stands
        // for the time before the view existed, when its loads may not have been written yet.
        (Known::Served, Some(_)) => event.known,
    }
}
