//! Finds the events that count: it removes repeated copies, chooses between loads and live events, and applies erasures.

use super::{EVENT, EventHistory, WRITTEN, to_event_time};
use crate::{
    error::{Error, Result},
    record::{Header, Sink, put_number, read_number, read_payload},
    spec::{EventsEpoch, Known, Supply},
    survey::Survey,
    table::{Table, fill_key},
    view::{ADDED, Common},
};
use aggregate::Event;
use columns::{put_value, read_value};
use expression::Arena;
use proto::{
    codec::{ByteReader, put_varint},
    key::EntityKey,
    name::{EVENT_TIME, KNOWN_TIME},
    types::FeatureType,
};
use smallvec::SmallVec;

/// Stands for a missing load or part in a record. No load has this id.
const NONE: i64 = 0;
/// This column is read only if a load has it.
const LOAD_KNOWN_TIME: &str = "_load_known_time";

/// What the rows of one merge have in common. Each of their records has this byte after the view.
#[derive(Clone, Copy)]
pub(super) enum MergeKind {
    /// One event was archived several times.
    SamePlace = 0,
    SameId = 1,
}

/// What the history knows about an event besides its fields. Events with the same id are ranked in
/// this order, which begins with that of [`CopyRank`](proto::event_stream::CopyRank).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Provenance {
    pub time: i64,
    pub known: i64,
    origin: i64,
    /// The log and the offset are read only if events can repeat.
    log: i64,
    offset: i64,
    load: i64,
    load_part: i64,
    /// When a loaded event became known, if its load says so.
    declared: i64,
}

impl Provenance {
    pub fn load(self) -> Option<u64> {
        if self.load == NONE { None } else { Some(self.load.cast_unsigned()) }
    }

    fn encode(self, out: &mut Vec<u8>) {
        let Self { time, known, origin, log, offset, load, load_part, declared } = self;
        for number in [time, known, origin, log, offset, load, load_part, declared] {
            put_number(number, 0, out);
        }
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Self> {
        let mut next = || read_number(reader, 0);
        Ok(Self {
            time: next()?,
            known: next()?,
            origin: next()?,
            log: next()?,
            offset: next()?,
            load: next()?,
            load_part: next()?,
            declared: next()?,
        })
    }

    fn counts_from_arrival(self, known: Known) -> bool {
        known == Known::Served || known == Known::Available && self.load().is_none()
    }
}

/// An event in the step that merges.
#[derive(Clone, Copy)]
pub(super) struct EventCopy<'a> {
    pub event: Provenance,
    /// Each field, as `put_value` writes it.
    pub encoded_fields: &'a [u8],
}

impl<'a> EventCopy<'a> {
    /// Takes a record from its [`MergeKind`] on.
    pub fn decode(record: &'a [u8]) -> Result<Self> {
        let mut reader = read_payload(record);
        reader.u8()?;
        Ok(Self { event: Provenance::decode(&mut reader)?, encoded_fields: reader.rest() })
    }

    pub fn read_fields(&self, history: &EventHistory) -> Result<SmallVec<Option<&'a [u8]>, 8>> {
        let mut reader = read_payload(self.encoded_fields);
        (0..history.fields.count()).map(|_| read_value(&mut reader).map_err(Error::from)).collect()
    }
}

/// An event to which the erasures are not applied yet.
struct ReadEvent<'event, 'a> {
    event: Provenance,
    fields: &'event mut [Option<&'a [u8]>],
    /// Takes the expression fields if they must be computed again.
    arena: &'a Arena,
}

/// An event that counts in one epoch.
pub(super) struct CountedEvent<'a> {
    pub event: Provenance,
    pub fields: &'a [Option<&'a [u8]>],
    pub key: &'a EntityKey,
    pub epoch: usize,
    /// The time of the first example that sees the event.
    pub visible: i64,
}

