//! Decides when erasures are carried out, and in which order the files are rewritten.
//! [`Erasures`](super::rows::Erasures) then decides which rows stay.

use super::{
    files::{SkipReason, check_due, has_erasure},
    to_millis,
};
use crate::{data_file::FileTag, delta::AddFile};
use std::time::Duration;

/// All of a region's files in the table of a view. The log has no statistics about keys, so any
/// file may contain an erased key.
#[derive(Debug, PartialEq)]
pub(super) struct ErasurePlan {
    /// These files are rewritten first, one by one, if they contain an erased row.
    pub without_erasures: Vec<AddFile>,
    /// These files are rewritten last, in one commit. Until then their erasures hide the rows from
    /// readers, and tell the next leader what is left to do.
    pub with_erasures: Vec<AddFile>,
}

/// Erasing reads the whole table, so the oldest erasure waits a quarter of its deadline for others.
pub(super) fn plan(
    files: Vec<AddFile>,
    erase_within: Duration,
    now_millis: u64,
) -> Result<ErasurePlan, SkipReason> {
    let oldest = files.iter().filter_map(|file| FileTag::ErasedAt.get(file)).min();
    check_due(oldest, to_millis(erase_within / 4), now_millis)?;
    let (with_erasures, without_erasures) = files.into_iter().partition(has_erasure);
    Ok(ErasurePlan { without_erasures, with_erasures })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{file, times_of};

    const ERASE_WITHIN: Duration = Duration::from_millis(400);

    #[test]
    fn table_without_erasures_is_not_read() {
        assert_eq!(plan(vec![file(1)], ERASE_WITHIN, 900), Err(SkipReason::NoFiles));
    }

    #[test]
    fn erasure_waits_a_quarter_of_its_deadline_however_late_it_was_archived() {
        let files = vec![file(90).with(FileTag::ErasedAt, 10)];
        assert_eq!(plan(files.clone(), ERASE_WITHIN, 109), Err(SkipReason::NotDueUntil(110)));
        assert!(plan(files, ERASE_WITHIN, 110).is_ok());
    }

    #[test]
    fn due_erasure_takes_newer_erasures_along_and_covers_all_files() {
        let erasure = |millis| file(millis).with(FileTag::ErasedAt, millis);
        let files = vec![
            file(1).with(FileTag::Folded, 1),
            erasure(10),
            file(20).with(FileTag::Generation, 2),
            erasure(105),
        ];
        let plan = plan(files, ERASE_WITHIN, 110).unwrap();
        assert_eq!(times_of(&plan.with_erasures), [10, 105]);
        assert_eq!(times_of(&plan.without_erasures), [1, 20]);
    }
}
