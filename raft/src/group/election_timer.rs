//! Decides when a member that does not hear its leader asks the others for an election. Pure.
//!
//! openraft's own timer stays off: it waits for up to three times the election timeout, also after
//! the leader's process has ended, and it deposes healthy leaders when this process wakes up late.

use super::config::RaftTiming;
use std::time::Duration;

/// While a heartbeat is overdue, the timer checks this often whether this process runs on time.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A check that is later than this means that this process did not run meanwhile. Messages of the
/// leader may then wait in its own queues.
const TOLERATED_DELAY: Duration = Duration::from_millis(20);

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ElectionStep {
    /// Check again at this time.
    WaitUntil(Duration),
    /// Ask the other members for an election, then call [`ElectionTimer::postpone_attempt`].
    StartPreVote,
}

/// The timer; see the module. All times are relative to the start of the member.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    timing: RaftTiming,
    /// A random time that this member waits longer than others, so that one of them asks first.
    spread: Duration,
    /// When the member last heard a leader, or voted for one. Time in which this process did not
    /// run is added, so it never counts as silence of the leader.
    heard_at: Duration,
    /// Whether the connection to the leader broke after its last message.
    connection_is_lost: bool,
    /// The messages of other members that Raft is handling on this one.
    messages_in_progress: usize,
    /// When the driver was asked to check next; `Duration::MAX` if it was not.
    next_check: Duration,
    /// No attempt starts before this time.
    next_attempt: Duration,
}

impl ElectionTimer {
    pub(super) const fn new(timing: RaftTiming, spread: Duration) -> Self {
        Self {
            timing,
            spread,
            heard_at: Duration::ZERO,
            connection_is_lost: false,
            messages_in_progress: 0,
            next_check: Duration::MAX,
            next_attempt: Duration::ZERO,
        }
    }

    /// Records a message of the leader, or a vote for a new one.
    pub(super) fn record_leader(&mut self, now: Duration) {
        self.heard_at = self.heard_at.max(now);
        self.connection_is_lost = false;
    }

    /// Records that the connection to the leader broke.
    pub(super) const fn record_lost_connection(&mut self) {
        self.connection_is_lost = true;
    }

    /// Records that Raft began to handle a message of another member. That takes as long as the disk
    /// needs, and nothing else is handled meanwhile, not even a vote.
    pub(super) const fn begin_message(&mut self) {
        self.messages_in_progress += 1;
    }

    /// Records the end of [`Self::begin_message`].
    pub(super) const fn finish_message(&mut self) {
        self.messages_in_progress -= 1;
    }

    /// Records that this member leads, so that no check is due.
    pub(super) const fn suspend(&mut self) {
        self.next_check = Duration::MAX;
    }

    /// Until when this member votes for no other leader.
    pub(super) fn lease_end(&self) -> Duration {
        self.heard_at + self.timing.lease
    }

    /// Whether this member votes for another leader, because it did not hear the present one for so
    /// long.
    pub(super) fn has_lost_leader(&mut self, now: Duration) -> bool {
        self.skip_pause(now);
        self.messages_in_progress == 0 && now > self.lease_end()
    }

    /// Adds the time in which this process did not run to the time of the leader's last message.
    fn skip_pause(&mut self, now: Duration) {
        let delay = now.saturating_sub(self.next_check);
        if delay > TOLERATED_DELAY {
            self.heard_at = (self.heard_at + delay).min(now);
            self.next_check = now;
        }
    }

    pub(super) fn check(&mut self, now: Duration) -> ElectionStep {
        self.skip_pause(now);
        if self.messages_in_progress > 0 {
            self.heard_at = now;
        }
        let patience =
            if self.connection_is_lost { self.timing.lease } else { self.timing.election };
        let attempt_at = (self.heard_at + patience + self.spread).max(self.next_attempt);
        if now > attempt_at {
            self.next_check = Duration::MAX;
            return ElectionStep::StartPreVote;
        }
        let next_check = if self.has_lost_leader(now) {
            attempt_at.min(now + CHECK_INTERVAL)
        } else {
            self.lease_end()
        };
        // The clock of the runtime counts in milliseconds.
        self.next_check = next_check + Duration::from_millis(1);
        ElectionStep::WaitUntil(self.next_check)
    }

