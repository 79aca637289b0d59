//! Records every event and every change of a run, and checks lookups against them.
//!
//! Each feature is a sum, and each event of a key adds 1 to another octal digit of that sum. A
//! lookup thus shows how often every single event has counted, so that a lost event cannot make up
//! for a repeated one.

mod copies;

use super::Loss;
use crate::{conflicts::REGIONS, regions::MultiRegionCoverage};
use anyhow::{Result, bail, ensure};
pub use copies::{Likeness, Outcome, TableRow};
use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
};

const DIGIT_BITS: usize = 3;
const MAX_DIGIT: i64 = (1 << DIGIT_BITS) - 1;
const EVENTS_PER_KEY: usize = 20;
/// Events go to this many keys at a time, until those keys have used all their digits.
const KEYS_PER_BLOCK: usize = 32;
const EVENTS_PER_BLOCK: usize = KEYS_PER_BLOCK * EVENTS_PER_KEY;
pub const ERASED_USER: usize = 3;
const MISSING: &str = "is missing";
const UNWANTED: &str = "must not count";
const REPEATED: &str = "is repeated";

/// The position of an event in the ledger, which determines its fields unless it is an equal copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventNumber(pub usize);

impl EventNumber {
    pub const FIELDS: [&str; 4] = ["user_id", "item_id", "kind", "amount"];

    /// The values of [`Self::FIELDS`].
    const fn values(self) -> [i64; 4] {
        let amount = 1 << (self.digit() * DIGIT_BITS);
        [self.user() as i64, self.item() as i64, self.kind() as i64, amount]
    }

    const fn digit(self) -> usize {
        self.0 % EVENTS_PER_BLOCK / KEYS_PER_BLOCK
    }

    const fn first_key(self) -> usize {
        self.0 / EVENTS_PER_BLOCK * KEYS_PER_BLOCK
    }

    const fn user(self) -> usize {
        self.first_key() + self.0 % KEYS_PER_BLOCK
    }

    const fn item(self) -> usize {
        self.first_key() + (self.0 + self.digit()) % KEYS_PER_BLOCK
    }

    const fn kind(self) -> usize {
        self.0 % 3
    }
}

/// The features of the run, in the order in which they are defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    OfUser,
    OfItem,
    /// Its filter is corrected from kind 0 to kind 1.
    Filtered,
    /// Its view is added during the faults.
    Added,
    /// Its view is added after the erasure and the loss.
    Last,
    /// The events of the erased user by item, which only a build can leave out.
    OfErasedUser,
}

impl Feature {
    pub const INITIAL: [Self; 3] = [Self::OfUser, Self::OfItem, Self::Filtered];

    pub const fn name(self) -> &'static str {
        match self {
            Self::OfUser => "users:total",
            Self::OfItem => "items:total",
            Self::Filtered => "items:filtered",
            Self::Added => "added:total",
            Self::Last => "latest:total",
            Self::OfErasedUser => "latest:of_erased_user",
        }
    }

    const fn is_keyed_by_user(self) -> bool {
        matches!(self, Self::OfUser | Self::Added)
    }

    /// How often an event has counted in the sums of all keys. `None` if its key is unavailable.
    fn read_count(self, sums: &[Option<i64>], number: EventNumber) -> Option<i64> {
        let key = if self.is_keyed_by_user() { number.user() } else { number.item() };
        Some((sums[key]? >> (number.digit() * DIGIT_BITS)) & MAX_DIGIT)
    }
}

/// A distinct count and a median, which are stored in the same row as [`Feature::Added`].
pub const SKETCHES: [&str; 2] = ["added:amounts", "added:median"];
/// The `n` of that distinct count.
const MAX_DISTINCT_AMOUNTS: usize = 8;

/// Checks that the [`SKETCHES`] of a key contain exactly the events that its sum shows.
pub fn check_sketches(sum: i64, distinct_count: Option<i64>, median: Option<f64>) -> Result<()> {
    let mut amounts = Vec::new();
    for shift in (0..EVENTS_PER_KEY).map(|digit| digit * DIGIT_BITS) {
        amounts.extend((0..(sum >> shift) & MAX_DIGIT).map(|_| 1_i64 << shift));
    }
    // A histogram keeps powers of two exactly.
    if let Some(expected) = amounts.get(amounts.len().saturating_sub(1) / 2) {
        ensure!(median == Some(*expected as f64), "the median of {amounts:?} is not {median:?}");
    }
    amounts.dedup();
    let expected = amounts.len().min(MAX_DISTINCT_AMOUNTS) as i64;
    ensure!(distinct_count == Some(expected), "{amounts:?} were counted as {distinct_count:?}");
    Ok(())
}

