//! Checks whether the applied part of a replication stream covers the position in a consistency
//! token.

use crate::streams::StreamHead;
use proto::{
    id::{Incarnation, Sequence},
    token::StreamPosition,
};

/// Whether a replica has applied a token's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenCoverage {
    /// The replica has applied it.
    Covered,
    /// The entry may still arrive: wait, or ask another replica or the origin region.
    NotYet,
    /// A later incarnation does not contain the entry: it is lost.
    Lost,
}

/// Compares `position` with the stream's head at the commit point. `applied` is None if the replica
/// has no entry of the stream.
pub fn check_coverage(applied: Option<&StreamHead>, position: StreamPosition) -> TokenCoverage {
    // The token is from before the stream's first entry.
    if position == (StreamPosition { incarnation: Incarnation(0), sequence: Sequence(0) }) {
        return TokenCoverage::Covered;
    }
    let Some(head) = applied else {
        return TokenCoverage::NotYet;
    };
    if position.incarnation > head.incarnation {
        return TokenCoverage::NotYet;
    }
    if position.incarnation == head.incarnation {
        return if head.sequence >= position.sequence {
            TokenCoverage::Covered
        } else {
            TokenCoverage::NotYet
        };
    }
    // Sequences restart in each incarnation, so the last sequence that later incarnations retained
    // from the token's incarnation decides. No later incarnation builds on one that is not listed.
    let ended =
        head.ended_incarnations.iter().find(|ended| ended.incarnation == position.incarnation);
    match ended {
        Some(ended) if ended.last_sequence >= position.sequence => TokenCoverage::Covered,
        Some(_) | None => TokenCoverage::Lost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::{DrainState, EndedIncarnation, decode_incarnations, encode_incarnations};
    use proto::id::Revision;

    fn head() -> StreamHead {
        let ended = |incarnation, last_sequence| EndedIncarnation {
            incarnation: Incarnation(incarnation),
            last_sequence: Sequence(last_sequence),
        };
        StreamHead {
            incarnation: Incarnation(4),
            sequence: Sequence(7),
            is_recovered: false,
            ended_incarnations: vec![ended(1, 100), ended(2, 50)],
            drain_state: DrainState::default(),
        }
    }

    #[test]
    fn token_is_covered_up_to_the_last_retained_sequence_of_its_incarnation() {
        let cases = [
            (4, 7, TokenCoverage::Covered),
            (4, 8, TokenCoverage::NotYet),
            (5, 1, TokenCoverage::NotYet),
            (2, 50, TokenCoverage::Covered),
            (2, 51, TokenCoverage::Lost),
            (1, 100, TokenCoverage::Covered),
            (3, 1, TokenCoverage::Lost),
        ];
        for (incarnation, sequence, expected) in cases {
            let position = StreamPosition {
                incarnation: Incarnation(incarnation),
                sequence: Sequence(sequence),
            };
            assert_eq!(check_coverage(Some(&head()), position), expected, "{position:?}");
            assert_eq!(check_coverage(None, position), TokenCoverage::NotYet);
        }
    }

    #[test]
    fn token_from_before_the_first_entry_is_always_covered() {
        let position = StreamPosition { incarnation: Incarnation(0), sequence: Sequence(0) };
        assert_eq!(check_coverage(Some(&head()), position), TokenCoverage::Covered);
        assert_eq!(check_coverage(None, position), TokenCoverage::Covered);
    }

    #[test]
    fn ended_incarnations_round_trip_and_truncated_bytes_are_rejected() {
        let bytes = encode_incarnations(&head().ended_incarnations);
        assert_eq!(decode_incarnations(&bytes), Ok(head().ended_incarnations));
        for end in 0..bytes.len() {
            assert!(decode_incarnations(&bytes[..end]).is_err());
        }
        let drain_state = DrainState { revision: Revision(9), is_ended: true };
        for is_recovered in [false, true] {
            let head = StreamHead { is_recovered, drain_state, ..head() };
            let bytes = head.encode_extras();
            let restored = |bytes| StreamHead::from_extras(head.incarnation, head.sequence, bytes);
            assert_eq!(restored(&bytes), Ok(head.clone()));
            assert!(restored(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
