//! Keeps the winning change of each feature of one key, and answers as a gateway does.

use super::{
    BACKFILLED, CORRECTED, RowHistory, WRITE,
    change::{Version, read_cell},
};
use crate::{
    coverage::{Coverage, Reason},
    error::Result,
    output::Found,
    record::read_number,
    spec::NEVER,
};
use proto::{codec::ByteReader, combine::combine, schema::Combine};

pub(crate) struct RowSweep {
    slots: Vec<Slot>,
    /// The event time of the rows that the coverage was told of last, and the first known time of their backfills.
    late_rows: Option<(i64, i64)>,
    /// Until this time, a backfill that expired before it was known would still have been served.
    expired_until: i64,
    corrected: Option<i64>,
}

#[derive(Default, Clone)]
struct Slot {
    winner: Option<Version>,
    is_null: bool,
    value: Vec<u8>,
    /// The newest event time of which the slot has a write but no backfill, and the same without the last rows.
    written: Option<i64>,
    written_before: Option<i64>,
    backfilled: Option<i64>,
}

impl Slot {
    /// Two rows with one version usually repeat each other. If not, their order must not matter.
    #[inline]
    fn offer(&mut self, version: Version, value: Option<&[u8]>) {
        if self.winner.is_some_and(|winner| (version, value) <= (winner, self.value())) {
            return;
        }
        self.winner = Some(version);
        self.is_null = value.is_none();
        self.value.clear();
        self.value.extend_from_slice(value.unwrap_or_default());
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        if self.is_null { None } else { Some(&self.value) }
    }

    #[inline]
    fn is_served(&self, oldest: i64) -> bool {
        self.winner.is_some_and(|winner| !winner.is_deletion && winner.event_time >= oldest)
    }

    /// It is no mistake to write a row that was also backfilled.
    fn note_late_row(&mut self, event_time: i64, is_backfill: bool) {
        let time = Some(event_time);
        if is_backfill {
            self.backfilled = time;
            if self.written == time {
                self.written = self.written_before;
            }
        } else if self.backfilled != time && self.written != time {
            self.written_before = std::mem::replace(&mut self.written, time);
        }
    }

    /// Whether an example would get the value of a row with this event time, if it could see that row.
    #[inline]
    fn would_lose_to(&self, event_time: Option<i64>, unexpired: i64) -> bool {
        let own = self.winner.map_or(0, |winner| winner.event_time);
        event_time.is_some_and(|time| time > own && time >= unexpired)
    }
}

impl RowSweep {
    pub fn new(history: &RowHistory) -> Self {
        let slots = vec![Slot::default(); history.slots.last().map_or(0, |last| last.end)];
        Self { slots, late_rows: None, expired_until: -NEVER, corrected: None }
    }

    pub fn reset(&mut self) {
        for slot in &mut self.slots {
            (slot.winner, slot.written, slot.backfilled) = (None, None, None);
        }
        (self.late_rows, self.expired_until, self.corrected) = (None, -NEVER, None);
    }

    pub fn add(
        &mut self,
        history: &RowHistory,
        kind: u8,
        time: i64,
        mut payload: ByteReader<'_>,
    ) -> Result {
        match kind {
            WRITE => self.add_write(history, time, payload),
            CORRECTED => {
                self.corrected = self.corrected.max(Some(read_number(&mut payload, 0)?));
                Ok(())
            }
            _ => self.add_late_row(history, time, kind == BACKFILLED, payload),
        }
    }

    fn add_write(
        &mut self,
        history: &RowHistory,
        time: i64,
        mut payload: ByteReader<'_>,
    ) -> Result {
        let version = Version::decode(&mut payload, time)?;
        if version.is_deletion {
            for slot in &mut self.slots {
                slot.offer(version, None);
            }
            return Ok(());
        }
        let region = payload.varint_as()?;
        for feature in 0..history.slots.len() {
            if let Some(value) = read_cell(&mut payload)?
                && let Some(slot) = history.find_slot(feature, region)
            {
                self.slots[slot].offer(version, value);
            }
        }
        Ok(())
    }

