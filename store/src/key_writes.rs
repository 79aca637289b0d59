//! Records when the keys of a shard were last written, so that a reader can tell whether what it has
//! cached about a key is still current without searching the index.
//!
//! The keys share a fixed number of slots, and each slot has the log position of the last write to
//! any row of its keys. A write can therefore make other keys look changed, which only costs them a
//! read. A key that has changed never looks unchanged.

use crate::state::ShardState;
use proto::{codec::array_at, id::Position, key::KeyHash};

/// With 1,000 written keys a second in a shard, an unchanged key looks changed every eight seconds.
const SLOTS: usize = 8_192;

/// The slots of one shard. They take 64 KiB from its first write on.
#[derive(Debug, Default)]
pub(crate) struct KeyWrites(Vec<Position>);

impl KeyWrites {
    /// Positions must be recorded in the order of the log.
    pub(crate) fn record_write(&mut self, key: KeyHash, position: Position) {
        if self.0.is_empty() {
            self.0 = vec![Position(0); SLOTS];
        }
        self.0[slot_of(key)] = position;
    }
}

const fn slot_of(key: KeyHash) -> usize {
    key.0 as usize % SLOTS
}

/// Identifies a state of a shard's rows, for as long as the store is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardVersion {
    /// Positions from before a reset of the shard cannot be compared with later ones.
    reset_group: u64,
    position: Position,
}

impl ShardVersion {
    /// The size of the encoding.
    pub const BYTES: usize = 16;

    /// Appends the encoding to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.reset_group.to_le_bytes());
        out.extend(self.position.0.to_le_bytes());
    }

    /// Reads what [`Self::encode`] has written.
    #[inline]
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        Self {
            reset_group: u64::from_le_bytes(array_at(bytes, 0)),
            position: Position(u64::from_le_bytes(array_at(bytes, 8))),
        }
    }
}

/// Tells which keys of a shard have changed. It exists only while the shard is locked for a read.
#[derive(Debug, Clone, Copy)]
pub struct KeyChanges<'a> {
    version: ShardVersion,
    writes: &'a KeyWrites,
}

impl<'a> KeyChanges<'a> {
    pub(crate) const fn new(state: &ShardState, writes: &'a KeyWrites) -> Self {
        let version =
            ShardVersion { reset_group: state.reset_group, position: state.commit.position };
        Self { version, writes }
    }

    /// The version of the rows that this read returns.
    pub const fn version(self) -> ShardVersion {
        self.version
    }

    /// Whether no row of a key was written or deleted since an earlier version of this shard. Expiry
    /// is no write, so the caller must also compare the [expiry watermarks](crate::Store::expiry_watermark).
    #[inline]
    pub fn is_unchanged_since(self, key: KeyHash, earlier: ShardVersion) -> bool {
        let last_write = self.writes.0.get(slot_of(key));
        earlier.reset_group == self.version.reset_group
            && last_write.is_none_or(|last_write| *last_write <= earlier.position)
    }
}
