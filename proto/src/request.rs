//! Request ids, and the stored outcome of a request, with which a repeated request gets the same
//! response.

use crate::{
    codec::{ByteReader, DecodeError},
    id::Revision,
    limits::{REJECTION_MESSAGE_BYTES, REQUEST_ID_WINDOW},
    reason::{ErrorReason, RequestError},
    time::EventTime,
};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

/// A UUID of version 7. It contains the time at which it was issued, so ids that are too old can be
/// refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct RequestId([u8; 16]);

/// The number of a part of a request, from 0, among the parts for the same shard. Each part becomes
/// at least one entry of the shard's log.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct RequestPartNumber(pub u16);

/// The bytes are not a UUID of version 7.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the request id is not a UUID of version 7; create one for each new request, and use the same one in retries"
)]
pub struct InvalidRequestIdError;

impl RequestId {
    /// The id in entries that belong to no request.
    pub const NONE: Self = Self([0; 16]);

    /// Validates an id that a client sends.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidRequestIdError> {
        let bytes: [u8; 16] = bytes.try_into().map_err(|_| InvalidRequestIdError)?;
        let is_version_7 = bytes[6] >> 4 == 7 && bytes[8] >> 6 == 0b10;
        if is_version_7 { Ok(Self(bytes)) } else { Err(InvalidRequestIdError) }
    }

    /// Creates an id from the 16 bytes stored in an entry.
    pub const fn from_stored(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Creates an id issued at `millis`, with 74 random bits taken from `random`.
    pub const fn from_parts(millis: u64, random: u128) -> Self {
        let mut bytes = random.to_be_bytes();
        let time = millis.to_be_bytes();
        let mut i = 0;
        while i < 6 {
            bytes[i] = time[i + 2];
            i += 1;
        }
        bytes[6] = 0x70 | (bytes[6] & 0x0f);
        bytes[8] = 0x80 | (bytes[8] & 0x3f);
        Self(bytes)
    }

    /// The id of piece `number` of a request part, if the part's rows exceed one entry. It has the
    /// request's time and depends on nothing but the request's id. Piece 0 has the request's own
    /// id.
    #[must_use]
    pub fn for_piece(self, number: u16) -> Self {
        if number == 0 {
            return self;
        }
        let mut input = [0; 18];
        input[..16].copy_from_slice(&self.0);
        input[16..].copy_from_slice(&number.to_le_bytes());
        Self::from_parts(self.issued_millis(), xxh3_128(&input))
    }

    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// The time at which the id was issued, in milliseconds since 1970.
    pub const fn issued_millis(&self) -> u64 {
        let b = &self.0;
        u64::from_be_bytes([0, 0, b[0], b[1], b[2], b[3], b[4], b[5]])
    }

    /// Whether the id was issued more than `max_offset` after `now_millis`. Then one of the two
    /// clocks is wrong.
    pub fn is_ahead(&self, now_millis: u64, max_offset: Duration) -> bool {
        let max_offset_millis = u64::try_from(max_offset.as_millis()).unwrap_or(u64::MAX);
        self.issued_millis() > now_millis.saturating_add(max_offset_millis)
    }

    /// Whether the id was issued so long before `now_millis` that a shard may have forgotten the
    /// request.
    pub fn is_older_than_window(&self, now_millis: u64) -> bool {
        let window = u64::try_from(REQUEST_ID_WINDOW.as_millis()).expect("ten minutes fit");
        self.issued_millis().saturating_add(window) <= now_millis
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Uuid::from_bytes(self.0))
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for RequestId {
    type Err = InvalidRequestIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = Uuid::try_parse(text).map_err(|_| InvalidRequestIdError)?;
        Self::from_bytes(id.as_bytes())
    }
}

/// A row of a request that was rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowRejection {
    /// The index of the write in the request.
    pub write: u32,
    /// The index of the row in that write.
    pub row: u32,
    /// The reason, and what to change.
    pub error: RequestError,
}

/// What became of the rows of one part of a request. The entry's extras contain it, so the log,
/// the secondaries and snapshots all have the first response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RowSummary {
    /// The number of rows that are durable.
    pub accepted: u32,
    /// How many of these had no effect, because a newer event exists.
    pub superseded: u32,
    /// How many of the accepted rows are too old to be served. They do not count as superseded.
    pub expired: u32,
    /// How many of the accepted rows were dropped because an erasure blocks their keys.
    pub erased: u32,
    /// How many of the accepted events were dropped because their stream already had their ids.
    pub duplicates: u32,
    /// How many values of the accepted rows lost to newer ones, also in rows that changed others.
    pub superseded_values: u32,
    /// The latest event time that superseded a row.
    pub superseded_by: Option<EventTime>,
    /// The rejected rows.
    pub rejected: Vec<RowRejection>,
}

