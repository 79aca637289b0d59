//! An index entry: 24 bytes for each row. Hash 64 | flags 4, segment slot 20, offset/16 24,
//! length/16 16 | event time 53, view number 11.

use crate::views::ViewNumber;
use proto::{record::RecordView, time::EventTime};

const FLAG_TOMBSTONE: u64 = 1 << 2;
const FLAG_FULL: u64 = 1 << 3;
const LENGTH_BITS: u32 = 16;
const OFFSET_BITS: u32 = 24;
const SLOT_BITS: u32 = 20;
const FLAGS_SHIFT: u32 = LENGTH_BITS + OFFSET_BITS + SLOT_BITS;
const VIEW_BITS: u32 = 11;

/// The largest segment file that a location can address.
pub(crate) const MAX_FILE_BYTES: u64 = 16 << OFFSET_BITS;

/// An index into the table of open segments. It is reused after its segment is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SegmentSlot(pub(crate) u32);

/// The number of slots.
pub(crate) const SLOTS: u32 = 1 << SLOT_BITS;

/// The location of a record, with flags and a length that are known without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordLocation(pub(crate) u64);

/// The event time of a row, and the number of its view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ViewAndEventTime(pub(crate) u64);

/// The index entry of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    pub(crate) hash: u64,
    pub(crate) location: RecordLocation,
    pub(crate) view_and_event_time: ViewAndEventTime,
}

impl RecordLocation {
    /// The location of `record`, which begins at `offset`.
    pub(crate) fn from_record(record: &RecordView<'_>, slot: SegmentSlot, offset: u64) -> Self {
        debug_assert!(offset.is_multiple_of(16) && offset < MAX_FILE_BYTES);
        let mut flags = 0;
        if record.kind().is_tombstone() {
            flags |= FLAG_TOMBSTONE;
        }
        if record.is_full() {
            flags |= FLAG_FULL;
        }
        let length = record.bytes().len() as u64 / 16;
        let address = u64::from(slot.0) << (LENGTH_BITS + OFFSET_BITS)
            | (offset / 16) << LENGTH_BITS
            | length;
        Self(flags << FLAGS_SHIFT | address)
    }

    pub(crate) const fn slot(self) -> SegmentSlot {
        SegmentSlot((self.0 >> (LENGTH_BITS + OFFSET_BITS)) as u32 & (SLOTS - 1))
    }

    pub(crate) const fn offset(self) -> u64 {
        (self.0 >> LENGTH_BITS & ((1 << OFFSET_BITS) - 1)) * 16
    }

    pub(crate) const fn length(self) -> usize {
        (self.0 as usize & ((1 << LENGTH_BITS) - 1)) * 16
    }

    pub(crate) const fn is_tombstone(self) -> bool {
        self.0 >> FLAGS_SHIFT & FLAG_TOMBSTONE != 0
    }

    pub(crate) const fn is_full(self) -> bool {
        self.0 >> FLAGS_SHIFT & FLAG_FULL != 0
    }

    /// The same location, with the segment's slot replaced.
    pub(crate) const fn with_slot(self, slot: SegmentSlot) -> Self {
        let mask = (SLOTS as u64 - 1) << (LENGTH_BITS + OFFSET_BITS);
        Self(self.0 & !mask | (slot.0 as u64) << (LENGTH_BITS + OFFSET_BITS))
    }

    /// The location of the same record after it was copied to `offset` of another segment.
    pub(crate) const fn with_slot_and_offset(self, slot: SegmentSlot, offset: u64) -> Self {
        let mask = ((1 << OFFSET_BITS) - 1) << LENGTH_BITS;
        Self(self.with_slot(slot).0 & !mask | (offset / 16) << LENGTH_BITS)
    }
}

impl ViewAndEventTime {
    pub(crate) const fn new(event_time: EventTime, view: ViewNumber) -> Self {
        Self(event_time.micros() << VIEW_BITS | view.0 as u64)
    }

    pub(crate) const fn event_time(self) -> EventTime {
        EventTime::saturating(self.0 >> VIEW_BITS)
    }

    pub(crate) const fn view(self) -> ViewNumber {
        ViewNumber(self.0 as u16 & ((1 << VIEW_BITS) - 1))
    }
}

/// A second, independent hash of the key, stored in hint files. With it a restart distinguishes two
/// keys that share a 64-bit hash without reading their records.
pub(crate) fn key_check(key: &[u8]) -> u16 {
    (crc32c::crc32c(key) & 0xffff) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_location_keeps_length_and_flags() {
        let flags = FLAG_FULL << FLAGS_SHIFT;
        let location = RecordLocation(flags | 5 << 40 | (0xff_fff0 / 16) << 16 | 61)
            .with_slot_and_offset(SegmentSlot(SLOTS - 1), MAX_FILE_BYTES - 16);
        assert_eq!(location.slot(), SegmentSlot(SLOTS - 1));
        assert_eq!(location.offset(), MAX_FILE_BYTES - 16);
        assert_eq!(location.length(), 61 * 16);
        assert!(location.is_full() && !location.is_tombstone());
        assert_eq!(location.with_slot(SegmentSlot(7)).offset(), MAX_FILE_BYTES - 16);
    }

    #[test]
    fn largest_event_time_and_view_number_are_stored_together() {
        let view_and_event_time = ViewAndEventTime::new(EventTime::MAX, ViewNumber(2047));
        assert_eq!(
            (view_and_event_time.event_time(), view_and_event_time.view()),
            (EventTime::MAX, ViewNumber(2047))
        );
    }
}
