//! Measures for how long no write of a shard was acknowledged.

use sim::history::HistoryTime;
use std::{fmt, time::Duration};

/// The maximum time that a shard may be without an acknowledged write.
pub const MAX_WRITE_GAP: Duration = Duration::from_secs(20);

/// An acknowledgement that a shard writer received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteAck {
    /// The index of the writer.
    pub writer: usize,
    /// When the write was sent.
    pub sent_at: HistoryTime,
    /// When it was acknowledged.
    pub acknowledged_at: HistoryTime,
}

/// A period in which one writer received no acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WriteGap {
    pub duration: Duration,
    /// When the gap began.
    pub start: HistoryTime,
}

/// Returns the longest gap of any writer that overlaps the time from `from` until `to`. If the last
/// gap of a writer has not ended, it counts until `to`. The first gap of a writer begins at time 0.
pub fn longest_gap(
    acks: &[WriteAck],
    writer_count: usize,
    from: HistoryTime,
    to: HistoryTime,
) -> WriteGap {
    let mut last_ack_at = vec![HistoryTime(0); writer_count];
    let mut longest = WriteGap::default();
    let mut update_longest = |begin: HistoryTime, end: HistoryTime| {
        let duration = Duration::from_micros(end.0.saturating_sub(begin.0));
        if end > from && begin < to && duration > longest.duration {
            longest = WriteGap { duration, start: begin };
        }
    };
    for ack in acks {
        update_longest(last_ack_at[ack.writer], ack.acknowledged_at);
        last_ack_at[ack.writer] = ack.acknowledged_at;
    }
    last_ack_at.iter().for_each(|begin| update_longest(*begin, to));
    longest
}

impl fmt::Display for WriteGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} s", self.duration.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> HistoryTime {
        HistoryTime(seconds * 1_000_000)
    }

    /// One acknowledgement per second for writer 0. Writer 1 gets the same, but none from second 10
    /// to 18.
    fn sample_acks() -> Vec<WriteAck> {
        let mut acks = Vec::new();
        for second in 0..30 {
            let ack_of =
                |writer| WriteAck { writer, sent_at: at(second), acknowledged_at: at(second) };
            acks.push(ack_of(0));
            if !(10..18).contains(&second) {
                acks.push(ack_of(1));
            }
        }
        acks
    }

    fn longest_gap_seconds(writers: usize, from: u64, to: u64) -> u64 {
        longest_gap(&sample_acks(), writers, at(from), at(to)).duration.as_secs()
    }

    #[test]
    fn gap_is_between_acknowledgements_of_one_writer() {
        assert_eq!(longest_gap_seconds(2, 0, 9), 1);
        assert_eq!(longest_gap_seconds(2, 12, 13), 9);
        assert_eq!(longest_gap_seconds(2, 0, 29), 9);
        assert_eq!(longest_gap_seconds(2, 20, 29), 1);
        assert_eq!(longest_gap(&sample_acks(), 2, at(0), at(29)).start, at(9));
    }

    #[test]
    fn writer_without_acknowledgements_has_a_gap_until_the_end() {
        assert_eq!(longest_gap_seconds(3, 20, 29), 29);
    }
}
