//! Reads the join keys of a request, by the types that the entity defines, and its request features.
//!
//! A malformed column rejects the request. An invalid value rejects only its row, because a write
//! still applies its other rows.

use bytes::Bytes;
use proto::{
    id::{ProjectId, ShardId},
    key::{EntityKey, KeyError},
    reason::{ErrorReason, RequestError},
    shard::Sharding,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use registry::state::Entity;
use wire::{codec::concat_pieces, packed};

/// The values of one join key in all rows.
#[derive(Debug)]
pub struct KeyValues<'a> {
    name: &'a str,
    ty: ScalarType,
    data: KeyColumnData<'a>,
    /// Empty, or not zero for each row that has no value.
    nulls: &'a [u8],
}

#[derive(Debug)]
enum KeyColumnData<'a> {
    /// 8 bytes for each value.
    Numbers(Bytes),
    /// The same for float64.
    Floats(Bytes),
    /// One buffer for each value.
    Pieces(&'a [Bytes]),
    /// All values in one buffer, and the end of each.
    Joined(&'a Bytes, &'a [u32]),
    /// The same, for strings of ASCII characters. They need no check for each row.
    JoinedAscii(&'a str, &'a [u32]),
}

/// The field of a key column that holds its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyColumnForm {
    Nothing,
    Ints,
    Floats,
    Strings,
    Blobs,
    Joined,
}

impl KeyColumnForm {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Ints => "ints",
            Self::Floats => "floats",
            Self::Strings => "strings",
            Self::Blobs => "blobs",
            Self::Joined => "joined",
        }
    }
}

/// Counts the values of a column, whatever its type is, and checks its form.
pub fn count_values(column: &packed::KeyColumn) -> Result<usize, RequestError> {
    let form = find_form(column)?;
    if column.dimension > 0 && !matches!(form, KeyColumnForm::Floats | KeyColumnForm::Nothing) {
        return Err(invalid_column_error(column, "only floats can have a dimension"));
    }
    let count = match form {
        KeyColumnForm::Nothing if !column.nulls.contains(&0) => column.nulls.len(),
        KeyColumnForm::Nothing => 0,
        KeyColumnForm::Ints | KeyColumnForm::Floats => {
            let bytes: usize = column.ints.iter().chain(&column.floats).map(Bytes::len).sum();
            if !bytes.is_multiple_of(8) {
                return Err(invalid_column_error(
                    column,
                    "the length of its ints or floats is not a multiple of 8 bytes",
                ));
            }
            let dimension = column.dimension.max(1) as usize;
            if !(bytes / 8).is_multiple_of(dimension) {
                return Err(invalid_column_error(
                    column,
                    "the number of its floats is not a multiple of its dimension",
                ));
            }
            bytes / 8 / dimension
        }
        KeyColumnForm::Strings => column.strings.len(),
        KeyColumnForm::Blobs => column.blobs.len(),
        KeyColumnForm::Joined => {
            let rising = column.ends.is_sorted();
            let last = column.ends.last().copied().unwrap_or(0) as usize;
            if !rising || last != column.joined.len() {
                return Err(invalid_column_error(
                    column,
                    "its ends must be in ascending order, and the last one must be the length of joined",
                ));
            }
            column.ends.len()
        }
    };
    if !column.nulls.is_empty() && column.nulls.len() != count {
        return Err(invalid_column_error(
            column,
            "its nulls must be empty, or have one byte for each value",
        ));
    }
    Ok(count)
}