    /// Starts no attempt before `pause` has passed, because one has just ended, or because this
    /// member supports the attempt of another one.
    pub(super) fn postpone_attempt(&mut self, now: Duration, pause: Duration) {
        self.next_attempt = now + pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPREAD: Duration = millis(30);

    const fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Runs a timer whose leader was last heard after 10 s. `delay_at` returns by how much this
    /// process is late for a check. Returns how long after the leader's last message the timer asks
    /// for an election.
    fn silence_before_attempt(
        is_connected: bool,
        mut delay_at: impl FnMut(Duration) -> Duration,
    ) -> Duration {
        let mut timer = ElectionTimer::new(RaftTiming::within_a_region(), SPREAD);
        let heard_at = millis(10_000);
        timer.record_leader(heard_at);
        if !is_connected {
            timer.record_lost_connection();
        }
        let mut now = heard_at;
        while let ElectionStep::WaitUntil(until) = timer.check(now) {
            assert!(until > now, "the timer makes progress");
            now = until + delay_at(until - heard_at);
        }
        now - heard_at
    }

    #[test]
    fn silent_leader_is_replaced_after_the_timeout_and_a_closed_connection_shortens_it() {
        let RaftTiming { election, lease, .. } = RaftTiming::within_a_region();
        let on_time = |_| Duration::ZERO;
        let silence = silence_before_attempt(true, on_time);
        assert!(silence > election && silence <= election + 2 * SPREAD);
        let silence = silence_before_attempt(false, on_time);
        assert!(silence > lease && silence <= lease + 2 * SPREAD);
    }

    #[test]
    fn time_in_which_this_process_did_not_run_is_not_silence_of_the_leader() {
        let RaftTiming { election, .. } = RaftTiming::within_a_region();
        // Suspended once for a minute.
        let mut pause = Some(millis(60_000));
        let silence = silence_before_attempt(true, |_| pause.take().unwrap_or_default());
        assert!(silence > millis(60_000) + election / 2, "{silence:?}");
        // So busy that it is late for each check: it waits at least twice as long.
        let silence = silence_before_attempt(true, |_| millis(60));
        assert!(silence > election + election / 2, "{silence:?}");
    }

    #[test]
    fn member_votes_for_another_leader_only_after_the_lease() {
        let timing = RaftTiming::within_a_region();
        let mut timer = ElectionTimer::new(timing, SPREAD);
        timer.record_leader(millis(5_000));
        assert!(!timer.has_lost_leader(millis(5_000) + timing.lease));
        assert!(timer.has_lost_leader(millis(5_001) + timing.lease));
        timer.record_leader(millis(6_000));
        assert!(!timer.has_lost_leader(millis(6_100)));
    }

    #[test]
    fn member_that_wakes_up_does_not_vote_against_a_leader_whose_messages_may_be_queued() {
        let mut timer = ElectionTimer::new(RaftTiming::within_a_region(), SPREAD);
        timer.record_leader(millis(5_000));
        assert_ne!(timer.check(millis(5_000)), ElectionStep::StartPreVote);
        timer.record_leader(millis(5_250));
        // Suspended for a minute. Another member calls before the timer is checked.
        let now = millis(65_000);
        assert!(!timer.has_lost_leader(now));
        let ElectionStep::WaitUntil(until) = timer.check(now) else {
            panic!("the leader was heard shortly before the pause");
        };
        assert!(timer.has_lost_leader(until), "no message was queued");
    }

    #[test]
    fn slow_disk_of_a_member_is_not_silence_of_the_leader() {
        let mut timer = ElectionTimer::new(RaftTiming::within_a_region(), SPREAD);
        timer.record_leader(millis(5_000));
        timer.begin_message();
        let mut now = millis(5_000);
        while now < millis(20_000) {
            assert!(!timer.has_lost_leader(now));
            let ElectionStep::WaitUntil(until) = timer.check(now) else {
                panic!("the leader's message is still being written");
            };
            now = until;
        }
        timer.finish_message();
        assert!(timer.has_lost_leader(now), "no other message has arrived");
    }

    #[test]
    fn failed_attempt_is_followed_by_a_pause() {
        let mut timer = ElectionTimer::new(RaftTiming::within_a_region(), SPREAD);
        let now = millis(2_000);
        timer.postpone_attempt(now, millis(150));
        let ElectionStep::WaitUntil(until) = timer.check(now) else {
            panic!("the pause has not passed");
        };
        assert!(until <= now + millis(151));
        assert_eq!(timer.check(now + millis(151)), ElectionStep::StartPreVote);
    }
}
