//! Reads one value in Avro's binary encoding.

use super::schema::{AvroSchema, AvroType, TypeIndex};
use crate::record::{
    connect::{date_from, local_time_from, timestamp_from},
    field_value::{FieldValue, decimal_digits},
};
use std::borrow::Cow;
use uuid::Uuid;

/// Types can be nested in themselves, so a damaged value could use up the stack.
const MAX_DEPTH: usize = 64;
/// Some values, such as nulls, take no bytes. So the size of a record does not limit their number.
const MAX_VALUES: usize = 2_000_000;

/// Which type a value has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvroEncoding {
    /// That of the schema.
    Standard,
    /// That of Hopsworks' client.
    Hopsworks,
}

impl AvroSchema {
    /// Reads a value that takes up all `bytes`. The error says why they are none.
    pub fn read<'a>(
        &'a self,
        bytes: &'a [u8],
        encoding: AvroEncoding,
    ) -> Result<FieldValue<'a>, &'static str> {
        let root = match encoding {
            AvroEncoding::Standard => self.root,
            AvroEncoding::Hopsworks => self.hopsworks_root,
        };
        let mut reader = DatumReader { schema: self, rest: &[], value_count: 0 };
        reader.read_all(bytes, root, 0)
    }
}

struct DatumReader<'a> {
    schema: &'a AvroSchema,
    rest: &'a [u8],
    value_count: usize,
}

impl<'a> DatumReader<'a> {
    /// Reads a value that takes up all `bytes`, and then continues where the reader was.
    fn read_all(
        &mut self,
        bytes: &'a [u8],
        ty: TypeIndex,
        depth: usize,
    ) -> Result<FieldValue<'a>, &'static str> {
        let after = std::mem::replace(&mut self.rest, bytes);
        let value = self.read(ty, depth)?;
        if std::mem::replace(&mut self.rest, after).is_empty() {
            Ok(value)
        } else {
            Err("bytes remain after the value")
        }
    }

    fn read(&mut self, ty: TypeIndex, depth: usize) -> Result<FieldValue<'a>, &'static str> {
        if depth > MAX_DEPTH {
            return Err("it is nested too deeply");
        }
        self.value_count += 1;
        if self.value_count > MAX_VALUES {
            return Err("it has too many values");
        }
        let depth = depth + 1;
        let schema = self.schema;
        Ok(match &schema.types[ty] {
            AvroType::Null => FieldValue::Null,
            AvroType::Bool => FieldValue::Bool(self.take(1)?[0] != 0),
            AvroType::Int | AvroType::Long => FieldValue::Integer(self.read_long()?),
            AvroType::Float => FieldValue::Float32(f32::from_le_bytes(self.take_array()?)),
            AvroType::Double => FieldValue::Float64(f64::from_le_bytes(self.take_array()?)),
            AvroType::Bytes => FieldValue::Bytes(Cow::Borrowed(self.take_block()?)),
            AvroType::Text => FieldValue::Text(Cow::Borrowed(self.read_text()?)),
            AvroType::Fixed(size) => FieldValue::Bytes(Cow::Borrowed(self.take(*size)?)),
            AvroType::Enum(symbols) => {
                let symbol = usize::try_from(self.read_long()?).ok();
                let symbol = symbol.and_then(|index| symbols.get(index));
                let symbol = symbol.ok_or("an enum has a symbol that is not in the schema")?;
                FieldValue::Text(Cow::Borrowed(symbol))
            }
            AvroType::List(item) => {
                let mut items = Vec::new();
                self.read_blocks(|reader| {
                    items.push(reader.read(*item, depth)?);
                    Ok(())
                })?;
                FieldValue::List(items)
            }
            AvroType::Map(value) => {
                let mut entries = Vec::new();
                self.read_blocks(|reader| {
                    let name = Cow::Borrowed(reader.read_text()?);
                    entries.push((name, reader.read(*value, depth)?));
                    Ok(())
                })?;
                FieldValue::Record(entries)
            }
            AvroType::Union(alternatives) => {
                let alternative = usize::try_from(self.read_long()?).ok();
                let alternative = alternative.and_then(|index| alternatives.get(index));
                let alternative = alternative.ok_or("a union has no such alternative")?;
                self.read(*alternative, depth)?
            }
            AvroType::Record(fields) => {
                let mut values = Vec::with_capacity(fields.len());
                let aliases = schema.aliases.get(&ty).map_or(&[][..], Vec::as_slice);
                for (index, (name, ty)) in fields.iter().enumerate() {
                    // Reading the field again counts its values towards the limit, unlike a clone.
                    for (alias, _) in aliases.iter().filter(|(_, field)| *field == index) {
                        let start = self.rest;
                        values.push((Cow::Borrowed(alias.as_str()), self.read(*ty, depth)?));
                        self.rest = start;
                    }
                    values.push((Cow::Borrowed(name.as_str()), self.read(*ty, depth)?));
                }
                FieldValue::Record(values)
            }
            AvroType::Time(unit) => timestamp_from(*unit, self.read_long()?),
            AvroType::LocalTime(unit) => local_time_from(*unit, self.read_long()?),
            AvroType::Date => date_from(self.read_long()?),
            AvroType::Decimal { scale, size } => {
                let unscaled = match size {
                    Some(size) => self.take(*size)?,
                    None => self.take_block()?,
                };
                decimal_digits(unscaled, *scale)
                    .map_or(FieldValue::Bytes(Cow::Borrowed(unscaled)), FieldValue::Decimal)
            }
            AvroType::BigDecimal => {
                let bytes = self.take_block()?;
                let mut parts = DatumReader { schema, rest: bytes, value_count: 0 };
                let unscaled = parts.take_block()?;
                decimal_digits(unscaled, parts.read_long()?)
                    .map_or(FieldValue::Bytes(Cow::Borrowed(bytes)), FieldValue::Decimal)
            }
            AvroType::Uuid => FieldValue::Uuid(Uuid::from_bytes(self.take_array()?)),
            AvroType::Serialized(ty) => match self.read_long()? {
                0 => FieldValue::Null,
                1 => {
                    let bytes = self.take_block()?;
                    self.read_all(bytes, *ty, depth)?
                }
                _ => return Err("a union has no such alternative"),
            },
        })
    }