/// Something that changes the definitions or leads to a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    AddView,
    CorrectFilter,
    /// Replaces the events of these times.
    Load(Range<u64>),
    AddLastView,
    AddEventId,
    AddUnrelatedView,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    Client,
    Topic,
    /// The load with this index in [`Ledger::changes`].
    Load(usize),
}

/// Times are in microseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub struct SentEvent {
    pub sender: Sender,
    pub region: usize,
    pub time: u64,
    /// `None` while the outcome is unknown.
    pub accepted_at: Option<u64>,
    /// Whether another region has received the event, so that it must survive a loss.
    pub is_replicated: bool,
    /// The first event with the same id.
    pub id: EventNumber,
    /// The event whose other fields this one has.
    pub content: EventNumber,
    /// `None` unless a response has shown it, or a script knows it.
    pub outcome: Option<Outcome>,
    /// The writes that a gateway has forwarded to another region, or may have.
    pub open_attempts: u32,
}

impl SentEvent {
    /// The values of [`EventNumber::FIELDS`], and then the id.
    pub const fn values(&self) -> [i64; 5] {
        let [user, item, kind, amount] = self.content.values();
        [user, item, kind, amount, self.id.0 as i64]
    }

    /// Whether the event belongs to the last load of its time, or is live and has no such load.
    fn is_visible(&self, changes: &[Change]) -> bool {
        let covers_event =
            |change: &Change| matches!(change, Change::Load(period) if period.contains(&self.time));
        let own_load = match self.sender {
            Sender::Load(index) => Some(index),
            Sender::Client | Sender::Topic => None,
        };
        changes.iter().rposition(covers_event) == own_load
    }
}

/// A lookup of all keys. Times are in microseconds since 1970.
#[derive(Debug, Default)]
pub struct Lookup {
    pub region: usize,
    pub revision: u64,
    pub answered_at: u64,
    /// The sum of each key, or `None` if it is unavailable.
    pub columns: Vec<(Feature, Vec<Option<i64>>)>,
    /// How the [`SKETCHES`] of a key differ from its sum.
    pub sketch_mismatch: Option<String>,
    /// For each region, the time before which the sums must contain its events.
    pub complete_until: [u64; REGIONS.len()],
    pub has_unknown_staleness: bool,
    /// The events of the write whose token the lookup has sent.
    pub token_events: Vec<EventNumber>,
    /// Whether all events, changes and builds must have taken effect.
    pub is_final: bool,
}

#[derive(Default)]
pub struct Ledger {
    loss: Option<Loss>,
    pub events: Vec<SentEvent>,
    /// A change is listed before it is sent, and after the one before it has succeeded. Each
    /// generation therefore reflects the first few of them.
    pub changes: Vec<Change>,
    pub erasure_sent_at: Option<u64>,
    /// When the completion of each load was first requested, by its index in [`Self::changes`].
    pub loads_sent_at: BTreeMap<usize, u64>,
    pub coverage: MultiRegionCoverage,
    /// How many changes each feature is known to have reflected at a revision.
    served_changes: BTreeMap<(Feature, u64), usize>,
    /// The first event that was sent after the stream had got its `event_id`.
    first_identified: Option<EventNumber>,
    /// The further copies of each event that has some.
    copies: BTreeMap<EventNumber, Vec<EventNumber>>,
}

impl Ledger {
    pub(super) fn new(loss: Option<Loss>) -> Self {
        Self { loss, ..Self::default() }
    }

    pub fn add_event(&mut self, sender: Sender, region: usize, time: u64) -> EventNumber {
        let number = EventNumber(self.events.len());
        self.events.push(SentEvent {
            sender,
            region,
            time,
            accepted_at: None,
            is_replicated: false,
            id: number,
            content: number,
            outcome: None,
            open_attempts: 0,
        });
        number
    }

    /// The number of users, which is also the number of items.
    pub const fn key_count(&self) -> usize {
        EventNumber(self.events.len()).first_key() + KEYS_PER_BLOCK
    }

    pub fn features(&self) -> Vec<Feature> {
        let mut features = Feature::INITIAL.to_vec();
        if self.changes.contains(&Change::AddView) {
            features.push(Feature::Added);
        }
        if self.changes.contains(&Change::AddLastView) {
            features.extend([Feature::Last, Feature::OfErasedUser]);
        }
        features
    }

