//! Decides which small files are merged. Each batch adds a file to a table, and a training set
//! would otherwise have to open all of them.

use super::{
    files::{archived_at, generation_of, is_folded, is_imported, stream_class_of},
    to_millis,
};
use crate::{HistoryConfig, delta::AddFile};
use std::collections::BTreeMap;

/// Why a file is not merged with others.
#[derive(Debug, PartialEq, Eq)]
enum ExclusionReason {
    LargeEnough,
    /// A merged file would lose the tag, so retention would fold the same rows again.
    Folded,
    /// More files of the period will follow, and each row should be copied only once.
    PeriodNotOver,
}

pub(super) struct Compaction {
    period_millis: u64,
    target_bytes: u64,
    now_millis: u64,
}

impl Compaction {
    pub fn new(config: &HistoryConfig, now_millis: u64) -> Self {
        let period_millis = to_millis(config.compact_every).max(1);
        Self { period_millis, target_bytes: config.batch_bytes as u64, now_millis }
    }

    /// Returns the groups of files to merge. A group stays within one period and one generation,
    /// because retention chooses whole files by their age and their generation. The files of a
    /// stream also keep their class.
    pub fn plan(&self, files: Vec<AddFile>) -> Vec<Vec<AddFile>> {
        let mut groups = BTreeMap::<_, Vec<AddFile>>::new();
        for file in files {
            if let Ok(period) = self.assign_period(&file) {
                groups
                    .entry((
                        period,
                        generation_of(&file),
                        stream_class_of(&file),
                        is_imported(&file),
                    ))
                    .or_default()
                    .push(file);
            }
        }
        groups.into_values().filter(|group| group.len() > 1).collect()
    }

    fn assign_period(&self, file: &AddFile) -> Result<u64, ExclusionReason> {
        let period = archived_at(file) / self.period_millis;
        if file.size >= self.target_bytes {
            Err(ExclusionReason::LargeEnough)
        } else if is_folded(file) {
            Err(ExclusionReason::Folded)
        } else if period >= self.now_millis / self.period_millis {
            Err(ExclusionReason::PeriodNotOver)
        } else {
            Ok(period)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        data_file::FileTag,
        testing::{file, times_of},
    };
    use proptest::{collection::btree_map, prelude::*};
    use std::collections::BTreeSet;

    fn at(now_millis: u64) -> Compaction {
        Compaction { period_millis: 100, target_bytes: 1_000, now_millis }
    }

    #[test]
    fn files_of_each_period_are_merged_unless_there_is_only_one() {
        let groups = at(900).plan([0, 99, 100, 199, 200].map(file).into());
        let times: Vec<_> = groups.iter().map(|group| times_of(group)).collect();
        assert_eq!(times, [[0, 99], [100, 199]]);
    }

    #[test]
    fn file_is_merged_only_when_its_period_is_over() {
        assert_eq!(at(199).assign_period(&file(100)), Err(ExclusionReason::PeriodNotOver));
        assert_eq!(at(200).assign_period(&file(100)), Ok(1));
    }

    #[test]
    fn files_of_a_stream_are_merged_only_within_their_class() {
        let events = |millis, origin| file(millis).with(FileTag::EventOrigin, origin);
        let files = vec![
            events(0, 1),
            events(1, 1).with(FileTag::SchemaVersion, 2),
            events(2, 3),
            events(3, 1).with(FileTag::CopyBy, 1),
            events(4, 1).with(FileTag::Load, 9),
            file(5).with(FileTag::ErasedAt, 5),
        ];
        assert_eq!(times_of(&at(900).plan(files).concat()), [0, 1]);
    }

    #[test]
    fn large_files_and_folded_files_are_left_alone() {
        let check = |file| at(900).assign_period(&file);
        assert_eq!(check(AddFile { size: 999, ..file(0) }), Ok(0));
        assert_eq!(check(AddFile { size: 1_000, ..file(0) }), Err(ExclusionReason::LargeEnough));
        assert_eq!(check(file(0).with(FileTag::Folded, 1)), Err(ExclusionReason::Folded));
    }

    proptest! {
        #[test]
        fn no_file_is_merged_twice_or_with_another_generation(
            generations in btree_map(0..400u64, 1..4u64, 0..30),
            now in 0..500u64,
        ) {
            let to_file = |(millis, id)| file(millis).with(FileTag::Generation, id);
            let mut merged = BTreeSet::new();
            for group in at(now).plan(generations.into_iter().map(to_file).collect()) {
                for file in &group {
                    prop_assert!(merged.insert(file.path.clone()));
                    prop_assert_eq!(generation_of(file), generation_of(&group[0]));
                }
            }
        }
    }
}
