//! The entries of an erasure list, and what they remove from a row.
//!
//! An entry is an ordinary row, so it is replicated, repaired and backed up like any other. Its key is
//! the [`KeyDigest`] of the erased key, and its event time says up to when that key's data is erased.
//! The merge rule therefore keeps the latest erasure. `docs/internals/history.md` has the design.

use crate::{
    codec::DecodeError,
    id::{FeatureId, RegionId},
    key::{EntityKey, KeyHash, TAG_DIGEST, key_check},
    record::{RecordView, UNKNOWN_WRITE_TIME},
    row::{Cell, CellValue, Row},
    schema::RowSchema,
    time::EventTime,
    version::CellVersion,
};
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Stands for an entity key that must no longer be stored. This is a stored format:
///
/// ```text
/// tag 1 | hash in the index 8 | hash that chooses the shard 8 | key check 2 | start of the SHA-256 13
/// ```
///
/// A digest has the same shard and the same [`KeyHash`] as its key. So a write can probe the erasure list
/// with the hash that it has anyway, and an entry of the list leads to the key's rows. The SHA-256
/// prevents anybody from choosing a key whose erasure would also erase another person.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyDigest([u8; 32]);

impl KeyDigest {
    /// Digests the canonical bytes of a key. `shard_hash` comes from [`crate::shard::Sharding::hash`].
    pub fn new(key: &[u8], shard_hash: u64) -> Self {
        let mut bytes = [TAG_DIGEST; 32];
        bytes[1..9].copy_from_slice(&KeyHash::from_canonical(key).0.to_le_bytes());
        bytes[9..17].copy_from_slice(&shard_hash.to_le_bytes());
        bytes[17..19].copy_from_slice(&key_check(key).to_le_bytes());
        bytes[19..].copy_from_slice(&digest(&SHA256, key).as_ref()[..13]);
        Self(bytes)
    }

    /// Returns `None` if these bytes are a real key.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self).filter(|digest| digest.0[0] == TAG_DIGEST)
    }

    pub const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The digest as the key of a row.
    pub fn to_key(self) -> EntityKey {
        EntityKey::from_canonical(&self.0)
    }

    pub fn is_digest_of(self, key: &[u8]) -> bool {
        self == Self::new(key, self.shard_hash())
    }

    pub fn key_hash(self) -> KeyHash {
        KeyHash(u64::from_le_bytes(self.field(1)))
    }

    pub fn shard_hash(self) -> u64 {
        u64::from_le_bytes(self.field(9))
    }

    pub(crate) fn key_check(self) -> u16 {
        u16::from_le_bytes(self.field(17))
    }

    fn field<const BYTES: usize>(self, offset: usize) -> [u8; BYTES] {
        *self.0[offset..].first_chunk().expect("the field lies within the digest")
    }
}

/// What an erasure list says about one key. Of two erasures, the greater one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Erasure {
    /// Data that is dated up to this time is erased.
    pub through: EventTime,
    /// Whether the erasure was made before the cluster had lists, and was copied from its tombstone.
    /// Totals that began after such an erasure do not record it, so they must not be judged by it.
    pub is_inherited: bool,
}

impl Erasure {
    /// Reads a row of an erasure list. A malformed row is an error, and never means "not erased".
    pub fn from_record(record: &RecordView<'_>, schema: &RowSchema) -> Result<Self, DecodeError> {
        match record.to_row(schema)?.cells.as_slice() {
            [Some(Cell::Latest { version, content: CellValue::Value(flag) })] => {
                Ok(Self { through: version.event_time, is_inherited: flag[..] != [0] })
            }
            _ => Err(DecodeError { format: "entry of an erasure list", fault: "it has no value" }),
        }
    }

    /// Returns the row for an erasure list. The primary of its shard adds the write time.
    pub fn to_row(self, origin: RegionId) -> Row {
        let version =
            CellVersion { event_time: self.through, write_time: UNKNOWN_WRITE_TIME, origin };
        let content = CellValue::Value(Bytes::from(vec![u8::from(self.is_inherited)]));
        let mut row = Row::default();
        row.set(FeatureId(0), Cell::Latest { version, content });
        row
    }

    pub fn covers(self, time: EventTime) -> bool {
        time <= self.through
    }

