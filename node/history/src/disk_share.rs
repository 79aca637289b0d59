//! Limits a history that is in the data directory, as with `atoll serve --single`. It grows with each write, so it would
//! otherwise take all the space, and the node would refuse writes.

/// The history pauses when it is this many times as large as the space that is left for rows.
const PAUSE_RATIO: u64 = 3;
/// It resumes below this ratio, which leaves room for its baselines.
const RESUME_RATIO: u64 = 2;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the history has no more space in the data directory, so changes are NOT archived; shorten the `history` of the \
     views, or free some of the disk"
)]
pub struct NoSpaceError;

#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskUsage {
    pub history_bytes: u64,
    pub free_bytes: u64,
    /// The node refuses writes once less than this is free.
    pub reserve_bytes: u64,
}

impl DiskUsage {
    pub const fn check(self, is_paused: bool) -> Result<(), NoSpaceError> {
        let left_for_rows = self.free_bytes.saturating_sub(self.reserve_bytes);
        let ratio = if is_paused { RESUME_RATIO } else { PAUSE_RATIO };
        // A small history is not what has filled the disk, so a gap in it would help nobody.
        if self.history_bytes > self.reserve_bytes && self.history_bytes / ratio > left_for_rows {
            return Err(NoSpaceError);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_history_pauses_and_it_needs_more_space_to_resume() {
        let usage =
            |history_bytes, free_bytes| DiskUsage { history_bytes, free_bytes, reserve_bytes: 50 };
        assert_eq!(usage(40, 0).check(false), Ok(()));
        assert_eq!(usage(750, 250).check(false), Err(NoSpaceError));
        assert_eq!(usage(700, 300).check(false), Ok(()));
        assert_eq!(usage(700, 300).check(true), Err(NoSpaceError));
        assert_eq!(usage(600, 400).check(true), Ok(()));
    }
}