/// A fingerprint of a request piece. It distinguishes a repeated request from another one with the
/// same id. In the entry's extras it follows the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestFingerprint {
    /// The registry revision under which the gateway grouped and typed the rows. Under another
    /// revision, the rows of a genuine repeat may be grouped and typed differently.
    pub revision: Revision,
    /// A digest of the rows that the gateway sent, without event times: clients may set them to the
    /// time of each attempt.
    pub digest: u64,
}

impl RequestFingerprint {
    /// The size of the encoded fingerprint in bytes.
    pub const BYTES: usize = 16;

    /// Whether this request certainly differs from the `first` one with the same id.
    pub fn conflicts_with(self, first: Option<Self>) -> bool {
        first.is_some_and(|first| first.revision == self.revision && first.digest != self.digest)
    }

    /// Appends the encoded fingerprint to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.revision.0.to_le_bytes());
        out.extend(self.digest.to_le_bytes());
    }

    /// Decodes a fingerprint.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { revision: Revision(reader.u64()?), digest: reader.u64()? })
    }
}

impl RowRejection {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.write.to_le_bytes());
        out.extend(self.row.to_le_bytes());
        out.extend((self.error.reason as u16).to_le_bytes());
        encode_text(&self.error.field, out);
        encode_text(&self.error.message, out);
    }

    /// The size of the encoded rejection in bytes.
    pub fn stored_bytes(&self) -> usize {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.len()
    }
}

/// Set in the encoded number of rejections if the number of expired rows and the latest event time
/// follow. Most outcomes have neither, and are shorter.
const HAS_DETAILS: u32 = 1 << 31;
/// Likewise, if the number of superseded values follows.
const HAS_SUPERSEDED_VALUES: u32 = 1 << 30;
/// Likewise, if the number of erased rows follows. Only formats with blocking erasures have any.
const HAS_ERASED: u32 = 1 << 29;
/// Likewise, if the number of duplicates follows. Only formats with event ids have any.
const HAS_DUPLICATES: u32 = 1 << 28;

impl RowSummary {
    /// The maximum size of an encoded outcome without rejections, in bytes.
    pub const HEAD_BYTES: usize = 36;

    /// Appends the encoded outcome to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.accepted.to_le_bytes());
        out.extend(self.superseded.to_le_bytes());
        let mut count = self.rejected.len() as u32;
        if self.superseded_values > 0 {
            count |= HAS_SUPERSEDED_VALUES;
        }
        if self.erased > 0 {
            count |= HAS_ERASED;
        }
        if self.duplicates > 0 {
            count |= HAS_DUPLICATES;
        }
        if self.expired == 0 && self.superseded_by.is_none() {
            out.extend(count.to_le_bytes());
        } else {
            out.extend((count | HAS_DETAILS).to_le_bytes());
            out.extend(self.expired.to_le_bytes());
            let superseded_by = self.superseded_by.map_or(u64::MAX, EventTime::micros);
            out.extend(superseded_by.to_le_bytes());
        }
        if self.superseded_values > 0 {
            out.extend(self.superseded_values.to_le_bytes());
        }
        if self.erased > 0 {
            out.extend(self.erased.to_le_bytes());
        }
        if self.duplicates > 0 {
            out.extend(self.duplicates.to_le_bytes());
        }
        for rejection in &self.rejected {
            rejection.encode(out);
        }
    }

    /// The number of rows of the request that the outcome covers.
    pub fn row_count(&self) -> usize {
        self.accepted as usize + self.rejected.len()
    }

    /// Decodes an outcome.
    pub fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let accepted = reader.u32()?;
        let superseded = reader.u32()?;
        let count = reader.u32()?;
        let mut expired = 0;
        let mut superseded_by = None;
        if count & HAS_DETAILS != 0 {
            expired = reader.u32()?;
            let micros = i64::try_from(reader.u64()?).ok();
            superseded_by = micros.and_then(EventTime::from_micros);
        }
        let superseded_values = match count & HAS_SUPERSEDED_VALUES {
            0 => 0,
            _ => reader.u32()?,
        };
        let erased = if count & HAS_ERASED == 0 { 0 } else { reader.u32()? };
        let duplicates = if count & HAS_DUPLICATES == 0 { 0 } else { reader.u32()? };
        let rejected = (0..count
            & !(HAS_DETAILS | HAS_SUPERSEDED_VALUES | HAS_ERASED | HAS_DUPLICATES))
            .map(|_| decode_rejection(reader))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            accepted,
            superseded,
            expired,
            erased,
            duplicates,
            superseded_values,
            superseded_by,
            rejected,
        })
    }

    /// Adds the outcome for other rows of the same request.
    pub fn add(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.superseded += other.superseded;
        self.expired += other.expired;
        self.erased += other.erased;
        self.duplicates += other.duplicates;
        self.superseded_values = self.superseded_values.saturating_add(other.superseded_values);
        self.superseded_by = self.superseded_by.max(other.superseded_by);
        self.rejected.extend(other.rejected);
    }

    /// Sorts the rejected rows as they are in the request.
    pub fn sort_rejected(&mut self) {
        self.rejected.sort_by_key(|rejection| (rejection.write, rejection.row));
    }
}

