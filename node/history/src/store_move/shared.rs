//! Lets the regions that share their tables close the old store together. The one with the lowest id
//! is the *copier*.
//!
//! The regions tell each other of their steps with *notes*, which are empty objects in the target.
//! A region that finds the notes of the others therefore knows that they all mean the same store. A
//! note names a store epoch, so it stays true, and the registry switches only if no epoch has changed.

use super::{FolderCopy, close_and_complete, copy_while_open};
use crate::History;
use proto::id::RegionId;
use raft::placement::archive::ArchiveCommand;
use registry::store_change::StoreChange;
use std::collections::BTreeMap;

pub(super) const NOTES: &str = "moving";

/// The store epoch of each region that takes part.
type Movers = BTreeMap<RegionId, u32>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Confirms no further erasures, because the copy may keep their keys.
    Join,
    /// Copies the data files while all regions go on archiving.
    Copy,
    Close,
    /// Closes the copier's own epoch, copies the rest, and switches all regions.
    Finish,
}

impl Step {
    fn note(self, region: RegionId, epoch: u32) -> String {
        format!("{self:?}-region-{region}-epoch-{epoch}").to_lowercase()
    }
}

/// Returns `None` while a region has to wait for the others.
fn choose_step(region: RegionId, movers: &Movers, notes: &[String]) -> Option<Step> {
    let has_done = |mover: RegionId, step: Step| notes.contains(&step.note(mover, movers[&mover]));
    let have_others_done =
        |step| movers.keys().all(|mover| *mover == region || has_done(*mover, step));
    let copier = *movers.keys().next()?;
    let (step, is_due) = if !has_done(region, Step::Join) {
        (Step::Join, true)
    } else if region != copier {
        (Step::Close, has_done(copier, Step::Copy) && !has_done(region, Step::Close))
    } else if has_done(region, Step::Copy) {
        (Step::Finish, have_others_done(Step::Close))
    } else {
        (Step::Copy, have_others_done(Step::Join))
    };
    is_due.then_some(step)
}

/// Does this region's next step, if it is due.
pub(super) async fn advance(
    history: &History,
    copy: &FolderCopy,
    movers: Movers,
) -> anyhow::Result<Option<StoreChange>> {
    let notes = copy.target.join(NOTES);
    let Some(step) = choose_step(history.region, &movers, &notes.list().await?) else {
        return Ok(None);
    };
    match step {
        Step::Join => {}
        Step::Copy => copy_while_open(history, copy).await?,
        Step::Close => drop(history.propose(ArchiveCommand::CloseStore).await??),
        Step::Finish => {
            close_and_complete(history, copy).await?;
            return Ok(Some(StoreChange::SwitchShared(movers)));
        }
    }
    notes.join(&step.note(history.region, history.store_epoch)).put("".into()).await?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries each order in which three regions can take their turns.
    fn explore(movers: &Movers, notes: &[String]) {
        let mut can_continue = false;
        for (&region, &epoch) in movers {
            let Some(step) = choose_step(region, movers, notes) else { continue };
            can_continue = true;
            let count = |prefix| notes.iter().filter(|note| note.starts_with(prefix)).count();
            match step {
                Step::Join => {}
                Step::Copy => assert_eq!((count("join"), count("copy")), (3, 0)),
                Step::Close => assert_eq!(count("copy"), 1),
                Step::Finish => {
                    assert_eq!((region, count("close")), (RegionId(1), 2));
                    continue;
                }
            }
            explore(movers, &[notes, &[step.note(region, epoch)]].concat());
        }
        assert!(can_continue, "{notes:?}");
    }

    #[test]
    fn every_order_of_steps_ends_with_all_regions_closed() {
        explore(&[1, 2, 3].map(|id| (RegionId(id), 0)).into(), &[]);
    }

    #[test]
    fn region_that_has_closed_only_an_earlier_epoch_is_awaited() {
        let [eu, us] = [1, 2].map(RegionId);
        let notes = [Step::Join.note(eu, 0), Step::Copy.note(eu, 0), Step::Close.note(us, 0)];
        assert_eq!(choose_step(eu, &[(eu, 0), (us, 0)].into(), &notes), Some(Step::Finish));
        assert_eq!(choose_step(eu, &[(eu, 0), (us, 1)].into(), &notes), None);
    }
}