fn find_form(column: &packed::KeyColumn) -> Result<KeyColumnForm, RequestError> {
    let filled = [
        (KeyColumnForm::Ints, !column.ints.is_empty()),
        (KeyColumnForm::Floats, !column.floats.is_empty()),
        (KeyColumnForm::Strings, !column.strings.is_empty()),
        (KeyColumnForm::Blobs, !column.blobs.is_empty()),
        (KeyColumnForm::Joined, !column.joined.is_empty() || !column.ends.is_empty()),
    ];
    let mut forms = filled.into_iter().filter(|(_, filled)| *filled).map(|(form, _)| form);
    let first = forms.next().unwrap_or(KeyColumnForm::Nothing);
    if forms.next().is_some() {
        return Err(invalid_column_error(
            column,
            "more than one of ints, floats, strings, blobs and joined is filled",
        ));
    }
    Ok(first)
}

fn invalid_column_error(column: &packed::KeyColumn, error: &str) -> RequestError {
    RequestError::for_field(
        ErrorReason::InvalidRequest,
        column.name.clone(),
        format!("join key {}: {error}", column.name),
    )
}

/// Like [`parse_nullable_values`], for a join key that must name a row.
pub fn parse_values(
    column: &packed::KeyColumn,
    ty: ScalarType,
) -> Result<KeyValues<'_>, RequestError> {
    if !column.nulls.is_empty() {
        return Err(invalid_column_error(column, "only lookups can have nulls"));
    }
    parse_nullable_values(column, ty)
}

/// Reads a column as values of type `ty`. [`count_values`] must have accepted it.
pub fn parse_nullable_values(
    column: &packed::KeyColumn,
    ty: ScalarType,
) -> Result<KeyValues<'_>, RequestError> {
    let form = find_form(column)?;
    let data = match (ty, form) {
        (_, KeyColumnForm::Nothing) => KeyColumnData::Pieces(&[]),
        (_, KeyColumnForm::Ints) if ty.width().is_some() => {
            check_timestamp_flag(column, ty)?;
            KeyColumnData::Numbers(concat_pieces(&column.ints))
        }
        (ScalarType::Float32 | ScalarType::Float64, KeyColumnForm::Floats)
            if column.dimension == 0 =>
        {
            KeyColumnData::Floats(concat_pieces(&column.floats))
        }
        (ScalarType::String, KeyColumnForm::Strings) => KeyColumnData::Pieces(&column.strings),
        (ScalarType::Bytes, KeyColumnForm::Blobs) => KeyColumnData::Pieces(&column.blobs),
        (ScalarType::String | ScalarType::Bytes, KeyColumnForm::Joined) => {
            match std::str::from_utf8(&column.joined) {
                Ok(text) if ty == ScalarType::String && text.is_ascii() => {
                    KeyColumnData::JoinedAscii(text, &column.ends)
                }
                Ok(_) | Err(_) => KeyColumnData::Joined(&column.joined, &column.ends),
            }
        }
        _ => {
            let message = format!(
                "join key {} is {}, and {} are given",
                column.name,
                ty.as_str(),
                if column.dimension > 0 { "vectors" } else { form.as_str() }
            );
            return Err(RequestError::for_field(
                ErrorReason::WrongType,
                column.name.clone(),
                message,
            ));
        }
    };
    Ok(KeyValues { name: &column.name, ty, data, nulls: &column.nulls })
}

/// Timestamps are sent as integers, so only this flag can reveal that a caller has confused the two.
fn check_timestamp_flag(column: &packed::KeyColumn, ty: ScalarType) -> Result<(), RequestError> {
    let problem = match (column.is_timestamp, ty == ScalarType::Timestamp) {
        (Some(false), true) => {
            "the value is a number, whose unit is unknown; give a datetime in Python, a time.Time \
             in Go, or an Instant in Java"
        }
        (Some(true), false) => "the value is a timestamp; give a value of that type",
        (None, _) | (Some(true), true) | (Some(false), false) => return Ok(()),
    };
    let message = format!("{} has type {}, but {problem}", column.name, ty.as_str());
    Err(RequestError::for_field(ErrorReason::WrongType, column.name.clone(), message))
}

