//! Decides what a gateway does after each attempt to write a part. Pure.
//!
//! Within one region, a part may be attempted as often as time allows, with the same request id.
//! The log of every primary has all entries that were or will be acknowledged, and each entry has
//! its request id, so a primary recognizes a repeated part. An earlier attempt with an unknown
//! outcome may still succeed, however. A later refusal therefore does not mean that nothing was
//! written.
//!
//! An old primary does not forward parts to its successor, because that would be a second place
//! that must remember which outcomes are unknown.
//!
//! Another region would not recognize the part. If several regions may accept it, the next one is
//! tried only while no attempt may have reached a primary. Once the part may have been written in a
//! region, it is attempted only there.

use proto::{backoff::Backoff, reason::ErrorReason};
use replication::write::WriteOutcome;
use std::time::Duration;

/// The delay before the first retry. It doubles with each retry up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
/// The maximum delay between attempts. After a temporary refusal, clients are asked to wait this
/// long.
pub const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// The next step after an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetryDecision {
    /// Respond with this outcome: it is final, or there is no time for another attempt.
    Respond(WriteOutcome),
    /// Attempt the part again after this delay, or as soon as the configuration of its shard
    /// changes.
    Retry { after: Duration },
}

/// The time that remains for a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemainingTime {
    /// The time until the deadline.
    pub total: Duration,
    /// How much of it the current region may take to get a primary. After that, another region is
    /// tried.
    pub primary_wait: Duration,
}

/// The state of a part over its attempts.
#[derive(Debug)]
pub struct WriteAttempts {
    /// Whether an earlier attempt may have written the part.
    may_be_written: bool,
    backoff: Backoff,
    /// The next pause. It is not used up by a retry in the next region, which starts at once.
    pause: Duration,
    region_count: usize,
    region_index: usize,
}

impl WriteAttempts {
    /// Creates the state of a part that this many regions may accept.
    pub fn new(region_count: usize) -> Self {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        let pause = backoff.next_pause();
        Self { may_be_written: false, backoff, pause, region_count, region_index: 0 }
    }

    /// The index of the region for the next attempt, in the list of regions that may accept the
    /// part.
    pub fn region_index(&self) -> usize {
        self.region_index
    }

    /// How much of the remaining time an attempt in another region may take. If more regions can be
    /// tried after it, half of the time is reserved for them.
    pub fn time_for_attempt(&self, remaining: Duration) -> Duration {
        if self.may_be_written || self.region_index + 1 == self.region_count {
            remaining
        } else {
            remaining / 2
        }
    }

    /// Records the outcome of an attempt and decides what to do next.
    pub fn record_response(
        &mut self,
        response: WriteOutcome,
        remaining: RemainingTime,
    ) -> RetryDecision {
        if self.must_try_next_region(&response) {
            self.region_index += 1;
            let after = Duration::ZERO;
            return RetryDecision::Retry { after };
        }
        let mut lacks_primary = false;
        let is_final = match &response {
            WriteOutcome::Written { .. } => return RetryDecision::Respond(response),
            WriteOutcome::Unknown => {
                self.may_be_written = true;
                false
            }
            WriteOutcome::Refused { error, .. } => {
                lacks_primary = means_no_primary(error.reason);
                !is_transient(error.reason)
            }
        };
        let after = self.pause;
        if !is_final && remaining.total > after {
            if lacks_primary && !self.may_be_written && remaining.primary_wait <= after {
                self.region_index = (self.region_index + 1) % self.region_count;
                if self.region_index > 0 {
                    let after = Duration::ZERO;
                    return RetryDecision::Retry { after };
                }
            }
            self.pause = self.backoff.next_pause();
            return RetryDecision::Retry { after };
        }
        // The refusal applies to the last attempt only. An earlier one may still succeed.
        RetryDecision::Respond(if self.may_be_written { WriteOutcome::Unknown } else { response })
    }

    /// Whether the region accepts no writes at all and another one may accept the part, so that
    /// waiting is useless.
    fn must_try_next_region(&self, response: &WriteOutcome) -> bool {
        let refuses_all_writes = matches!(
            response,
            WriteOutcome::Refused { error, .. } if error.reason == ErrorReason::NoWritesHere
        );
        refuses_all_writes && !self.may_be_written && self.region_index + 1 < self.region_count
    }
}