    fn add_late_row(
        &mut self,
        history: &RowHistory,
        time: i64,
        is_backfill: bool,
        mut payload: ByteReader<'_>,
    ) -> Result {
        let known = read_number(&mut payload, time)?;
        let region = payload.varint_as()?;
        let event_time = time - 1;
        let set = (0..history.slots.len()).zip(payload.rest()).filter(|(_, is_set)| **is_set != 0);
        for slot in set.filter_map(|(feature, _)| history.find_slot(feature, region)) {
            self.slots[slot].note_late_row(event_time, is_backfill);
        }
        if is_backfill {
            // It is no mistake either to restate a row that came in time.
            match &mut self.late_rows {
                Some((own, first_known)) if *own == event_time => {
                    *first_known = known.min(*first_known);
                }
                _ => {
                    self.note_expired_backfills(history);
                    self.late_rows = Some((event_time, known));
                }
            }
        }
        Ok(())
    }

    fn note_expired_backfills(&mut self, history: &RowHistory) {
        if let Some(((event_time, known), ttl)) = self.late_rows.take().zip(history.spec.ttl)
            && known - event_time >= ttl
        {
            self.expired_until = self.expired_until.max(known.saturating_add(ttl));
        }
    }

    pub fn read(
        &mut self,
        history: &RowHistory,
        coverage: &[Coverage],
        time: i64,
        mut emit: impl FnMut(usize, Found<'_>),
    ) {
        self.note_expired_backfills(history);
        let spec = &history.spec;
        let unexpired = spec.ttl.map_or(0, |ttl| time.saturating_sub(ttl));
        // Older values had expired at the example's time, or had been purged under a shorter TTL.
        let purge = spec.purges.iter().rfind(|(since, _)| *since <= time);
        let oldest = purge.map_or(unexpired, |(_, purged_before)| unexpired.max(*purged_before));
        let can_expire = spec.ttl.is_some() || !spec.purges.is_empty();
        let not_found = if can_expire { Reason::NotFoundOrExpired } else { Reason::NotFound };
        let corrected = self.corrected.filter(|corrected| *corrected < time);

        for (column, (feature, coverage)) in spec.features.iter().zip(coverage).enumerate() {
            let slots = &self.slots[history.slots[column].clone()];
            let served = || slots.iter().filter(|slot| slot.is_served(oldest));
            let is_served = served().next().is_some();
            let mut values = served().filter_map(Slot::value);
            let combined;
            let value = if feature.combine == Combine::Latest {
                values.next()
            } else {
                let ty = history.types[column];
                combined = combine(ty, feature.combine, values.map(to_word));
                combined.as_ref().and_then(|word| word.get(..ty.width()?))
            };
            let takes_default = if feature.default_for_null { value.is_none() } else { !is_served };
            let reason = if is_served && takes_default {
                Reason::NullValue
            } else if slots.iter().any(|slot| slot.would_lose_to(corrected, unexpired)) {
                Reason::CorrectedAfterRetention
            } else if time < coverage.history_start {
                Reason::BeforeHistory
            } else if time < coverage.first_write
                && slots.iter().any(|slot| slot.would_lose_to(slot.written, unexpired))
            {
                Reason::WrittenLater
            } else if is_served {
                Reason::Complete
            } else {
                let missing =
                    if time <= self.expired_until { Reason::KnownAfterTtl } else { not_found };
                coverage.find_period(time).unwrap_or(missing)
            };
            emit(column, Found { value, takes_default, reason });
        }
    }
}

/// Puts a number into the low bytes of a word.
fn to_word(bytes: &[u8]) -> [u8; 8] {
    let mut word = [0; 8];
    for (own, byte) in word.iter_mut().zip(bytes) {
        *own = *byte;
    }
    word
}
