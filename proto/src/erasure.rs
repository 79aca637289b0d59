//! The entries of an erasure list, and what they remove from a row.
//!
//! An entry is an ordinary row, so it is replicated, repaired and backed up like any other. Its key is
//! the [`KeyDigest`] of the erased key, and its event time says up to when that key's data is erased.
//! The merge rule therefore keeps the latest erasure or lift. `docs/internals/history.md` has the design.

use crate::{
    codec::DecodeError,
    id::{FeatureId, RegionId, RowSetId},
    key::{EntityKey, KeyHash, TAG_DIGEST, key_check},
    record::{RecordView, UNKNOWN_WRITE_TIME},
    row::{Cell, CellValue, Row},
    schema::RowSchema,
    shard::COPY_HASH_ZERO_BITS,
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

    /// The key of a *marker*, an entry that names no key. It says that a generation of an aggregate view
    /// has lost later events together with a deleted key. `shard_hash` comes from
    /// [`crate::shard::Sharding::copy_hash`]. This needs [`crate::format::ClusterFormat::SAFE_DEFAULTS`].
    pub fn marker(generation: RowSetId, shard_hash: u64) -> Self {
        let mut digest = Self::new(&generation.0.to_le_bytes(), shard_hash);
        digest.0[17..].fill(0);
        digest
    }

    pub fn is_marker(self) -> bool {
        self.field(17) == [0; 15]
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

    /// The same key in another shard. `shard_hash` comes from [`crate::shard::Sharding::copy_hash`].
    #[must_use]
    pub fn with_shard_hash(mut self, shard_hash: u64) -> Self {
        self.0[9..17].copy_from_slice(&shard_hash.to_le_bytes());
        self
    }

    /// Whether this names the copy of an owner's entry in a shard of its parts. Such a copy fits
    /// only one number of shards, and can be made again, so it is neither archived nor restored.
    pub fn is_copy(self) -> bool {
        self.shard_hash().trailing_zeros() >= COPY_HASH_ZERO_BITS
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

/// What an erasure list says about one key. Of two entries of a list, the greater one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Erasure {
    /// Data that is dated up to this time is erased, even after a lift.
    pub through: EventTime,
    pub kind: ErasureKind,
}

/// What happens to data that is dated after an erasure. The order of the variants is a stored and
/// sent format, and the last two need [`crate::format::ClusterFormat::SAFE_DEFAULTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ErasureKind {
    /// Later data counts. This is a lifted erasure, a deletion, or an erasure of an earlier format.
    Dated,
    /// Like `Dated`, but made before the cluster had lists, and copied from its tombstone. Totals
    /// that began after such an erasure do not record it, so they must not be judged by it.
    Inherited,
    /// The key can have no data at all.
    Blocking,
    /// The first step of a lift. Later data from other regions counts, but this region accepts none
    /// yet, because a region that still blocks the key would drop it.
    Lifting,
}

impl Erasure {
    pub const fn dated(through: EventTime) -> Self {
        Self { through, kind: ErasureKind::Dated }
    }

    /// Reads a row of an erasure list. A malformed row is an error, and never means "not erased".
    pub fn from_record(record: &RecordView<'_>, schema: &RowSchema) -> Result<Self, DecodeError> {
        let malformed = |fault| DecodeError { format: "entry of an erasure list", fault };
        let row = record.to_row(schema)?;
        let [Some(Cell::Latest { version, content: CellValue::Value(value) })] = &row.cells[..]
        else {
            return Err(malformed("it has no value"));
        };
        let kind = match value[..] {
            [0] => ErasureKind::Dated,
            [1] => ErasureKind::Inherited,
            [2] => ErasureKind::Blocking,
            [3] => ErasureKind::Lifting,
            _ => return Err(malformed("its kind is unknown")),
        };
        Ok(Self { through: version.event_time, kind })
    }

    /// Returns the row for an erasure list. The primary of its shard adds the write time.
    pub fn to_row(self, origin: RegionId) -> Row {
        let version =
            CellVersion { event_time: self.through, write_time: UNKNOWN_WRITE_TIME, origin };
        let content = CellValue::Value(Bytes::from(vec![self.kind as u8]));
        let mut row = Row::default();
        row.set(FeatureId(0), Cell::Latest { version, content });
        row
    }

    pub fn is_inherited(self) -> bool {
        self.kind == ErasureKind::Inherited
    }

    /// Whether stored data of this time is erased.
    pub fn covers(self, time: EventTime) -> bool {
        self.kind == ErasureKind::Blocking || time <= self.through
    }

    /// Whether totals that exclude the events up to `deleted_through` may contain erased events.
    pub fn covers_totals(self, deleted_through: EventTime) -> bool {
        match self.kind {
            ErasureKind::Dated | ErasureKind::Lifting => deleted_through < self.through,
            ErasureKind::Inherited => false,
            ErasureKind::Blocking => true,
        }
    }

    /// Whether a region accepts no new data for the key, whatever its time.
    pub const fn blocks_writes(self) -> bool {
        matches!(self.kind, ErasureKind::Blocking | ErasureKind::Lifting)
    }

    /// A region drops the new data that is dated up to this time.
    pub const fn refused_through(self) -> EventTime {
        if self.blocks_writes() { EventTime::MAX } else { self.through }
    }

    /// What remains true after any lift. It is safe to apply without knowing the key's later entries.
    #[must_use]
    pub const fn without_block(self) -> Self {
        if self.blocks_writes() { Self::dated(self.through) } else { self }
    }

    /// The entry for the next step of a lift, or `None` if the key is not blocked.
    ///
    /// It covers the time until `now`, because regions have dropped the data of that time. It is
    /// dated no further ahead than it must be, so that a concurrent erasure wins.
    pub fn lift(self, now: EventTime) -> Option<Self> {
        let kind = match self.kind {
            ErasureKind::Dated | ErasureKind::Inherited => return None,
            ErasureKind::Blocking => ErasureKind::Lifting,
            ErasureKind::Lifting => ErasureKind::Dated,
        };
        Some(Self { through: now.max(self.next_date()), kind })
    }

    /// The earliest date of an entry that replaces this one.
    pub const fn next_date(self) -> EventTime {
        EventTime::saturating(self.through.micros() + 1)
    }

    /// The joint effect of entries in different lists, such as those of a pair and of its owner.
    ///
    /// A migration lists an old erasure twice, for the entity and for each aggregate view. Only the view's
    /// entry removes the tombstone. It must win, or the result would depend on which entry arrives first.
    #[must_use]
    pub fn combine(self, other: Self) -> Self {
        let strength = |erasure: &Self| {
            let is_blocking = erasure.kind == ErasureKind::Blocking;
            (is_blocking, erasure.blocks_writes(), erasure.through, !erasure.is_inherited())
        };
        let stronger = std::cmp::max_by_key(self, other, strength);
        Self { through: self.through.max(other.through), kind: stronger.kind }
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
        let must_hide_totals = erasure.is_inherited() && schema.has_aggregates();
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
        Erasure::dated(EventTime::saturating(through))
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
        assert!(survives(9, Erasure { kind: ErasureKind::Inherited, ..erasure(10) }));
        assert!(!survives(9, Erasure { kind: ErasureKind::Inherited, ..erasure(20) }));
    }

    fn block(through: u64) -> Erasure {
        Erasure { kind: ErasureKind::Blocking, ..erasure(through) }
    }

    #[test]
    fn lift_stops_dropping_stored_data_before_it_accepts_writes() {
        let later = EventTime::saturating(50);
        let lifting = block(10).lift(EventTime::saturating(3)).unwrap();
        let lifted = lifting.lift(EventTime::saturating(20)).unwrap();
        let steps = [block(10), lifting, lifted];
        assert_eq!(steps.map(|step| step.through.micros()), [10, 11, 20]);
        assert_eq!(steps.map(|step| step.covers(later)), [true, false, false]);
        assert_eq!(steps.map(|step| step.covers_totals(later)), [true, false, false]);
        assert_eq!(steps.map(|step| later <= step.refused_through()), [true, true, false]);
        assert_eq!(lifted.lift(later), None);
    }

    #[test]
    fn block_of_an_owner_holds_although_the_pair_was_lifted_later() {
        assert_eq!(erasure(20).combine(block(10)), block(20));
        assert_eq!(block(10).combine(block(15).lift(EventTime::default()).unwrap()), block(16));
    }

    #[test]
    fn entry_of_a_view_wins_against_an_inherited_erasure_of_the_same_time() {
        let inherited = |through| Erasure { kind: ErasureKind::Inherited, ..erasure(through) };
        assert_eq!(inherited(5).combine(erasure(5)), erasure(5));
        assert_eq!(erasure(5).combine(inherited(5)), erasure(5));
        assert_eq!(erasure(5).combine(inherited(6)), inherited(6));
    }

    proptest! {
        /// Two regions get the rows from before a lift at different steps of it, and the rows from
        /// after it at any step but the block.
        #[test]
        fn regions_agree_after_a_lift_whenever_the_rows_arrived(
            old in any_row(),
            new in any_row(),
            old_step in 0..4_usize,
            new_step in 2..4_usize,
        ) {
            let column = Column { ty: FeatureType::Scalar(ScalarType::Bool), combine: Combine::Latest };
            let schema = RowSchema::new(RowSetId(1), SchemaVersion(1), vec![column; 2]);
            let now = EventTime::saturating(5);
            let lifting = block(2).lift(EventTime::saturating(3)).unwrap();
            let steps = [None, Some(block(2)), Some(lifting), lifting.lift(now)];
            let (mut old, mut new) = (old, new);
            old.retain(|version| version.event_time <= now);
            old.retain_deletion(|version| version.event_time <= now);
            new.drop_erased(Erasure::dated(now), &schema);
            let mut stored = Row::default();
            for (step, entry) in steps.into_iter().enumerate() {
                for (arrival, row) in [(old_step, &old), (new_step, &new)] {
                    if arrival == step {
                        stored = merge(stored, row.clone(), &schema);
                    }
                }
                if let Some(entry) = entry {
                    stored.drop_erased(entry, &schema);
                }
            }
            prop_assert_eq!(stored, merge(Row::default(), new, &schema));
        }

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