    /// Whether totals that exclude the events up to `deleted_through` may contain erased events.
    pub fn covers_totals(self, deleted_through: EventTime) -> bool {
        !self.is_inherited && deleted_through < self.through
    }
}

impl Row {
    /// Drops everything that an erasure covers, including tombstones, whose work the list takes over.
    ///
    /// The result is the same whether this happens before or after a merge. That is why regions converge
    /// although each of them learns of an erasure at another time.
    pub fn drop_erased(&mut self, erasure: Erasure, schema: &RowSchema) {
        if let Some(Some(Cell::Aggregates(partials))) = self.cells.first_mut() {
            partials.retain(|partial| !erasure.covers_totals(partial.deleted_through));
        }
        self.retain(|version| !erasure.covers(version.event_time));
        let must_hide_totals = erasure.is_inherited && schema.has_aggregates();
        self.retain_deletion(|deletion| must_hide_totals || !erasure.covers(deletion.event_time));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        hlc::Hlc,
        id::{RowSetId, SchemaVersion},
        merge::merge,
        row::{EventWriter, PartialAggregate},
        schema::{Column, Combine},
        types::{FeatureType, ScalarType},
    };
    use proptest::prelude::*;

    fn key(text: &str) -> EntityKey {
        let mut key = EntityKey::new();
        key.push_string(text).unwrap();
        key
    }

    fn version(time: u64) -> CellVersion {
        let event_time = EventTime::saturating(time);
        CellVersion { event_time, write_time: Hlc(1), origin: RegionId(1) }
    }

    fn erasure(through: u64) -> Erasure {
        Erasure { through: EventTime::saturating(through), is_inherited: false }
    }

    fn any_row() -> impl Strategy<Value = Row> {
        let time = || prop::option::of(1..9_u64);
        (time(), [time(), time()]).prop_map(|(deletion, times)| {
            let cell = |time| Cell::Latest { version: version(time), content: CellValue::Null };
            let cells = times.into_iter().map(|time| time.map(cell)).collect();
            Row { deletion: deletion.map(version), cells, ..Row::default() }
        })
    }

    #[test]
    fn digest_is_found_under_the_hashes_of_its_key() {
        let ada = key("ada");
        let digest = KeyDigest::new(ada.as_bytes(), 7);
        assert_eq!(digest.to_key().hash(), ada.hash());
        assert_eq!(key_check(digest.as_bytes()), key_check(ada.as_bytes()));
        assert_eq!(digest.shard_hash(), 7);
        assert_eq!(digest.as_bytes()[19..23], [0xf7, 0x9b, 0x9f, 0xda]);
        assert!(digest.is_digest_of(ada.as_bytes()));
        assert!(!digest.is_digest_of(key("bob").as_bytes()));
    }

    #[test]
    fn real_key_of_the_same_length_is_no_digest() {
        assert_eq!(KeyDigest::from_bytes(key(&"x".repeat(29)).as_bytes()), None);
    }

    #[test]
    fn totals_survive_only_if_they_began_after_the_erasure_or_cannot_know_of_it() {
        let schema = RowSchema::for_aggregates(RowSetId(1), SchemaVersion(1));
        let survives = |deleted_through, erasure| {
            let mut row = Row::from_partial(PartialAggregate {
                writer: EventWriter::Load,
                version: version(20),
                deleted_through: EventTime::saturating(deleted_through),
                bytes: Bytes::new(),
            });
            row.drop_erased(erasure, &schema);
            row.has_cells()
        };
        assert!(survives(10, erasure(10)));
        assert!(!survives(9, erasure(10)));
        assert!(survives(9, Erasure { is_inherited: true, ..erasure(10) }));
        assert!(!survives(9, Erasure { is_inherited: true, ..erasure(20) }));
    }

    proptest! {
        #[test]
        fn erasing_before_and_after_a_merge_gives_the_same_row(
            left in any_row(),
            right in any_row(),
            through in 0..10_u64,
        ) {
            let column = Column { ty: FeatureType::Scalar(ScalarType::Bool), combine: Combine::Latest };
            let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column; 2]);
            let erase = |mut row: Row| {
                row.drop_erased(erasure(through), &schema);
                row
            };
            let erased_first = merge(erase(left.clone()), erase(right.clone()), &schema);
            prop_assert_eq!(erased_first, erase(merge(left, right, &schema)));
        }
    }
}
