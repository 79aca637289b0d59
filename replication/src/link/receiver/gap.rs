//! How a region link handles missing entries.

use super::{
    LinkEffect, ReadStart, ReceiverState, RegionLink,
    state::{LossEvidence, OpenGap},
};
use crate::{
    context::StepTime,
    limits::{GAP_READ_INTERVAL, GAP_TIMEOUT, REGION_COPY_RETRY},
};
use proto::token::StreamPosition;

impl RegionLink {
    /// Handles evidence that entries before `position` are missing.
    pub(super) fn open_gap_before(
        &mut self,
        now: StepTime,
        position: StreamPosition,
        effects: &mut Vec<LinkEffect>,
    ) {
        self.open_gap(now, effects);
        match &mut self.state {
            ReceiverState::Gap(gap) => gap.proof = gap.proof.max(Some(position)),
            ReceiverState::Snapshot { evidence, .. } => *evidence = LossEvidence::Proof,
            ReceiverState::Replay | ReceiverState::Live | ReceiverState::Blocked(_) => {}
        }
    }

    /// Handles a suspected gap. The link reads the stream again from the watermark's time, and
    /// lookups still see its rows.
    pub(super) fn open_gap(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        if !matches!(self.state, ReceiverState::Replay | ReceiverState::Live) {
            return;
        }
        let monotonic_now = now.monotonic;
        self.state = ReceiverState::Gap(OpenGap {
            since: monotonic_now,
            read_at: monotonic_now,
            is_read_again: false,
            proof: None,
        });
        effects.push(LinkEffect::Read(self.watermark.read_start_by_time()));
    }

    /// Extends the timeout of a gap. The link is reading earlier entries again, and the missing
    /// ones can follow them, so another restart would only delay them. The first read may take as
    /// long as it needs; later reads do not extend the timeout.
    pub(super) const fn extend_gap_wait(&mut self, now: StepTime) {
        if let ReceiverState::Gap(gap) = &mut self.state {
            gap.read_at = now.monotonic;
            if !gap.is_read_again {
                gap.since = now.monotonic;
            }
        }
    }

    /// Reads the stream again after an unreadable record. If the record remains unreadable, the
    /// sequence of the following entries shows whether it belonged to this stream.
    pub(super) fn on_unreadable(
        &mut self,
        now: StepTime,
        position: u64,
        effects: &mut Vec<LinkEffect>,
    ) {
        if position > self.unreadable_through {
            self.unreadable_through = position;
            self.open_gap(now, effects);
        }
    }

    /// Discards all positions, which belong to the previous transport.
    pub(super) fn reset_position(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        for entry in &mut self.in_flight {
            entry.watermark.transport_position = 0;
        }
        self.watermark.transport_position = 0;
        self.read_position = 0;
        self.unreadable_through = 0;
        if matches!(self.state, ReceiverState::Replay | ReceiverState::Live) {
            let monotonic_now = now.monotonic;
            self.state = ReceiverState::Gap(OpenGap {
                since: monotonic_now,
                read_at: monotonic_now,
                is_read_again: false,
                proof: None,
            });
        }
        effects.push(LinkEffect::Read(ReadStart::Beginning));
    }

    /// Handles a position that the transport no longer has. It is unknown whether the missing
    /// records belonged to this stream. The link reads the remaining ones.
    pub(super) fn on_position_unavailable(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        self.request_region_copy(now, LossEvidence::Suspicion, effects);
        effects.push(LinkEffect::Read(ReadStart::Beginning));
    }

    /// Requests a copy of another region's rows, because the missing entries are not in the
    /// transport. If they arrive nevertheless, the link applies them, and a copy that is merged
    /// later does no harm.
    pub(super) fn request_region_copy(
        &mut self,
        now: StepTime,
        evidence: LossEvidence,
        effects: &mut Vec<LinkEffect>,
    ) {
        if let ReceiverState::Snapshot { evidence: known, .. } = &mut self.state {
            *known = (*known).max(evidence);
            return;
        }
        let requested_at = now.monotonic;
        self.state = ReceiverState::Snapshot { requested_at, evidence };
        effects.push(LinkEffect::RequestRegionCopy);
    }

    /// Repeats a read or a request for a region copy that had no result.
    pub(super) fn retry_read(&mut self, now: StepTime, effects: &mut Vec<LinkEffect>) {
        let monotonic_now = now.monotonic;
        match &mut self.state {
            ReceiverState::Gap(gap) if monotonic_now.since(gap.since) >= GAP_TIMEOUT => {
                let evidence = gap.evidence();
                self.request_region_copy(now, evidence, effects);
            }
            ReceiverState::Gap(gap) if monotonic_now.since(gap.read_at) >= GAP_READ_INTERVAL => {
                gap.read_at = monotonic_now;
                gap.is_read_again = true;
                effects.push(LinkEffect::Read(self.watermark.read_start_by_time()));
            }
            ReceiverState::Snapshot { requested_at, .. }
                if monotonic_now.since(*requested_at) >= REGION_COPY_RETRY =>
            {
                *requested_at = monotonic_now;
                effects.push(LinkEffect::RequestRegionCopy);
            }
            ReceiverState::Gap(_)
            | ReceiverState::Snapshot { .. }
            | ReceiverState::Replay
            | ReceiverState::Live
            | ReceiverState::Blocked(_) => {}
        }
    }
}