/// Passes an event to the step that merges it with the others of the same `identity`.
pub(super) fn push_to_merge(
    view: &Common,
    kind: MergeKind,
    identity: &[u8],
    event: Provenance,
    fields: &[Option<&[u8]>],
    sink: &mut impl Sink,
) -> Result {
    sink.push(Header::merge(view.number, identity), |out| {
        view.begin(kind as u8, out);
        event.encode(out);
        for field in fields {
            put_value(*field, out);
        }
    })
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
        let declared_times =
            if table.has(LOAD_KNOWN_TIME) { Some(table.numbers(LOAD_KNOWN_TIME)?) } else { None };
        let log_places = if self.needs_merge() {
            Some([table.numbers("_log")?, table.numbers("_offset")?])
        } else {
            None
        };
        // The copies of an id must reach their merge together, so none of them skips the first one.
        let merges_all_places = self.copied.is_some() && self.ids.is_some();
        let (stored, arena) = (self.fields.open(table)?, Arena::default());
        let values = self.fields.read(table, &stored, &arena)?;
        let mut fields = vec![None; stored.len()];
        let mut key = EntityKey::new();
        for row in 0..table.row_count() {
            let (time, known) = (times[row], known_times[row]);
            let is_needed = is_in_range(view, time, known)
                || self.ids.as_ref().is_some_and(|ids| ids.may_be_rival(view, time));
            if !is_needed || notices.value(row) {
                continue;
            }
            let may_repeat =
                self.copied.is_some_and(|(first, last)| (first..=last).contains(&known));
            if copies.value(row) && !may_repeat {
                continue;
            }
            let [log, offset] = log_places.as_ref().map_or([NONE; 2], |columns| {
                columns.each_ref().map(|column| column.get(row).unwrap_or(NONE))
            });
            let event = Provenance {
                time,
                known,
                origin: origins.get(row).unwrap_or(NONE),
                log,
                offset,
                load: loads.get(row).unwrap_or(NONE),
                load_part: load_parts.get(row).unwrap_or(NONE),
                declared: declared_times.as_ref().and_then(|times| times.get(row)).unwrap_or(NONE),
            };
            for (index, field) in fields.iter_mut().enumerate() {
                *field = values.value(index, row);
            }
            if may_repeat || merges_all_places {
                let place = [log, offset].map(i64::to_le_bytes);
                push_to_merge(
                    view,
                    MergeKind::SamePlace,
                    place.as_flattened(),
                    event,
                    &fields,
                    sink,
                )?;
            } else {
                let event = ReadEvent { event, fields: &mut fields, arena: &arena };
                self.route_event(view, event, &mut key, survey, sink)?;
            }
        }
        Ok(())
    }

    pub fn merge(
        &self,
        view: &Common,
        copies: &[&[u8]],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let kind = copies.first().and_then(|copy| copy.first());
        match &self.ids {
            Some(ids) if kind == Some(&(MergeKind::SameId as u8)) => {
                self.add_winners(view, ids, copies, survey, sink)
            }
            Some(_) | None => self.merge_same_place(view, copies, survey, sink),
        }
    }

    /// A field that is null in only some copies was erased, and the other copies have yet to
    /// follow.
    fn merge_same_place(
        &self,
        view: &Common,
        copies: &[&[u8]],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let arena = Arena::default();
        let mut have_equal_fields = true;
        let mut merged: Option<(Provenance, SmallVec<_, 8>)> = None;
        for copy in copies {
            let copy = EventCopy::decode(copy)?;
            let event = copy.event;
            let fields = copy.read_fields(self)?;
            have_equal_fields &= merged.as_ref().is_none_or(|(_, known)| *known == fields);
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
        if !have_equal_fields {
            self.fields.compute_again(event.time, &mut fields, &arena);
        }
        let event = ReadEvent { event, fields: &mut fields, arena: &arena };
        self.route_event(view, event, &mut EntityKey::new(), survey, sink)
    }

    /// Adds an event, unless it must first be compared with the others of its id.
    #[inline]
    fn route_event<'a>(
        &'a self,
        view: &Common,
        ReadEvent { event, fields, arena }: ReadEvent<'_, 'a>,
        key: &mut EntityKey,
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        if let Some(ids) = &self.ids {
            // An erased id is null, whether or not the maintenance has rewritten its file yet.
            if !self.apply_erasures(event, fields, arena) {
                return Ok(());
            }
            if let Some(id) = ids.find_id(event, fields) {
                return push_to_merge(view, MergeKind::SameId, id, event, fields, sink);
            }
            if !is_in_range(view, event.time, event.known) {
                return Ok(());
            }
        }
        self.add_event(view, ReadEvent { event, fields, arena }, key, survey, sink)
    }

    /// Adds an event to the timeline of its key, in each epoch in which it counts.
    #[inline]
    fn add_event<'a>(
        &'a self,
        view: &Common,
        ReadEvent { event, fields, arena }: ReadEvent<'_, 'a>,
        key: &mut EntityKey,
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        self.survey(view, event, fields, survey);
        if !self.erasure_rules.is_empty() && !self.apply_erasures(event, fields, arena) {
            return Ok(());
        }
        if !self.fill_key(key, event, fields) {
            return Ok(());
        }
        for (number, epoch) in self.list_epochs(event) {
            let Some(supply) = find_supply(epoch, event) else { continue };
            let visible = find_visible_time(view, event, supply, key);
            let counted = CountedEvent { event, fields, key, epoch: number, visible };
            self.push_changes(view, &counted, survey, sink)?;
        }
        Ok(())
    }

    /// Returns `false` if the event has no key, or still has an erased one, as `coalesce` can give.
    #[inline]
    pub(super) fn fill_key(
        &self,
        key: &mut EntityKey,
        event: Provenance,
        fields: &[Option<&[u8]>],
    ) -> bool {
        let values =
            self.key_fields.iter().map(|&field| (self.fields.type_of(field), fields[field]));
        let mut rules = self.erasure_rules.iter().filter(|rule| rule.has_computed_view_key);
        fill_key(key, values) && !rules.any(|rule| rule.covers(fields, event.time, event.known))
    }

    /// The epochs whose examples can have an event in their windows, with their numbers.
    #[inline]
    pub(super) fn list_epochs(
        &self,
        event: Provenance,
    ) -> impl Iterator<Item = (usize, &EventsEpoch)> {
        let expiry = event.time.saturating_add(self.reach);
        let ended = self.epochs.partition_point(|epoch| epoch.until <= event.time.min(event.known));
        self.epochs
            .iter()
            .enumerate()
            .skip(ended)
            .take_while(move |(_, epoch)| epoch.since <= expiry)
    }

    #[inline]
    pub(super) fn push_changes(
        &self,
        view: &Common,
        counted: &CountedEvent<'_>,
        survey: &Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let &CountedEvent { event, fields, key, epoch, visible } = counted;
        let time = event.time;
        let expiry = time.saturating_add(self.reach);
        let hash = view.hash(epoch, key);
        if visible < self.epochs[epoch].until {
            sink.push(Header::change(view.number, hash, visible, expiry), |out| {
                view.begin(EVENT, out);
                put_varint(epoch as u64, out);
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
        Ok(())
    }

    #[inline]
    pub(super) fn survey(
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
    fn apply_erasures<'a>(
        &'a self,
        event: Provenance,
        fields: &mut [Option<&'a [u8]>],
        arena: &'a Arena,
    ) -> bool {
        let recomputed = self.erasure_fields.as_ref().map(|erasure_fields| {
            let mut values: SmallVec<_, 8> = fields.iter().copied().collect();
            erasure_fields.compute_again(event.time, &mut values, arena);
            values
        });
        let keys = recomputed.as_deref().unwrap_or(fields);
        // One rule may blank the key by which another one finds the event.
        let rules = self.erasure_rules.iter();
        let rules: SmallVec<_, 4> =
            rules.filter(|rule| rule.covers(keys, event.time, event.known)).collect();
        for field in rules.iter().flat_map(|rule| &rule.blanked_fields) {
            fields[*field] = None;
        }
        if !rules.is_empty() {
            self.fields.compute_again(event.time, fields, arena);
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

/// Whether an event can count for any example.
#[inline]
pub(super) fn is_in_range(view: &Common, time: i64, known: i64) -> bool {
    time >= view.oldest && time.min(known) <= view.latest
}

/// Returns the supply of the event's time, if the event belongs to it.
#[inline]
pub(super) fn find_supply(epoch: &EventsEpoch, event: Provenance) -> Option<&Supply> {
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
pub(super) fn find_visible_time(
    view: &Common,
    event: Provenance,
    supply: &Supply,
    key: &EntityKey,
) -> i64 {
    let arrival = || view.arrivals.of_event(event.known, event.origin, key);
    match (view.arrivals.known, supply.load) {
        (Known::Event, _) => event.time + 1,
        (Known::Available, None) => arrival().max(event.time + 1),
        (Known::Available, Some(_)) => event
            .time
            .saturating_add(supply.known_after.max(1))
            .max(event.declared)
            .max(supply.known_at),
        (Known::Served, None) => arrival(),
        // A build contains its loads from the moment at which it is served. But a view's first build also stands
        // for the time before the view existed, when its loads may not have been written yet.
        (Known::Served, Some(_)) => event.known,
    }
}
