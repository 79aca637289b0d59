//! The ledger's rules for a stream with an `event_id`.
//!
//! Each copy of an event has its own entry. An equal copy adds to the digit of its original, and a
//! different copy to its own, so the sums also show which copy has won.

use super::{
    Change, EventNumber, Feature, Ledger, Lookup, MAX_DIGIT, MISSING, REPEATED, Sender, SentEvent,
    UNWANTED,
};
use crate::conflicts::REGIONS;
use anyhow::{Context as _, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};

/// How a copy compares with its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Likeness {
    Equal,
    /// Only the id and the time are the same. The original must be accepted first.
    Simultaneous,
    /// Only the id is the same.
    Earlier,
    Later,
}

/// What a region has done with a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Stored,
    Duplicate,
}

/// An event in the stream's table. The order of rows is that in which they win.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableRow {
    pub time: i64,
    pub known_time: i64,
    pub origin: i64,
    pub is_loaded: bool,
    /// As in [`SentEvent::values`].
    pub values: [i64; 5],
}

impl SentEvent {
    const fn is_loaded(&self) -> bool {
        matches!(self.sender, Sender::Load(_))
    }

    /// Whether any region may have accepted the event.
    const fn may_be_forwarded(&self) -> bool {
        self.open_attempts > 0 && !self.is_loaded()
    }
}

impl Ledger {
    /// Says that the stream drops the duplicates of all further events.
    pub fn begin_ids(&mut self) {
        self.first_identified = Some(EventNumber(self.events.len()));
    }

    pub const fn has_ids(&self) -> bool {
        self.first_identified.is_some()
    }

    pub(super) fn is_identified(&self, number: EventNumber) -> bool {
        number.0 < self.events.len() && self.first_identified.is_some_and(|first| first <= number)
    }

    /// The live events that are the first with their ids, from the newest to the oldest.
    pub fn list_originals(&self) -> impl Iterator<Item = &SentEvent> {
        let events = self.events.iter().enumerate().rev();
        events
            .filter(|(index, event)| event.id.0 == *index && !event.is_loaded())
            .map(|(_, event)| event)
            .take_while(|event| self.is_identified(event.id))
    }

    pub fn add_copy(
        &mut self,
        original: EventNumber,
        likeness: Likeness,
        sender: Sender,
        region: usize,
    ) -> EventNumber {
        let SentEvent { time, id, content, .. } = self.events[original.0];
        // No two copies get the same time by chance, because wrong clocks would decide between them.
        let shift = self.events.len() as u64;
        let time = match likeness {
            Likeness::Equal | Likeness::Simultaneous => time,
            Likeness::Earlier => time - shift,
            Likeness::Later => time + shift,
        };
        let number = self.add_event(sender, region, time);
        let copy = &mut self.events[number.0];
        copy.id = id;
        if likeness == Likeness::Equal {
            copy.content = content;
        }
        self.copies.entry(id).or_default().push(number);
        number
    }

    /// An event, followed by its copies if it is the first with its id.
    pub(super) fn list_copies(&self, number: EventNumber) -> impl Iterator<Item = &SentEvent> {
        let copies = self.copies.get(&number).into_iter().flatten();
        self.events.get(number.0).into_iter().chain(copies.map(|copy| &self.events[copy.0]))
    }