    /// Reads the elements of a list or map, which come in blocks.
    fn read_blocks(
        &mut self,
        mut read_element: impl FnMut(&mut Self) -> Result<(), &'static str>,
    ) -> Result<(), &'static str> {
        loop {
            let mut count = self.read_long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                // The size of the block follows, for readers that skip it.
                self.read_long()?;
                count = count.checked_neg().ok_or("a list is too long")?;
            }
            // Elements without bytes, such as nulls, could be of any number.
            if usize::try_from(count).is_ok_and(|count| count > self.rest.len()) {
                return Err("a list is longer than the record");
            }
            for _ in 0..count {
                read_element(self)?;
            }
        }
    }

    fn read_text(&mut self) -> Result<&'a str, &'static str> {
        std::str::from_utf8(self.take_block()?).map_err(|_| "a text is not UTF-8")
    }

    fn take_block(&mut self) -> Result<&'a [u8], &'static str> {
        let length = usize::try_from(self.read_long()?).map_err(|_| "a length is negative")?;
        self.take(length)
    }

    /// Reads an integer in groups of 7 bits, the lowest first; its lowest bit is the sign.
    fn read_long(&mut self) -> Result<i64, &'static str> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
            }
        }
        Err("an integer is too long")
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], &'static str> {
        let bytes = self.take(N)?;
        Ok(*bytes.first_chunk().expect("it has as many bytes"))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], &'static str> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or("it ends too early")?;
        self.rest = rest;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TREE: &str = r#"{"type": "record", "name": "Node", "fields": [
        {"name": "id", "type": "long"},
        {"name": "tags", "type": {"type": "array", "items": ["null", "string"]}},
        {"name": "children", "type": {"type": "array", "items": "Node"}},
        {"name": "left", "type": ["null", "Node"]}]}"#;

    fn check(ty: &str, bytes: &[u8], expected: Result<FieldValue<'_>, &'static str>) {
        let schema = AvroSchema::parse(ty, []).unwrap();
        assert_eq!(schema.read(bytes, AvroEncoding::Standard), expected, "{ty}");
    }

    #[test]
    fn integers_are_exact_and_too_long_ones_are_refused() {
        let max = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
        let min = [0xff; 9].into_iter().chain([0x01]).collect::<Vec<_>>();
        check(r#""long""#, &max, Ok(FieldValue::Integer(i64::MAX)));
        check(r#""long""#, &min, Ok(FieldValue::Integer(i64::MIN)));
        check(r#""long""#, &[0x01], Ok(FieldValue::Integer(-1)));
        check(r#""long""#, &[0x80; 11], Err("an integer is too long"));
        check(r#""long""#, &[0x80], Err("it ends too early"));
        check(r#""long""#, &[0, 0], Err("bytes remain after the value"));
    }

    #[test]
    fn lists_come_in_blocks_and_cannot_claim_any_length() {
        let list = r#"{"type": "array", "items": "int"}"#;
        let items = [1, 2, 3].map(FieldValue::Integer).to_vec();
        // A block of 2 elements, and one of 1 with its size.
        check(list, &[4, 2, 4, 1, 2, 6, 0], Ok(FieldValue::List(items)));
        let nulls = r#"{"type": "array", "items": "null"}"#;
        let error = Err("a list is longer than the record");
        check(nulls, &[0x80, 0x80, 0x80, 0x10, 0], error);
    }

    #[test]
    fn value_that_contains_itself_without_end_is_refused() {
        // Each node has no tags and no children, and another one on its left.
        let bytes = [0, 0, 0, 2].repeat(10_000);
        check(TREE, &bytes, Err("it is nested too deeply"));
    }

    proptest! {
        #[test]
        fn reading_any_bytes_never_panics(bytes: Vec<u8>) {
            let schema = AvroSchema::parse(TREE, []).unwrap();
            let _ = schema.read(&bytes, AvroEncoding::Standard);
            let _ = schema.read(&bytes, AvroEncoding::Hopsworks);
        }
    }
}