impl KeyValues<'_> {
    pub fn has_nulls(&self) -> bool {
        !self.nulls.is_empty()
    }

    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.get(row).is_some_and(|flag| *flag != 0)
    }

    /// Returns the value of a request feature in `row`.
    pub fn value(&self, row: usize) -> Result<TypedValue, RequestError> {
        if self.is_null(row) {
            return Ok(TypedValue::Null);
        }
        let float = match &self.data {
            KeyColumnData::Floats(bytes) => f64::from_le_bytes(bytes.as_chunks().0[row]),
            KeyColumnData::Numbers(bytes)
                if matches!(self.ty, ScalarType::Float32 | ScalarType::Float64) =>
            {
                i64::from_le_bytes(bytes.as_chunks().0[row]) as f64
            }
            KeyColumnData::Pieces(pieces) => return self.decode_text(&pieces[row]),
            KeyColumnData::Joined(bytes, ends) => {
                return self.decode_text(&bytes[range_of_row(ends, row)]);
            }
            KeyColumnData::JoinedAscii(text, ends) => {
                return self.decode_text(text[range_of_row(ends, row)].as_bytes());
            }
            KeyColumnData::Numbers(_) => {
                let mut key = EntityKey::new();
                self.append_to_key(row, &mut key)?;
                return Ok(key
                    .values(&[self.ty])
                    .expect("it was just built from this type")
                    .swap_remove(0));
            }
        };
        match self.ty {
            _ if float.is_nan() => Ok(TypedValue::Null),
            ScalarType::Float32 if float.is_finite() && (float as f32).is_infinite() => {
                let message = format!("{float:e} is too large for float32");
                Err(RequestError::for_field(ErrorReason::WrongType, self.name, message))
            }
            ScalarType::Float32 => Ok(TypedValue::Float32(float as f32)),
            _ => Ok(TypedValue::Float64(float)),
        }
    }

    /// Returns the value of a join key in the encoding of stored values, or `None` for null.
    /// [`Self::append_to_key`] must have accepted the value.
    pub fn stored_value(&self, row: usize) -> Option<&[u8]> {
        if self.is_null(row) {
            return None;
        }
        Some(match &self.data {
            KeyColumnData::Numbers(bytes) => &bytes[row * 8..][..self.ty.width()?],
            KeyColumnData::Floats(_) => unreachable!("no join key is a float"),
            KeyColumnData::Pieces(pieces) => &pieces[row],
            KeyColumnData::Joined(bytes, ends) => &bytes[range_of_row(ends, row)],
            KeyColumnData::JoinedAscii(text, ends) => &text.as_bytes()[range_of_row(ends, row)],
        })
    }

    /// Appends the value of `row`, which must not be null, to `key`.
    pub fn append_to_key(&self, row: usize, key: &mut EntityKey) -> Result<(), RequestError> {
        match &self.data {
            KeyColumnData::Numbers(bytes) => {
                self.push_number(i64::from_le_bytes(bytes.as_chunks().0[row]), key)
            }
            KeyColumnData::Floats(_) => unreachable!("no join key is a float"),
            KeyColumnData::Pieces(pieces) => self.push_bytes(&pieces[row], key),
            KeyColumnData::Joined(bytes, ends) => {
                self.push_bytes(&bytes[range_of_row(ends, row)], key)
            }
            KeyColumnData::JoinedAscii(text, ends) => key
                .push_string(&text[range_of_row(ends, row)])
                .map_err(|error| self.new_row_error(&error)),
        }
    }

    /// Unlike a key, it can be long.
    fn decode_text(&self, bytes: &[u8]) -> Result<TypedValue, RequestError> {
        TypedValue::decode(FeatureType::Scalar(self.ty), bytes).map_err(|_| {
            RequestError::for_field(ErrorReason::WrongType, self.name, "a value is not UTF-8")
        })
    }

    fn push_number(&self, number: i64, key: &mut EntityKey) -> Result<(), RequestError> {
        let fits = match self.ty {
            ScalarType::Bool => matches!(number, 0 | 1),
            ScalarType::Int32 => i32::try_from(number).is_ok(),
            _ => true,
        };
        if !fits {
            let message = format!(
                "join key {} has type {}, and {number} is not a valid value",
                self.name,
                self.ty.as_str()
            );
            return Err(RequestError::for_field(ErrorReason::WrongType, self.name, message));
        }
        key.push_number(number).map_err(|error| self.new_row_error(&error))
    }

    fn push_bytes(&self, bytes: &[u8], key: &mut EntityKey) -> Result<(), RequestError> {
        if self.ty == ScalarType::Bytes {
            return key.push_bytes(bytes).map_err(|error| self.new_row_error(&error));
        }
        let text = std::str::from_utf8(bytes).map_err(|_| {
            let message = format!("join key {} is a string, and a value is not UTF-8", self.name);
            RequestError::for_field(ErrorReason::WrongType, self.name, message)
        })?;
        key.push_string(text).map_err(|error| self.new_row_error(&error))
    }

    fn new_row_error(&self, error: &KeyError) -> RequestError {
        let reason = match error {
            KeyError::WrongType { .. } => ErrorReason::WrongType,
            KeyError::TooLong => ErrorReason::TooLarge,
        };
        RequestError::for_field(reason, self.name, error.to_string())
    }
}