    /// Checks that each feature reflects the same changes for all keys, and no fewer than before.
    pub fn check(&mut self, lookup: &Lookup) -> Result<()> {
        let are_shards_readable = lookup.columns.iter().any(|(_, sums)| !sums.contains(&None));
        for (feature, sums) in &lookup.columns {
            let name = feature.name();
            ensure!(!lookup.is_final || !sums.contains(&None), "{name} stays unavailable");
            let earlier = self.served_changes.range((*feature, 0)..=(*feature, lookup.revision));
            let served = earlier.map(|(_, count)| *count).max();
            if sums.iter().all(Option::is_none) {
                let is_new = served.is_none() && !Feature::INITIAL.contains(feature);
                ensure!(is_new || !are_shards_readable, "{name} has become unavailable");
                continue;
            }
            let fewest = if lookup.is_final { self.changes.len() } else { served.unwrap_or(0) };
            let count = self.count_reflected_changes(lookup, *feature, sums, fewest)?;
            self.served_changes.insert((*feature, lookup.revision), count);
            self.coverage.switches += usize::from(!lookup.is_final && count > fewest);
        }
        self.coverage.honoured_tokens += usize::from(!lookup.token_events.is_empty());
        self.coverage.unknown_staleness += usize::from(lookup.has_unknown_staleness);
        self.coverage.staleness_claims += usize::from(!lookup.has_unknown_staleness);
        // After a loss, the staleness also passes the events that are gone.
        if are_shards_readable && self.loss.is_some_and(|loss| lookup.answered_at < loss.at) {
            for event in self.events.iter_mut().filter(|event| event.region != lookup.region) {
                event.is_replicated |= lookup.covers(event);
            }
        }
        Ok(())
    }

    /// Finds the smallest number of changes, from `fewest` on, that explains the sums.
    fn count_reflected_changes(
        &self,
        lookup: &Lookup,
        feature: Feature,
        sums: &[Option<i64>],
        fewest: usize,
    ) -> Result<usize> {
        let mut mismatches = Vec::new();
        for change_count in fewest..=self.changes.len() {
            let changes = &self.changes[..change_count];
            let find_mismatch = |number: EventNumber| {
                let verdict = if self.is_identified(number) {
                    self.judge_copies(lookup, feature, sums, changes, number)?
                } else {
                    self.judge_event(lookup, feature, sums, changes, number)?
                };
                let index = number.0;
                let copies: Vec<_> = self.list_copies(number).collect();
                Some(format!("after {change_count} changes, event {index} ({copies:?}) {verdict}"))
            };
            match (0..sums.len() * EVENTS_PER_KEY).map(EventNumber).find_map(find_mismatch) {
                Some(mismatch) => mismatches.push(mismatch),
                None => return Ok(change_count),
            }
        }
        bail!("{} fits none of {:?}: {}", feature.name(), self.changes, mismatches.join("; "));
    }

    /// Says what is wrong with the count of an event without an id.
    fn judge_event(
        &self,
        lookup: &Lookup,
        feature: Feature,
        sums: &[Option<i64>],
        changes: &[Change],
        number: EventNumber,
    ) -> Option<&'static str> {
        match feature.read_count(sums, number)? {
            count if self.allowed_counts(lookup, feature, changes, number).contains(&count) => None,
            0 => Some(MISSING),
            1 => Some(UNWANTED),
            _ => Some(REPEATED),
        }
    }

    /// Whether an event passes the feature's filter, and is not hidden by a load.
    fn is_selected(&self, feature: Feature, changes: &[Change], number: EventNumber) -> bool {
        self.events.get(number.0).is_some_and(|event| event.is_visible(changes))
            && self.passes_filter(feature, changes, number)
    }

    fn passes_filter(&self, feature: Feature, changes: &[Change], number: EventNumber) -> bool {
        match feature {
            Feature::Filtered => {
                number.kind() == usize::from(changes.contains(&Change::CorrectFilter))
            }
            Feature::OfErasedUser => self.erasure_sent_at.is_none() && number.user() == ERASED_USER,
            Feature::OfUser | Feature::OfItem | Feature::Added | Feature::Last => true,
        }
    }

    const fn is_erased(&self, feature: Feature, number: EventNumber) -> bool {
        self.erasure_sent_at.is_some() && feature.is_keyed_by_user() && number.user() == ERASED_USER
    }

    /// Whether an event of the erased user may reach the last view through a follower, which knows
    /// no erasures. Only the next build removes it.
    fn may_follow_erasure(&self, number: EventNumber) -> bool {
        let is_late = |event: &SentEvent| match event.sender {
            Sender::Topic => true,
            Sender::Client => event.accepted_at.is_none_or(|at| Some(at) >= self.erasure_sent_at),
            Sender::Load(_) => false,
        };
        number.user() == ERASED_USER && self.events.get(number.0).is_some_and(is_late)
    }

    /// Whether a live event may have arrived after a load of its time that is not among `changes`. Such
    /// an event is superseded, so it need not count even before lookups switch to that load.
    fn may_be_superseded(&self, event: &SentEvent, changes: &[Change]) -> bool {
        self.loads_sent_at.range(changes.len()..).any(|(index, sent_at)| {
            let is_late = match event.sender {
                Sender::Topic => true,
                Sender::Client => event.accepted_at.is_none_or(|at| at >= *sent_at),
                Sender::Load(_) => false,
            };
            is_late && matches!(&self.changes[*index], Change::Load(times) if times.contains(&event.time))
        })
    }

    fn allowed_counts(
        &self,
        lookup: &Lookup,
        feature: Feature,
        changes: &[Change],
        number: EventNumber,
    ) -> RangeInclusive<i64> {
        if feature == Feature::OfErasedUser && self.may_follow_erasure(number) {
            return 0..=1;
        }
        let is_erased = self.is_erased(feature, number);
        if !self.is_selected(feature, changes, number) || (is_erased && lookup.is_final) {
            return 0..=0;
        }
        let event = &self.events[number.0];
        let mut is_required = lookup.covers(event) || lookup.token_events.contains(&number);
        is_required &= !self.may_be_superseded(event, changes);
        let mut may_repeat = false;
        if let Some(loss) = self.loss
            && loss.region == event.region
            && loss.at <= lookup.answered_at
        {
            if event.sender == Sender::Topic {
                // Other regions learn of the loss late.
                is_required &= lookup.is_final || lookup.region == loss.region;
            } else {
                // A shard that loses data also forgets the ids of its requests.
                is_required = event.is_replicated && lookup.is_final;
                may_repeat = !loss.is_whole_region;
            }
        }
        i64::from(is_required && !is_erased)..=if may_repeat { MAX_DIGIT } else { 1 }
    }

    /// Checks that each event counts in all views of all regions or in none, whatever its outcome.
    pub fn check_agreement(&self, lookups: &[Lookup]) -> Result<()> {
        for (index, event) in self.events.iter().enumerate() {
            let number = EventNumber(index);
            let mut counts = BTreeMap::new();
            for lookup in lookups {
                for (feature, sums) in &lookup.columns {
                    if self.is_selected(*feature, &self.changes, number)
                        && !self.is_erased(*feature, number)
                    {
                        let place = (feature.name(), REGIONS[lookup.region]);
                        counts.insert(feature.read_count(sums, number), place);
                    }
                }
            }
            ensure!(
                counts.len() <= 1,
                "event {index} ({event:?}, {counts:?}) differs between views"
            );
        }
        Ok(())
    }
}

