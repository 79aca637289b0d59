//! The data of views that the store needs: the short numbers that index entries use, the expiry
//! watermarks, and the longest lateness of events. The definitions of views are in the registry.

use proto::{id::ViewId, time::EventTime};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

/// The number of a view in the index of this process. It is not stored: each hint file has its own
/// table of views.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ViewNumber(pub(crate) u16);

impl ViewNumber {
    /// The views beyond 2,047 at a time share this number; only the record tells which of them a row
    /// belongs to.
    pub(crate) const SHARED: Self = Self(2_047);
}

/// The views that the store has seen, with their numbers.
#[derive(Debug, Default)]
pub(crate) struct ViewTable {
    numbers: BTreeMap<ViewId, ViewNumber>,
    /// The view and the policy of each number.
    slots: Vec<(ViewId, PurgePolicy)>,
    /// The numbers of dropped views that rows may still have, each with the time since which no further row gets it.
    retired: BTreeMap<ViewNumber, u64>,
    /// The numbers that nothing has any more, the oldest first.
    free: VecDeque<ViewNumber>,
    /// Of the views without a number of their own. A removed view keeps its watermark for ever, but after a restart
    /// it takes a number only if it still has rows.
    other_policies: BTreeMap<ViewId, PurgePolicy>,
}

/// Which rows and tombstones of a view can be purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PurgePolicy {
    /// Rows with an earlier event time no longer exist.
    pub(crate) expiry_watermark: EventTime,
    /// The longest time after its event time at which a row may still arrive. If there is no limit
    /// (`None`), tombstones are never collected.
    pub(crate) longest_lateness: Option<Duration>,
}

impl ViewTable {
    /// The number of `view`. A new view gets the next free number.
    pub(crate) fn assign_number(&mut self, view: ViewId) -> ViewNumber {
        if let Some(number) = self.numbers.get(&view) {
            return *number;
        }
        let number = match u16::try_from(self.slots.len()) {
            Ok(next) if next < ViewNumber::SHARED.0 => {
                self.slots.push((view, PurgePolicy::default()));
                ViewNumber(next)
            }
            _ => self.free.pop_front().unwrap_or(ViewNumber::SHARED),
        };
        if let Some(slot) = self.slots.get_mut(usize::from(number.0)) {
            *slot = (view, self.other_policies.remove(&view).unwrap_or_default());
        }
        self.numbers.insert(view, number);
        number
    }

    /// Takes their numbers from the views that were dropped, and returns these views. A late row gets a new number.
    pub(crate) fn retire_dropped_views(&mut self, now_millis: u64) -> Vec<ViewId> {
        let slots = &self.slots;
        let is_dropped = |_: &ViewId, number: &mut ViewNumber| {
            slots
                .get(usize::from(number.0))
                .is_some_and(|(_, policy)| policy.expiry_watermark == EventTime::MAX)
        };
        let retire = |(view, number): (ViewId, ViewNumber)| {
            self.other_policies.insert(view, slots[usize::from(number.0)].1);
            self.retired.insert(number, now_millis);
            view
        };
        self.numbers.extract_if(.., is_dropped).map(retire).collect()
    }

    /// Whether a quarter of all numbers can still be assigned.
    pub(crate) fn has_spare_numbers(&self) -> bool {
        self.slots.len() - self.free.len() < usize::from(ViewNumber::SHARED.0) / 4 * 3
    }

    pub(crate) fn numbers_retired_before(&self, millis: u64) -> BTreeSet<ViewNumber> {
        self.retired.iter().filter(|(_, at)| **at < millis).map(|(number, _)| *number).collect()
    }

    /// Lets other views have a retired number.
    pub(crate) fn release(&mut self, number: ViewNumber) {
        self.free.extend(self.retired.remove(&number).map(|_| number));
    }

    /// The number of `view`, if the view was seen before.
    pub(crate) fn find_number(&self, view: ViewId) -> Option<ViewNumber> {
        self.numbers.get(&view).copied()
    }