fn decode_rejection(reader: &mut ByteReader<'_>) -> Result<RowRejection, DecodeError> {
    let write = reader.u32()?;
    let row = reader.u32()?;
    let number = reader.u16()?;
    // A later release may have written an unknown reason. The row is still rejected, but without
    // that reason.
    let reason = ErrorReason::from_number(number).unwrap_or(ErrorReason::InvalidRequest);
    let field = decode_text(reader)?;
    let message = decode_text(reader)?;
    Ok(RowRejection { write, row, error: RequestError { reason, field, message } })
}

fn encode_text(text: &str, out: &mut Vec<u8>) {
    let end = text.floor_char_boundary(REJECTION_MESSAGE_BYTES);
    out.extend((end as u16).to_le_bytes());
    out.extend(&text.as_bytes()[..end]);
}

fn decode_text(reader: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    let length = reader.u16()?;
    let bytes = reader.take(usize::from(length))?;
    std::str::from_utf8(bytes)
        .map(str::to_owned)
        .map_err(|_| reader.malformed("a text is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_is_a_version_7_uuid_with_its_time() {
        let id = RequestId::from_parts(1_795_000_000_123, u128::MAX);
        assert_eq!(id.issued_millis(), 1_795_000_000_123);
        assert_eq!(id.to_string(), "01a1ee56-5e7b-7fff-bfff-ffffffffffff");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(RequestId::from_bytes(id.as_bytes()), Ok(id));
    }

    #[test]
    fn pieces_of_a_part_have_distinct_ids_with_the_same_time() {
        let id = RequestId::from_parts(1_795_000_000_123, 7);
        let request_ids: std::collections::BTreeSet<_> =
            (0..1_000).map(|n| id.for_piece(n)).collect();
        assert_eq!(request_ids.len(), 1_000);
        assert_eq!(id.for_piece(0), id);
        // These ids are stored in logs and must never change.
        assert_eq!(id.for_piece(1).to_string(), "01a1ee56-5e7b-7f9b-8874-b1f7f67ee120");
        for piece in request_ids {
            assert_eq!(piece.issued_millis(), id.issued_millis());
            assert_eq!(RequestId::from_bytes(piece.as_bytes()), Ok(piece));
        }
    }

    #[test]
    fn uuids_of_other_versions_are_refused() {
        assert!("6ba7b810-9dad-11d1-80b4-00c04fd430c8".parse::<RequestId>().is_err());
        assert!("not a uuid".parse::<RequestId>().is_err());
        assert!(RequestId::from_bytes(&[7; 15]).is_err());
    }

    #[test]
    fn id_is_old_after_the_window_and_ahead_beyond_the_maximum_offset() {
        let id = RequestId::from_parts(1_000_000, 0);
        let offset = Duration::from_millis(500);
        assert!(!id.is_older_than_window(1_000_000 + 599_999));
        assert!(id.is_older_than_window(1_000_000 + 600_000));
        assert!(!id.is_ahead(999_500, offset));
        assert!(id.is_ahead(999_499, offset));
    }

    #[test]
    fn outcomes_round_trip_with_their_rejections() {
        let error = RequestError::for_field(ErrorReason::WrongType, "spend_30d", "ä".repeat(200));
        let outcome = RowSummary {
            accepted: 3,
            superseded: 1,
            expired: 2,
            erased: 6,
            duplicates: 8,
            superseded_values: 4,
            superseded_by: Some(EventTime::saturating(5)),
            rejected: vec![RowRejection { write: 0, row: 7, error }],
        };
        let mut bytes = Vec::new();
        outcome.encode(&mut bytes);
        let mut reader = ByteReader::new(&bytes, "outcome");
        let decoded = RowSummary::decode(&mut reader).unwrap();
        assert_eq!(
            decoded.rejected[0].error.message,
            "ä".repeat(128),
            "messages are truncated at the limit"
        );
        assert_eq!(
            RowSummary { rejected: Vec::new(), ..decoded },
            RowSummary { rejected: Vec::new(), ..outcome }
        );
    }

    #[test]
    fn outcome_without_details_has_three_numbers() {
        let outcome = RowSummary { accepted: 3, superseded: 1, ..RowSummary::default() };
        let bytes = [3_u32, 1, 0].map(u32::to_le_bytes).concat();
        let mut reader = ByteReader::new(&bytes, "outcome");
        assert_eq!(RowSummary::decode(&mut reader).unwrap(), outcome);
        let mut encoded = Vec::new();
        outcome.encode(&mut encoded);
        assert_eq!(encoded, bytes);
    }
}
