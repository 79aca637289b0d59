//! Chooses among the events that have the same id, by the rule that builds use too.
//!
//! An event is dropped if a *rival* with the same id has a smaller rank, and is dated at most
//! `max_late` earlier. Each epoch has its own loads, and so its own winners.

#[cfg(test)]
mod tests;

use super::{
    EventHistory, Fields,
    select::{CountedEvent, EventCopy, Provenance, find_supply, find_visible_time, is_in_range},
};
use crate::{
    error::Result,
    record::Sink,
    spec::{EventsEpoch, IdsSpec},
    survey::Survey,
    view::Common,
};
use proto::key::EntityKey;
use smallvec::SmallVec;

#[derive(Debug)]
pub(super) struct Ids {
    /// The index of the field with the id.
    field: usize,
    max_late: u64,
    since: i64,
    max_future: u64,
}

impl Ids {
    pub fn new(spec: &IdsSpec, fields: &Fields) -> Result<Self> {
        let &IdsSpec { max_late, since, max_future, .. } = spec;
        Ok(Self { field: fields.find(&spec.field)?, max_late, since, max_future })
    }

    /// Whether an event of this time can win against one that counts for some example.
    #[inline]
    pub fn may_be_rival(&self, view: &Common, time: i64) -> bool {
        let first = view.oldest.saturating_sub_unsigned(self.max_late);
        (first..=view.latest.saturating_add_unsigned(self.max_future)).contains(&time)
    }

    /// Returns `None` for an event that counts in any case, and that is no rival.
    #[inline]
    pub fn find_id<'a>(&self, event: Provenance, fields: &[Option<&'a [u8]>]) -> Option<&'a [u8]> {
        if event.load().is_none() && event.known < self.since {
            return None;
        }
        fields[self.field]
    }

    /// Whether an event loses to one of the `earlier` ones, which are in the order of their ranks.
    fn is_duplicate(
        &self,
        event: Provenance,
        earlier: &[EventCopy<'_>],
        epoch: &EventsEpoch,
    ) -> bool {
        let rivals = earlier.iter().rev().map(|copy| copy.event);
        rivals
            .take_while(|rival| event.time.abs_diff(rival.time) <= self.max_late)
            .any(|rival| find_supply(epoch, rival).is_some())
    }
}

impl EventHistory {
    /// Takes the records of all events with one id, whose erased fields are already blanked. Adds
    /// each event to the epochs in which it wins.
    pub(super) fn add_winners(
        &self,
        view: &Common,
        ids: &Ids,
        records: &[&[u8]],
        survey: &mut Survey,
        sink: &mut impl Sink,
    ) -> Result {
        let mut copies: SmallVec<EventCopy<'_>, 2> =
            records.iter().copied().map(EventCopy::decode).collect::<Result<_>>()?;
        copies.sort_unstable_by_key(|copy| copy.event);
        let mut key = EntityKey::new();
        for (index, copy) in copies.iter().enumerate() {
            let event = copy.event;
            if !is_in_range(view, event.time, event.known) {
                continue;
            }
            let fields = copy.read_fields(self)?;
            self.survey(view, event, &fields, survey);
            if !self.fill_key(&mut key, event, &fields) {
                continue;
            }
            for (number, epoch) in self.list_epochs(event) {
                let Some(supply) = find_supply(epoch, event) else { continue };
                if ids.is_duplicate(event, &copies[..index], epoch) {
                    continue;
                }
                // Lookups served an equal copy until the winner arrived, and could not tell the two
                // apart.
                let visible = copies[index + 1..]
                    .iter()
                    .take_while(|loser| loser.event.time == event.time)
                    .filter(|loser| loser.encoded_fields == copy.encoded_fields)
                    .filter(|loser| find_supply(epoch, loser.event).is_some())
                    .map(|loser| find_visible_time(view, loser.event, supply, &key))
                    .fold(find_visible_time(view, event, supply, &key), i64::min);
                let counted =
                    CountedEvent { event, fields: &fields, key: &key, epoch: number, visible };
                self.push_changes(view, &counted, survey, sink)?;
            }
        }
        Ok(())
    }
}
