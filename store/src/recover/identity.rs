//! The identity of a store. Its id is stored in the file `ID` and in the header of every segment.
//!
//! In-sync sets contain store ids, and a store with such an id is expected to have all acknowledged
//! writes. The id must therefore disappear together with the data. If the log is lost, the store
//! gets a new id, whatever else is left in the directory. The remaining files then belong to no
//! store and are discarded.

use crate::{
    disk::{Disk, read_file, replace_file},
    error::StoreOpenError,
    segment::{SegmentDirectory, SegmentHeader},
};
use proto::id::StoreId;
use std::collections::BTreeSet;

const ID_FILE: &str = "ID";
const ID_PREFIX: &str = "atoll store id ";

/// The identity of the store in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoreIdentity {
    pub(super) id: StoreId,
    /// The directory contains no log, so none of its files belongs to this store.
    pub(super) is_new: bool,
    /// The id of an earlier store in this directory that lost its log.
    pub(super) lost_store_id: Option<StoreId>,
}

impl StoreIdentity {
    /// Whether a segment with this header can belong to the store.
    pub(super) fn owns(&self, header: &SegmentHeader) -> bool {
        !self.is_new && (header.owner == 0 || header.owner == self.id.0)
    }
}

/// Determines the identity from the id in the file and from the headers of the log's segments.
pub(super) fn resolve_identity(
    directory: &str,
    stored_id: Option<StoreId>,
    owners: &[u64],
    new_id: StoreId,
) -> Result<StoreIdentity, StoreOpenError> {
    let is_new = owners.is_empty();
    let segment_ids: BTreeSet<u64> = owners.iter().copied().filter(|owner| *owner != 0).collect();
    let file_id = stored_id.filter(|_| !is_new).map(|id| id.0);
    let mut ids: Vec<u64> = segment_ids.into_iter().chain(file_id).collect();
    ids.dedup();
    let id = match ids.as_slice() {
        // There are no segments, or their headers were corrupt.
        [] => new_id,
        [id] => StoreId(*id),
        [one, .., other] => {
            return Err(StoreOpenError::TwoStores {
                directory: directory.to_owned(),
                one: StoreId(*one),
                other: StoreId(*other),
            });
        }
    };
    Ok(StoreIdentity { id, is_new, lost_store_id: stored_id.filter(|_| is_new) })
}

/// Reads the id from the file. A corrupt file counts as missing, because the segments contain the
/// id too.
pub(super) fn read_id(disk: &dyn Disk, directory: &str) -> Result<Option<StoreId>, StoreOpenError> {
    let bytes = read_file(disk, &format!("{directory}/{ID_FILE}"));
    let bytes = bytes.map_err(StoreOpenError::with_context("reading the store's id"))?;
    Ok(bytes.and_then(|bytes| decode_id(&bytes)))
}

/// Makes the id durable and sets it as the owner of all files that are created from now on.
pub(super) fn persist_identity(
    directory: &SegmentDirectory,
    id: StoreId,
    stored_id: Option<StoreId>,
) -> Result<(), StoreOpenError> {
    directory.set_owner(id.0);
    if stored_id == Some(id) {
        return Ok(());
    }
    let disk = directory.disk();
    let folder = &directory.settings().directory;
    replace_file(&**disk, folder, ID_FILE, encode_id(id).as_bytes())
        .map_err(StoreOpenError::with_context("writing the store's id"))
}

fn encode_id(id: StoreId) -> String {
    let head = format!("{ID_PREFIX}{id}");
    format!("{head} {:08x}\n", crc32c::crc32c(head.as_bytes()))
}

fn decode_id(bytes: &[u8]) -> Option<StoreId> {
    let found = std::str::from_utf8(bytes).ok()?;
    let id = found.strip_prefix(ID_PREFIX)?.split(' ').next()?.parse().ok()?;
    (found == encode_id(id)).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resulting id, and the id of the store that lost its log.
    fn check(file: Option<u64>, owners: &[u64]) -> Option<(u64, Option<u64>)> {
        let found = resolve_identity("store", file.map(StoreId), owners, StoreId(9)).ok()?;
        assert_eq!(found.is_new, owners.is_empty());
        Some((found.id.0, found.lost_store_id.map(|id| id.0)))
    }

    #[test]
    fn store_keeps_its_id_as_long_as_it_has_its_log() {
        assert_eq!(check(Some(7), &[7, 7]), Some((7, None)));
        assert_eq!(check(None, &[7, 0]), Some((7, None)), "the file was lost");
        assert_eq!(check(Some(7), &[0, 0]), Some((7, None)), "the headers were corrupt");
    }

    #[test]
    fn store_without_a_log_gets_a_new_id() {
        assert_eq!(check(None, &[]), Some((9, None)), "an empty directory");
        assert_eq!(check(Some(7), &[]), Some((9, Some(7))));
    }

    #[test]
    fn files_of_two_stores_in_one_directory_are_refused() {
        assert_eq!(check(None, &[7, 8]), None);
        assert_eq!(check(Some(8), &[7, 0]), None);
    }

    #[test]
    fn id_file_survives_a_round_trip_and_any_flipped_bit_is_detected() {
        let bytes = encode_id(StoreId(0xab_cdef)).into_bytes();
        assert!(bytes.starts_with(b"atoll store id 0000000000abcdef "));
        assert_eq!(decode_id(&bytes), Some(StoreId(0xab_cdef)));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_id(&flipped), None, "bit {bit}");
        }
    }
}
