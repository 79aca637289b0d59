//! How many connections a node accepts. Half of the files that the process may open stay reserved
//! for the store, the metadata and connections to other nodes.

use gateway::MAX_CONNECTIONS;

/// The most handshakes that a listener carries out at once.
const MAX_HANDSHAKES: usize = 1_024;

/// A listener that accepts fewer connections than this may soon refuse clients.
const FEW_CONNECTIONS: usize = 1_024;

/// The limits of each listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of connections of a listener for clients.
    pub connections: usize,
    /// The maximum number of connections of a listener that have not completed their handshake.
    /// They are not included in `connections`.
    pub handshakes: usize,
}

impl ConnectionLimits {
    /// The limits of a process that may have this many files open.
    #[must_use]
    pub fn from_open_file_limit(max_open_files: u64) -> Self {
        let for_connections = usize::try_from(max_open_files / 2).unwrap_or(usize::MAX);
        // Two listeners serve clients, and three carry out handshakes: 2 × 3/8 + 3 × 1/12 = 1.
        Self {
            connections: (for_connections / 8 * 3).clamp(1, MAX_CONNECTIONS),
            handshakes: (for_connections / 12).clamp(1, MAX_HANDSHAKES),
        }
    }

    /// Whether the process may open so few files that clients could be refused.
    #[must_use]
    pub const fn are_low(self) -> bool {
        self.connections < FEW_CONNECTIONS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_open_files_stay_reserved() {
        for max_open_files in [64, 256, 1_024, 4_096, 20_000] {
            let limits = ConnectionLimits::from_open_file_limit(max_open_files);
            let connections = 2 * limits.connections + 3 * limits.handshakes;
            assert!(connections as u64 <= max_open_files / 2, "{limits:?}");
            assert_eq!(limits.are_low(), max_open_files < 20_000);
        }
        for max_open_files in [65_536, u64::MAX] {
            let limits = ConnectionLimits::from_open_file_limit(max_open_files);
            assert_eq!((limits.connections, limits.handshakes), (4_096, 1_024));
            assert!(!limits.are_low());
        }
    }
}