    /// Says what is wrong with the counts of an event and its copies.
    pub(super) fn judge_copies(
        &self,
        lookup: &Lookup,
        feature: Feature,
        sums: &[Option<i64>],
        changes: &[Change],
        number: EventNumber,
    ) -> Option<&'static str> {
        let event = &self.events[number.0];
        if event.content != number && feature.read_count(sums, number)? > 0 {
            return Some(UNWANTED);
        }
        if event.id != number {
            return None;
        }
        let visible: Vec<_> =
            self.list_copies(number).filter(|copy| copy.is_visible(changes)).collect();
        let mut rivals = visible.clone();
        rivals.retain(|copy| self.may_be_stored(lookup, copy));
        let contents: BTreeSet<_> = self.list_copies(number).map(|copy| copy.content).collect();
        let mut total = 0;
        for content in contents {
            let count = feature.read_count(sums, content)?;
            if count == 0 {
                continue;
            }
            let mut holders = rivals.clone();
            holders.retain(|copy| copy.content == content);
            if holders.is_empty() || !self.passes_filter(feature, changes, content) {
                return Some(UNWANTED);
            }
            if count > self.find_max_count(lookup, &holders) {
                return Some(REPEATED);
            }
            if lookup.is_final && self.has_lost(lookup, holders[0], &rivals) {
                return Some(UNWANTED);
            }
            total += count;
        }
        if total > self.find_max_count(lookup, &rivals) {
            return Some(REPEATED);
        }
        let is_missing = total == 0
            && !rivals.is_empty()
            && rivals.iter().all(|copy| self.passes_filter(feature, changes, copy.content))
            && !rivals.iter().any(|copy| self.may_be_superseded(copy, changes))
            && self.is_required(lookup, &visible, &rivals);
        if is_missing { Some(MISSING) } else { None }
    }

    /// Whether a loss may have taken a copy, or the id that made it a duplicate.
    fn is_at_risk(&self, lookup: &Lookup, copy: &SentEvent) -> bool {
        self.loss.is_some_and(|loss| {
            loss.at <= lookup.answered_at && (loss.region == copy.region || copy.may_be_forwarded())
        })
    }

    fn may_be_stored(&self, lookup: &Lookup, copy: &SentEvent) -> bool {
        copy.outcome != Some(Outcome::Duplicate)
            || copy.may_be_forwarded()
            || self.is_at_risk(lookup, copy)
    }

    /// Until the losers are retracted, one copy from each region can count.
    fn find_max_count(&self, lookup: &Lookup, copies: &[&SentEvent]) -> i64 {
        if lookup.is_final {
            return 1;
        }
        if copies.iter().any(|copy| self.is_at_risk(lookup, copy)) {
            return MAX_DIGIT;
        }
        if copies.iter().any(|copy| copy.may_be_forwarded()) {
            return REGIONS.len() as i64;
        }
        let regions: BTreeSet<_> = copies.iter().map(|copy| copy.region).collect();
        regions.len() as i64
    }

    /// Whether a region has certainly kept a different copy with a smaller rank.
    fn has_lost(&self, lookup: &Lookup, copy: &SentEvent, rivals: &[&SentEvent]) -> bool {
        rivals.iter().any(|rival| {
            rival.outcome == Some(Outcome::Stored)
                && !self.is_at_risk(lookup, rival)
                && (rival.time, rival.content) < (copy.time, copy.content)
        })
    }

    /// Whether some copy must count. The `rivals` are those of the `copies` that may be stored.
    fn is_required(&self, lookup: &Lookup, copies: &[&SentEvent], rivals: &[&SentEvent]) -> bool {
        if lookup.is_final {
            return copies.iter().any(|copy| {
                let is_replicated = copy.is_replicated
                    && copy.outcome == Some(Outcome::Stored)
                    && !copy.may_be_forwarded();
                let has_survived =
                    !self.is_at_risk(lookup, copy) || copy.sender == Sender::Topic || is_replicated;
                copy.accepted_at.is_some() && has_survived
            });
        }
        if copies.iter().any(|copy| copy.may_be_forwarded() || self.is_at_risk(lookup, copy)) {
            return false;
        }
        let has_token = |copy: &SentEvent| {
            lookup.token_events.iter().any(|number| std::ptr::eq(&self.events[number.0], copy))
        };
        let is_due = |copy: &SentEvent| lookup.covers(copy) || has_token(copy);
        let has_winner = rivals.iter().all(|rival| is_due(rival));
        let has_only_origin = copies
            .iter()
            .any(|copy| is_due(copy) && rivals.iter().all(|rival| rival.region == copy.region));
        // Different copies can have different keys, which a lookup does not read at one moment.
        let has_own_copy = rivals.iter().any(|copy| {
            copy.region == lookup.region
                && copy.outcome == Some(Outcome::Stored)
                && is_due(copy)
                && rivals.iter().all(|rival| rival.content == copy.content)
        });
        has_winner || has_only_origin || has_own_copy
    }

    /// Checks that the winners among the table's rows are the events that a final lookup counts.
    pub fn check_table(&self, rows: &BTreeSet<TableRow>, lookup: &Lookup) -> Result<()> {
        let mut winners = BTreeMap::new();
        for row in rows {
            let [.., id] = row.values;
            let is_sent = |copy: &&SentEvent| {
                (copy.time.cast_signed(), copy.is_loaded(), copy.values())
                    == (row.time, row.is_loaded, row.values)
            };
            let sent: Vec<_> = self.list_copies(EventNumber(id as usize)).filter(is_sent).collect();
            ensure!(!sent.is_empty(), "the table contains {row:?}, which nobody has sent");
            if let Some(copy) = sent.iter().find(|copy| copy.is_visible(&self.changes)) {
                winners.entry(id).or_insert(copy.content);
            }
        }
        let winners: BTreeSet<_> = winners.into_values().collect();
        let (feature, sums) = &lookup.columns[0];
        for number in (0..self.events.len()).map(EventNumber) {
            let served = feature.read_count(sums, number).context("a key is unavailable")?;
            let archived = i64::from(winners.contains(&number));
            ensure!(
                served == archived,
                "{number:?} counts {served} times in lookups, and {archived} times in the table"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regions::streams::ledger::tests::look_up;

    /// Regions 0 and 1 have both stored a copy, and region 1 has the second one.
    fn create_rivals(likeness: Likeness) -> Ledger {
        let mut ledger = Ledger::new(None);
        ledger.begin_ids();
        let original = ledger.add_event(Sender::Client, 0, 5);
        ledger.add_copy(original, likeness, Sender::Client, 1);
        for event in &mut ledger.events {
            event.accepted_at = Some(50);
            event.outcome = Some(Outcome::Stored);
        }
        ledger
    }

    fn look_up_finally(counts: [i64; 2]) -> Lookup {
        Lookup { is_final: true, ..look_up(counts) }
    }

    #[test]
    fn equal_copies_count_once_per_region_at_first_and_once_in_the_end() {
        let mut ledger = create_rivals(Likeness::Equal);
        let early = [0, 1, 2, 3].map(|count| ledger.check(&look_up([count, 0])).is_ok());
        assert_eq!(early, [false, true, true, false]);
        let last = [0, 1, 2].map(|count| ledger.check(&look_up_finally([count, 0])).is_ok());
        assert_eq!(last, [false, true, false]);
    }

    #[test]
    fn only_the_region_of_a_copy_must_count_it_before_the_winner_is_known() {
        let mut ledger = create_rivals(Likeness::Equal);
        let lookup = |region| Lookup { region, complete_until: [0, 100, 0], ..look_up([0, 0]) };
        assert!(ledger.check(&lookup(1)).is_err());
        assert!(ledger.check(&lookup(2)).is_ok());
    }

    #[test]
    fn earliest_copy_must_win_in_lookups_and_in_the_table() {
        let mut ledger = create_rivals(Likeness::Earlier);
        let verdicts = [[0, 1], [1, 0], [1, 1], [0, 0]]
            .map(|counts| ledger.check(&look_up_finally(counts)).is_ok());
        assert_eq!(verdicts, [true, false, false, false]);

        let to_row = |event: &SentEvent| TableRow {
            time: event.time.cast_signed(),
            known_time: 50,
            origin: event.region as i64,
            is_loaded: false,
            values: event.values(),
        };
        let mut rows: BTreeSet<_> = ledger.events.iter().map(to_row).collect();
        ledger.check_table(&rows, &look_up([0, 1])).unwrap();
        rows.pop_first();
        assert!(ledger.check_table(&rows, &look_up([0, 1])).is_err());
    }
}
