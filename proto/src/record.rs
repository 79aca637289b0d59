//! The binary form of a row. Its bytes are the same on all replicas, in snapshots and in backups. A
//! store [packs](pack) it for its disk.
//!
//! ```text
//! header, 48 bytes
//!    0 crc-32c 4 | length 4 | view 4 | schema version 2 | kind 1 | flags 1
//!   16 event time 8 | write time 8          the row's largest version; a tombstone's own
//!   32 log position 6 | origin 2
//!   40 key length 2 | start of cells 2 | extra versions 2 | columns 2
//! key | extra versions, 18 bytes each | version of the last deletion, 18 (flag)
//! mark of the deletion, 24 (flag): changelog 8 | offset 8 | newest raised event time 8
//! cells: states, 2 bits a column (absent where all are values)
//!        version of each column, 1 byte, or 2 where there are more than 255 (only with extra versions)
//!        fixed area (see `schema`) | variable area
//! zeros up to a multiple of 16
//! ```
//!
//! A variable-length column has the end offset of its bytes in the fixed area; the bytes begin
//! where those of the previous variable-length column end. A column that combines regions stores
//! its regional values there, 32 bytes each. The one column of an aggregate view has for each writer:
//!
//! ```text
//! version 18 | writer 4 (a region, 65,536 + a source, or all ones) | deleted through 8 | length 4 | bytes
//! ```
//!
//! The CRC covers everything after itself. A record contains neither an epoch nor its own location,
//! so it can be copied unchanged.

mod decode;
mod encode;
mod packed;
mod view;

pub use decode::CellState;
pub use encode::{
    EncodeError, UNKNOWN_WRITE_TIME, UnsealedRecord, encode, encode_cells, seal, set_write_time,
};
pub use packed::{pack, unpack};
pub use view::{RecordCells, RecordView};

/// The size of a record's header in bytes.
pub const HEADER_BYTES: usize = 48;
/// The size of a version outside the header, in bytes.
pub(crate) const VERSION_BYTES: usize = 18;
/// The size of the mark of a deletion in bytes.
pub(crate) const MARK_BYTES: usize = 24;
/// The size of a regional value in bytes.
pub(crate) const REGIONAL_VALUE_BYTES: usize = 32;

/// All columns have values, so the record leaves out their states.
pub(crate) const FLAG_ALL_VALUES: u8 = 1;
/// The version of the last deletion precedes the cells.
pub(crate) const FLAG_DELETION: u8 = 2;
/// All columns are set with one version, and the row stores no deletion.
pub(crate) const FLAG_FULL: u8 = 4;
/// The mark of the last deletion precedes the cells.
pub(crate) const FLAG_MARK: u8 = 8;
/// The tombstone is that of an erasure, so the history must forget what it hides.
pub(crate) const FLAG_ERASURE: u8 = 16;

/// The role of a record in its entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RecordKind {
    /// The merged row. It is indexed, and not shipped to other regions.
    Image = 1,
    /// The merged row, which is exactly what was written. It is indexed and shipped, so the entry
    /// needs no separate delta.
    ImageAndDelta = 2,
    /// The written cells. They are shipped and never indexed. If they changed the row, its image
    /// follows.
    Delta = 3,
    /// A deletion that left no cells. It is indexed and shipped.
    Tombstone = 4,
    /// A deletion as it was written, if the row still has cells or a newer deletion. It is shipped
    /// and never indexed.
    DeltaTombstone = 5,
    /// The events that an entry adds to a key of an aggregate view, in place of the bytes of their writer's
    /// partial aggregate. Only the history reads it.
    Events = 6,
}

impl RecordKind {
    /// The kind with a stored number.
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Image),
            2 => Some(Self::ImageAndDelta),
            3 => Some(Self::Delta),
            4 => Some(Self::Tombstone),
            5 => Some(Self::DeltaTombstone),
            6 => Some(Self::Events),
            _ => None,
        }
    }

    /// Whether the index refers to such records.
    pub const fn is_indexed(self) -> bool {
        matches!(self, Self::Image | Self::ImageAndDelta | Self::Tombstone)
    }

    /// Whether such records are sent to other regions.
    pub const fn is_shipped(self) -> bool {
        !matches!(self, Self::Image | Self::Events)
    }

    /// Whether records of this kind never have cells.
    pub const fn is_tombstone(self) -> bool {
        matches!(self, Self::Tombstone | Self::DeltaTombstone)
    }
}

#[cfg(test)]
mod tests;