fn range_of_row(ends: &[u32], row: usize) -> std::ops::Range<usize> {
    let start = if row == 0 { 0 } else { ends[row - 1] };
    start as usize..ends[row] as usize
}

/// Finds the shard of an entity's keys.
#[derive(Debug, Clone, Copy)]
pub struct ShardLocator<'a> {
    pub project: ProjectId,
    pub entity: &'a Entity,
    /// How keys are distributed over shards.
    pub sharding: &'a Sharding,
}

impl ShardLocator<'_> {
    /// Builds a key and finds its shard. `append_join_key` appends the value of the join key with the given
    /// index to a key.
    pub fn locate<E>(
        &self,
        append_join_key: impl Fn(usize, &mut EntityKey) -> Result<(), E>,
    ) -> Result<(EntityKey, ShardId), E> {
        let mut key = EntityKey::new();
        for key_index in 0..self.entity.keys.len() {
            append_join_key(key_index, &mut key)?;
        }
        let shard = self.shard_of(&key);
        Ok((key, shard))
    }

    /// Finds the shard of a complete key.
    #[inline]
    pub fn shard_of(&self, key: &EntityKey) -> ShardId {
        let distribution = self.entity.distribution;
        if self.entity.is_sharded_by_whole_key() {
            return self.sharding.shard_of(self.project, key, distribution);
        }
        let shard_key = EntityKey::from_values_at(key.as_bytes(), &self.entity.shard_by);
        self.sharding.shard_of(self.project, &shard_key, distribution)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{
        id::EntityId,
        name::Name,
        shard::{EntityDistribution, ShardHashAlgorithm},
    };
    use registry::state::JoinKey;
    use std::collections::BTreeSet;

    fn ints(numbers: &[i64]) -> packed::KeyColumn {
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        packed::KeyColumn { name: "id".into(), ints: vec![bytes.into()], ..Default::default() }
    }

    #[test]
    fn every_form_of_a_string_column_gives_the_same_keys() {
        let strings = packed::KeyColumn {
            name: "id".into(),
            strings: vec!["a".into(), "bc".into()],
            ..Default::default()
        };
        let joined = packed::KeyColumn {
            name: "id".into(),
            joined: "abc".into(),
            ends: vec![1, 3],
            ..Default::default()
        };
        for row in 0..2 {
            let [mut left, mut right] = [EntityKey::new(), EntityKey::new()];
            parse_values(&strings, ScalarType::String)
                .unwrap()
                .append_to_key(row, &mut left)
                .unwrap();
            parse_values(&joined, ScalarType::String)
                .unwrap()
                .append_to_key(row, &mut right)
                .unwrap();
            assert_eq!(left, right);
        }
        assert_eq!((count_values(&strings), count_values(&joined)), (Ok(2), Ok(2)));
    }

    #[test]
    fn malformed_column_is_rejected() {
        let error = parse_values(&ints(&[1]), ScalarType::String).unwrap_err();
        assert_eq!(error.message, "join key id is string, and ints are given");
        let mut both = ints(&[1]);
        both.blobs.push(Bytes::new());
        assert!(count_values(&both).unwrap_err().message.contains("more than one"));
        let column =
            packed::KeyColumn { joined: "abc".into(), ends: vec![2, 1], ..Default::default() };
        assert_eq!(count_values(&column).unwrap_err().reason, ErrorReason::InvalidRequest);
    }

    #[test]
    fn integers_and_timestamps_are_told_apart_if_the_client_says_which_it_sends() {
        let find_error = |is_timestamp, ty| {
            let column = packed::KeyColumn { is_timestamp, ..ints(&[1]) };
            parse_values(&column, ty).err().map(|error| error.reason)
        };
        for (ty, is_timestamp) in [(ScalarType::Timestamp, true), (ScalarType::Int64, false)] {
            assert_eq!(find_error(Some(!is_timestamp), ty), Some(ErrorReason::WrongType));
            assert_eq!(find_error(Some(is_timestamp), ty), None);
            // The flag is optional.
            assert_eq!(find_error(None, ty), None);
        }
    }

    #[test]
    fn number_out_of_range_rejects_only_its_row() {
        let column = ints(&[5, 1 << 40]);
        let keys = parse_values(&column, ScalarType::Int32).unwrap();
        assert!(keys.append_to_key(0, &mut EntityKey::new()).is_ok());
        let error = keys.append_to_key(1, &mut EntityKey::new()).unwrap_err();
        assert_eq!((error.reason, error.field.as_str()), (ErrorReason::WrongType, "id"));
    }

    #[test]
    fn entities_with_the_same_shard_key_values_share_a_shard() {
        let join_key = |name: &str, ty| JoinKey { name: Name::new(name).unwrap(), ty };
        let customer = join_key("customer_id", ScalarType::Int64);
        let entity = |keys: Vec<JoinKey>, shard_by: &[u8]| Entity {
            part_of: None,
            has_no_owner: false,
            project: ProjectId(1),
            info: Default::default(),
            revisions: Default::default(),
            id: EntityId(1),
            name: Name::new("e").unwrap(),
            keys,
            shard_by: shard_by.to_vec(),
            distribution: EntityDistribution::Sharded,
        };
        let customer_entity = entity(vec![customer], &[0]);
        let keys =
            vec![join_key("item", ScalarType::String), join_key("customer_id", ScalarType::Int64)];
        let item_entity = entity(keys, &[1]);
        let sharding =
            Sharding { shards: 64, seed: 1, algorithm: ShardHashAlgorithm::Xxh3Multiply };
        let locator = |entity| ShardLocator { project: ProjectId(1), entity, sharding: &sharding };
        let mut shards = BTreeSet::new();
        for number in 0..20 {
            let push_customer = |_: usize, key: &mut EntityKey| key.push_number(number);
            let (_, shard) = locator(&customer_entity).locate(push_customer).unwrap();
            let push_pair = |key_index: usize, key: &mut EntityKey| match key_index {
                0 => key.push_string("item"),
                _ => key.push_number(number),
            };
            let (key, pair_shard) = locator(&item_entity).locate(push_pair).unwrap();
            assert_eq!(shard, pair_shard);
            assert_eq!(key.as_bytes()[0], 2, "the key keeps the entity's order");
            shards.insert(shard);
        }
        assert!(shards.len() > 10, "customers spread over shards: {shards:?}");
    }
}