    /// The purge policy of `view`.
    pub(crate) fn purge_policy(&self, view: ViewId) -> PurgePolicy {
        match self.numbers.get(&view) {
            Some(&ViewNumber::SHARED) | None => {
                self.other_policies.get(&view).copied().unwrap_or_default()
            }
            Some(number) => self.slots[usize::from(number.0)].1,
        }
    }

    /// The purge policy of the view with this number; `None` if several views share the number.
    pub(crate) fn purge_policy_of_number(&self, number: ViewNumber) -> Option<PurgePolicy> {
        self.slots.get(usize::from(number.0)).map(|(_, policy)| *policy)
    }

    /// Raises the expiry watermark of `view`. Returns whether it changed.
    pub(crate) fn raise_expiry_watermark(&mut self, view: ViewId, watermark: EventTime) -> bool {
        let policy = self.purge_policy_mut(view);
        let is_higher = watermark > policy.expiry_watermark;
        policy.expiry_watermark = policy.expiry_watermark.max(watermark);
        is_higher
    }

    pub(crate) fn set_longest_lateness(&mut self, view: ViewId, max_late: Option<Duration>) {
        self.assign_number(view);
        self.purge_policy_mut(view).longest_lateness = max_late;
    }

    fn purge_policy_mut(&mut self, view: ViewId) -> &mut PurgePolicy {
        match self.numbers.get(&view) {
            Some(&ViewNumber::SHARED) | None => self.other_policies.entry(view).or_default(),
            Some(number) => &mut self.slots[usize::from(number.0)].1,
        }
    }

    /// All views that the store has seen, except those that were dropped some time ago.
    pub(crate) fn ids(&self) -> Vec<ViewId> {
        self.numbers.keys().copied().collect()
    }

    /// The expiry watermarks that are set, by view.
    pub(crate) fn expiry_watermarks(&self) -> Vec<(ViewId, EventTime)> {
        BTreeSet::from_iter(self.numbers.keys().chain(self.other_policies.keys()))
            .into_iter()
            .map(|view| (*view, self.purge_policy(*view).expiry_watermark))
            .filter(|(_, watermark)| *watermark > EventTime::default())
            .collect()
    }

    /// The view of each number.
    pub(crate) fn views_by_number(&self) -> Vec<ViewId> {
        self.slots.iter().map(|(view, _)| *view).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_takes_no_number_and_stays_when_the_view_gets_one() {
        let mut views = ViewTable::default();
        for id in 0..3_000 {
            views.raise_expiry_watermark(ViewId(id), EventTime::MAX);
        }
        let number = views.assign_number(ViewId(2_500));
        assert_eq!(views.views_by_number(), [ViewId(2_500)]);
        assert_eq!(views.purge_policy_of_number(number).unwrap().expiry_watermark, EventTime::MAX);
        assert_eq!(views.expiry_watermarks().len(), 3_000);
    }

    #[test]
    fn views_beyond_the_last_number_share_it_but_have_their_own_expiry_watermarks() {
        let mut views = ViewTable::default();
        for id in 0..2_050 {
            views.assign_number(ViewId(id));
        }
        assert_eq!(views.find_number(ViewId(2_046)), Some(ViewNumber(2_046)));
        assert_eq!(views.find_number(ViewId(2_048)), Some(ViewNumber::SHARED));
        assert!(views.raise_expiry_watermark(ViewId(2_048), EventTime::saturating(9)));
        assert!(
            !views.raise_expiry_watermark(ViewId(2_048), EventTime::saturating(8)),
            "expiry watermarks never fall"
        );
        assert_eq!(views.purge_policy(ViewId(2_048)).expiry_watermark.micros(), 9);
        assert_eq!(views.purge_policy(ViewId(2_049)).expiry_watermark.micros(), 0);
        assert_eq!(views.purge_policy_of_number(ViewNumber::SHARED), None);
        assert_eq!(views.expiry_watermarks(), [(ViewId(2_048), EventTime::saturating(9))]);
    }
}
