//! The data of views that the store needs: the short numbers that index entries use, the expiry
//! watermarks, and the longest lateness of events. The definitions of views are in the registry.

use proto::{id::ViewId, time::EventTime};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The number of a view in the index of this process. It is not stored: each hint file has its own
/// table of views.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ViewNumber(pub(crate) u16);

impl ViewNumber {
    /// All views after the 2,047th share this number; only the record tells which of them a row
    /// belongs to.
    pub(crate) const SHARED: Self = Self(2_047);
}

/// The views that the store has seen, with their numbers.
#[derive(Debug, Default)]
pub(crate) struct ViewTable {
    numbers: BTreeMap<ViewId, ViewNumber>,
    policies: Vec<PurgePolicy>,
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
        let number = match u16::try_from(self.policies.len()) {
            Ok(next) if next < ViewNumber::SHARED.0 => {
                self.policies.push(self.other_policies.remove(&view).unwrap_or_default());
                ViewNumber(next)
            }
            _ => ViewNumber::SHARED,
        };
        self.numbers.insert(view, number);
        number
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
            Some(number) => self.policies[usize::from(number.0)],
        }
    }

    /// The purge policy of the view with this number; `None` if several views share the number.
    pub(crate) fn purge_policy_of_number(&self, number: ViewNumber) -> Option<PurgePolicy> {
        self.policies.get(usize::from(number.0)).copied()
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
            Some(number) => &mut self.policies[usize::from(number.0)],
        }
    }

    /// All views that the store has seen.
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
        let mut views = vec![ViewId(0); self.policies.len()];
        for (view, number) in
            self.numbers.iter().filter(|(_, number)| **number != ViewNumber::SHARED)
        {
            views[usize::from(number.0)] = *view;
        }
        views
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