impl Lookup {
    /// Whether the lookup claims to be fresh enough to contain an event.
    fn covers(&self, event: &SentEvent) -> bool {
        event.accepted_at.is_some_and(|at| self.is_final || at < self.complete_until[event.region])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fresh lookup in which the first events have these counts.
    pub(super) fn look_up(counts: [i64; 2]) -> Lookup {
        let mut sums = counts.map(Some).to_vec();
        sums.resize(KEYS_PER_BLOCK, Some(0));
        let columns = vec![(Feature::OfUser, sums)];
        Lookup { columns, complete_until: [100; REGIONS.len()], ..Lookup::default() }
    }

    #[test]
    fn load_must_replace_its_period_at_one_moment_and_for_good() {
        let mut ledger = Ledger::new(None);
        for sender in [Sender::Client, Sender::Load(0)] {
            let number = ledger.add_event(sender, 0, 5);
            ledger.events[number.0].accepted_at = Some(50);
        }
        ledger.changes.push(Change::Load(0..10));
        ledger.check(&look_up([1, 0])).unwrap();
        for wrong in [[0, 0], [1, 1], [2, 0]] {
            assert!(ledger.check(&look_up(wrong)).is_err(), "{wrong:?}");
        }
        ledger.check(&look_up([0, 1])).unwrap();
        assert!(ledger.check(&look_up([1, 0])).is_err());
    }

    #[test]
    fn only_an_event_that_follows_a_load_may_be_missing_before_its_switch() {
        for (accepted_at, may_be_missing) in [(59, false), (60, true)] {
            let mut ledger = Ledger::new(None);
            for (sender, at) in [(Sender::Client, accepted_at), (Sender::Load(0), 50)] {
                let number = ledger.add_event(sender, 0, 5);
                ledger.events[number.0].accepted_at = Some(at);
            }
            ledger.changes.push(Change::Load(0..10));
            ledger.loads_sent_at.insert(0, 60);
            assert_eq!(ledger.check(&look_up([0, 0])).is_ok(), may_be_missing);
        }
    }

    #[test]
    fn event_with_an_unknown_outcome_must_count_everywhere_or_nowhere() {
        let mut ledger = Ledger::new(None);
        ledger.add_event(Sender::Client, 0, 5);
        let lookups = [look_up([0, 0]), look_up([1, 0])];
        assert!(lookups.iter().all(|lookup| ledger.check(lookup).is_ok()));
        assert!(ledger.check_agreement(&lookups).is_err());
    }
}
