//! An index entry: 15 bytes for each row. Hash 64 | flags 2, segment slot 18, offset / 4 26, length 10.
//!
//! The length is a floating-point number, so records are [padded](stored_length) by less than a sixty-fourth.

use crate::segment::SegmentId;
use proto::record::RecordView;

/// Stored records begin at multiples of this many bytes.
pub(crate) const ALIGNMENT: usize = 4;
const LENGTH_BITS: u32 = 10;
const MANTISSA_BITS: u32 = 6;
const OFFSET_BITS: u32 = 26;
const SLOT_BITS: u32 = 18;
const SLOT_SHIFT: u32 = LENGTH_BITS + OFFSET_BITS;
const FLAGS_SHIFT: u32 = SLOT_SHIFT + SLOT_BITS;

/// The largest segment file that a location can address.
pub(crate) const MAX_FILE_BYTES: u64 = (ALIGNMENT as u64) << OFFSET_BITS;
/// The largest length of a location. A record is always shorter.
pub(crate) const MAX_STORED_BYTES: usize = 1 << 20;
/// The number of slots.
pub(crate) const SLOTS: u32 = 1 << SLOT_BITS;

/// An index into the table of open segments. It is reused after its segment is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SegmentSlot(pub(crate) u32);

/// The location of a packed record, with flags and a length that are known without reading it. It has 56 bits, and
/// is never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation(pub(crate) u64);

/// Whether a record is a tombstone (bit 0), and whether it [is full](RecordView::is_full) (bit 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordFlags(pub(crate) u8);

/// The index entry of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub(crate) hash: u64,
    pub(crate) location: RecordLocation,
}

impl From<&RecordView<'_>> for RecordFlags {
    fn from(record: &RecordView<'_>) -> Self {
        Self(u8::from(record.kind().is_tombstone()) | u8::from(record.is_full()) << 1)
    }
}

/// The space that a packed record of this size takes: the next length that a location can hold.
pub(crate) const fn stored_length(packed_bytes: usize) -> usize {
    let units = packed_bytes.div_ceil(ALIGNMENT);
    units.next_multiple_of(1 << exponent(units)) * ALIGNMENT
}

const fn exponent(units: usize) -> u32 {
    (usize::BITS - units.leading_zeros()).saturating_sub(MANTISSA_BITS + 1)
}

impl RecordLocation {
    /// `length` is a [`stored_length`].
    pub(crate) const fn new(
        slot: SegmentSlot,
        offset: u64,
        length: usize,
        flags: RecordFlags,
    ) -> Self {
        let units = length / ALIGNMENT;
        let length =
            ((exponent(units) as u64) << MANTISSA_BITS) + (units >> exponent(units)) as u64;
        Self((flags.0 as u64) << FLAGS_SHIFT | length).moved_to(slot, offset)
    }

    pub(crate) const fn slot(self) -> SegmentSlot {
        SegmentSlot((self.0 >> SLOT_SHIFT) as u32 & (SLOTS - 1))
    }

    pub(crate) const fn offset(self) -> u64 {
        (self.0 >> LENGTH_BITS & ((1 << OFFSET_BITS) - 1)) * ALIGNMENT as u64
    }

    pub(crate) const fn length(self) -> usize {
        let code = self.0 as usize & ((1 << LENGTH_BITS) - 1);
        let exponent = (code >> MANTISSA_BITS).saturating_sub(1);
        ((code - (exponent << MANTISSA_BITS)) << exponent) * ALIGNMENT
    }

    /// A number that identifies the record while the store is open, and grows along the log. It is
    /// never 0, because the ids of segments count up from 1.
    pub(crate) const fn address_in(self, segment: SegmentId) -> u64 {
        (segment.0 << OFFSET_BITS) | (self.offset() / ALIGNMENT as u64)
    }

    /// The offset after the record.
    pub(crate) const fn end(self) -> u64 {
        self.offset() + self.length() as u64
    }

    /// A number that orders locations by their slot, and then by their offset.
    pub(crate) const fn disk_order(self) -> u64 {
        self.0 & ((1 << FLAGS_SHIFT) - 1)
    }

    pub(crate) const fn flags(self) -> RecordFlags {
        RecordFlags((self.0 >> FLAGS_SHIFT) as u8)
    }

    pub(crate) const fn is_tombstone(self) -> bool {
        self.flags().0 & 1 != 0
    }

    pub(crate) const fn is_full(self) -> bool {
        self.flags().0 & 2 != 0
    }

    /// The same location, with the segment's slot replaced.
    pub(crate) const fn with_slot(self, slot: SegmentSlot) -> Self {
        self.moved_to(slot, self.offset())
    }

    /// The location of the same record after it was copied to `offset` of another segment.
    pub(crate) const fn moved_to(self, slot: SegmentSlot, offset: u64) -> Self {
        debug_assert!(offset.is_multiple_of(ALIGNMENT as u64) && offset < MAX_FILE_BYTES);
        let address_bits = ((1 << FLAGS_SHIFT) - 1) & !((1 << LENGTH_BITS) - 1);
        let address = (slot.0 as u64) << SLOT_SHIFT | (offset / ALIGNMENT as u64) << LENGTH_BITS;
        Self(self.0 & !address_bits | address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn location_keeps_its_fields_and_pads_little(
            slot in 0..SLOTS,
            units in 0..MAX_FILE_BYTES / 4,
            packed_bytes in prop_oneof![1..2_000_usize, 1..=MAX_STORED_BYTES],
            flags in 0..4_u8,
        ) {
            let length = stored_length(packed_bytes);
            prop_assert!(length >= packed_bytes && length - packed_bytes < (packed_bytes / 64 + 1).max(4));
            let location = RecordLocation::new(SegmentSlot(slot), 4 * units, length, RecordFlags(flags));
            let fields = (location.slot(), location.offset(), location.length(), location.flags());
            prop_assert_eq!(fields, (SegmentSlot(slot), 4 * units, length, RecordFlags(flags)));
            prop_assert!(location.0 != 0 && location.0 >> 56 == 0);
        }
    }
}