/// Whether the same part may be accepted a moment later.
fn is_transient(reason: ErrorReason) -> bool {
    !matches!(reason, ErrorReason::NearlyFull | ErrorReason::Quota | ErrorReason::NoWritesHere)
        && reason.is_temporary()
}

/// Whether the region cannot accept any write for the shard, so that another region may be tried. A
/// region that is only busy does not count: it would soon receive the write from the other region
/// by replication anyway.
fn means_no_primary(reason: ErrorReason) -> bool {
    matches!(
        reason,
        ErrorReason::NoPrimary | ErrorReason::UnderReplicated | ErrorReason::NotHeldHere
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        hlc::Hlc,
        id::{Incarnation, Position, ResidencyId, Sequence},
        reason::RequestError,
        request::RowSummary,
    };
    use replication::{deduplication::WriteReceipt, write::Copies};

    const LONG: RemainingTime = remaining_time(5_000, 5_000);
    const NONE: RemainingTime = remaining_time(0, 0);

    const fn remaining_time(total_millis: u64, primary_wait_millis: u64) -> RemainingTime {
        RemainingTime {
            total: Duration::from_millis(total_millis),
            primary_wait: Duration::from_millis(primary_wait_millis),
        }
    }

    fn refused(reason: ErrorReason) -> WriteOutcome {
        WriteOutcome::Refused { error: RequestError::new(reason, "refused"), retry_after: None }
    }

    fn written() -> WriteOutcome {
        let receipt = WriteReceipt {
            position: Position(7),
            residency: ResidencyId(0),
            incarnation: Incarnation(1),
            sequence: Sequence(3),
            hlc: Hlc(9),
            outcome: RowSummary::default(),
            fingerprint: None,
        };
        WriteOutcome::Written { receipt, copies: Copies::in_own_region(2) }
    }

    /// Returns the response to the client after attempts with these responses. Only after the last
    /// one, no time remains.
    fn outcome(attempts: &[WriteOutcome]) -> WriteOutcome {
        let mut part = WriteAttempts::new(1);
        for (index, response) in attempts.iter().enumerate() {
            let is_last = index + 1 == attempts.len();
            let remaining = if is_last { NONE } else { LONG };
            match part.record_response(response.clone(), remaining) {
                RetryDecision::Respond(response) => {
                    assert!(is_last, "it must not stop after attempt {index}");
                    return response;
                }
                RetryDecision::Retry { .. } => assert!(!is_last, "it must stop at the deadline"),
            }
        }
        panic!("there must be a response")
    }

    #[test]
    fn part_that_no_primary_accepted_is_refused_with_last_reason() {
        let busy = refused(ErrorReason::Overloaded);
        assert_eq!(outcome(&[refused(ErrorReason::NoPrimary), busy.clone()]), busy);
    }

    #[test]
    fn refusal_after_unknown_attempt_is_unknown() {
        for reason in
            [ErrorReason::NoPrimary, ErrorReason::RequestIdExpired, ErrorReason::NearlyFull]
        {
            let attempts = [WriteOutcome::Unknown, refused(reason)];
            assert_eq!(outcome(&attempts), WriteOutcome::Unknown, "{reason}");
        }
    }

    #[test]
    fn unknown_attempt_is_repeated_until_its_outcome_is_known() {
        let attempts = [
            WriteOutcome::Unknown,
            refused(ErrorReason::NoPrimary),
            refused(ErrorReason::NotReady),
            written(),
        ];
        assert_eq!(outcome(&attempts), written());
    }

    #[test]
    fn permanent_refusal_is_returned_at_once() {
        for reason in
            [ErrorReason::NearlyFull, ErrorReason::TooLarge, ErrorReason::RequestIdExpired]
        {
            let next = WriteAttempts::new(1).record_response(refused(reason), LONG);
            assert_eq!(next, RetryDecision::Respond(refused(reason)));
        }
        assert_eq!(
            WriteAttempts::new(1).record_response(written(), NONE),
            RetryDecision::Respond(written())
        );
    }

    #[test]
    fn backoff_doubles_to_limit_and_never_exceeds_deadline() {
        let mut part = WriteAttempts::new(1);
        let backoffs: Vec<u128> = (0..8)
            .map(|_| match part.record_response(refused(ErrorReason::NoPrimary), LONG) {
                RetryDecision::Retry { after } => after.as_millis(),
                RetryDecision::Respond(response) => panic!("{response:?}"),
            })
            .collect();
        assert_eq!(backoffs, [5, 10, 20, 40, 80, 160, 200, 200]);
        let no_time =
            part.record_response(refused(ErrorReason::NoPrimary), remaining_time(200, 200));
        assert_eq!(no_time, RetryDecision::Respond(refused(ErrorReason::NoPrimary)));
    }

    /// Returns which of three regions is tried after each attempt. The second number of an attempt
    /// is the time, in milliseconds, that remains to wait for a primary.
    fn regions_tried(attempts: &[(WriteOutcome, u64)]) -> Vec<usize> {
        let mut part = WriteAttempts::new(3);
        let regions = attempts.iter().map(|(response, primary_wait_millis)| {
            let next =
                part.record_response(response.clone(), remaining_time(5_000, *primary_wait_millis));
            assert!(matches!(next, RetryDecision::Retry { .. }), "{next:?}");
            part.region_index()
        });
        regions.collect()
    }

    #[test]
    fn part_that_was_never_sent_goes_to_next_region_after_wait() {
        let no_primary = refused(ErrorReason::NoPrimary);
        let tried_regions = regions_tried(&[
            (no_primary.clone(), 1_000),
            (no_primary.clone(), 500),
            (no_primary.clone(), 0),
            (no_primary.clone(), 0),
            (no_primary.clone(), 0),
            (no_primary, 0),
        ]);
        assert_eq!(tried_regions, [0, 0, 1, 2, 0, 1]);
    }

    #[test]
    fn part_that_may_be_written_in_a_region_stays_there() {
        let no_primary = refused(ErrorReason::NoPrimary);
        let tried_regions = regions_tried(&[
            (WriteOutcome::Unknown, 0),
            (no_primary.clone(), 0),
            (no_primary.clone(), 0),
        ]);
        assert_eq!(tried_regions, [0, 0, 0]);
        let tried_regions =
            regions_tried(&[(no_primary.clone(), 0), (WriteOutcome::Unknown, 0), (no_primary, 0)]);
        assert_eq!(tried_regions, [1, 1, 1]);
    }

    #[test]
    fn region_that_accepts_no_writes_is_skipped_at_once() {
        let no_writes = refused(ErrorReason::NoWritesHere);
        assert_eq!(regions_tried(&[(no_writes.clone(), 1_000)]), [1]);
        let single_region =
            WriteAttempts::new(1).record_response(no_writes.clone(), remaining_time(5_000, 1_000));
        assert_eq!(single_region, RetryDecision::Respond(no_writes));
    }

    #[test]
    fn busy_region_is_not_skipped() {
        let busy = refused(ErrorReason::Overloaded);
        assert_eq!(regions_tried(&[(busy.clone(), 0), (busy, 0)]), [0, 0]);
    }

    #[test]
    fn backoff_applies_only_after_all_regions_were_tried() {
        let mut part = WriteAttempts::new(2);
        let mut next_backoff = || match part
            .record_response(refused(ErrorReason::NoPrimary), remaining_time(5_000, 0))
        {
            RetryDecision::Retry { after } => after.as_millis(),
            RetryDecision::Respond(response) => panic!("{response:?}"),
        };
        assert_eq!([next_backoff(), next_backoff(), next_backoff(), next_backoff()], [0, 5, 0, 10]);
    }

    #[test]
    fn attempt_leaves_time_for_remaining_regions() {
        let second = Duration::from_secs(1);
        let mut part = WriteAttempts::new(2);
        assert_eq!(part.time_for_attempt(second), second / 2);
        part.record_response(refused(ErrorReason::NoPrimary), remaining_time(1_000, 0));
        assert_eq!(part.time_for_attempt(second), second);
        let mut part = WriteAttempts::new(3);
        part.record_response(refused(ErrorReason::NoPrimary), remaining_time(1_000, 0));
        assert_eq!(part.time_for_attempt(second), second / 2);
        part.record_response(WriteOutcome::Unknown, remaining_time(1_000, 0));
        assert_eq!(part.time_for_attempt(second), second);
    }
}
