//! Join keys on the command line: `k=v` for one value, `k=v1,v2,…` for one value per row.
//!
//! Their types come from the definition of the entity, not from the form of the text.

use super::exit_status::UsageError;
use client::{
    definition::ClientJoinKey,
    key_column::{KeyColumnBuilder, vector_column},
    table_text,
    time_zone::DeclaredZone,
    value_json,
};
use proto::types::{ElementType, FeatureType, ScalarType};
use serde_json::Value as Json;
use std::{collections::BTreeMap, fmt::Display, str::FromStr};
use wire::v1;

/// The argument `k=v`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyArgument {
    /// Name of the join key.
    pub name: String,
    /// The value, or several values separated by commas.
    pub text: String,
}

/// The text is not of the form `k=v`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not KEY=VALUE, for example customer_id=17850")]
pub struct InvalidKeyArgumentError(String);

impl FromStr for KeyArgument {
    type Err = InvalidKeyArgumentError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(Self { name: name.to_owned(), text: value.to_owned() })
            }
            _ => Err(InvalidKeyArgumentError(text.to_owned())),
        }
    }
}

/// The join keys and request features that the caller of a lookup gives.
#[derive(Debug, Default)]
pub struct LookupInputs {
    scalars: Vec<ClientJoinKey>,
    vectors: BTreeMap<String, (ElementType, u32)>,
}

impl LookupInputs {
    pub fn add(&mut self, name: String, ty: FeatureType) {
        match ty {
            FeatureType::Scalar(ty) if self.scalars.iter().all(|key| key.name != name) => {
                self.scalars.push(ClientJoinKey { name, ty });
            }
            FeatureType::Vector(element, dimension) => {
                self.vectors.insert(name, (element, dimension));
            }
            FeatureType::Scalar(_) | FeatureType::List(_) => {}
        }
    }

    /// Returns a column for each argument. `scalar_column` builds those that are not vectors.
    pub fn to_columns(
        &self,
        arguments: &[KeyArgument],
        zone: &DeclaredZone,
        scalar_column: impl Fn(
            &KeyArgument,
            &[ClientJoinKey],
            &DeclaredZone,
        ) -> Result<v1::KeyColumn, UsageError>,
    ) -> Result<Vec<v1::KeyColumn>, UsageError> {
        let to_column = |argument: &KeyArgument| match self.vectors.get(&argument.name) {
            Some(&(element, dimension)) => parse_vectors(argument, element, dimension),
            None if self.is_null(argument) => Ok(v1::KeyColumn {
                name: argument.name.clone(),
                nulls: vec![1].into(),
                ..Default::default()
            }),
            None => scalar_column(argument, &self.scalars, zone),
        };
        arguments.iter().map(to_column).collect()
    }

    /// Whether the argument is a null scalar. For strings and bytes, `null` is an ordinary value.
    pub fn is_null(&self, argument: &KeyArgument) -> bool {
        let is_text = |ty| matches!(ty, ScalarType::String | ScalarType::Bytes);
        argument.text == "null"
            && self.scalars.iter().any(|key| key.name == argument.name && !is_text(key.ty))
    }
}

/// Parses JSON arrays or nulls that are separated by commas.
fn parse_vectors(
    KeyArgument { name, text }: &KeyArgument,
    element: ElementType,
    dimension: u32,
) -> Result<v1::KeyColumn, UsageError> {
    let ty = FeatureType::Vector(element, dimension);
    let refuse =
        |cause: &dyn Display| UsageError(format!("request feature {name} is {ty}: {cause}"));
    let rows: Vec<Json> = serde_json::from_str(&format!("[{text}]"))
        .map_err(|_| refuse(&"write each vector as a JSON array, such as [1,2], or as null"))?;
    let values: Result<Vec<_>, _> = rows.iter().map(|row| value_json::convert(ty, row)).collect();
    let values = values.map_err(|error| refuse(&error))?;
    vector_column(name, element, dimension, &values).map_err(|error| refuse(&error))
}

/// Returns a key column with one value.
pub fn single_value_column(
    argument: &KeyArgument,
    keys: &[ClientJoinKey],
    zone: &DeclaredZone,
) -> Result<v1::KeyColumn, UsageError> {
    build_column(argument, keys, zone, std::iter::once(argument.text.as_str()))
}

/// Returns a key column with one value per row. A value that contains a comma cannot be given here;
/// use JSON or another client.
pub fn multi_value_column(
    argument: &KeyArgument,
    keys: &[ClientJoinKey],
    zone: &DeclaredZone,
) -> Result<v1::KeyColumn, UsageError> {
    build_column(argument, keys, zone, argument.text.split(','))
}

fn build_column<'a>(
    argument: &KeyArgument,
    keys: &[ClientJoinKey],
    zone: &DeclaredZone,
    texts: impl Iterator<Item = &'a str>,
) -> Result<v1::KeyColumn, UsageError> {
    let key = keys.iter().find(|key| key.name == argument.name).ok_or_else(|| {
        let known: Vec<&str> = keys.iter().map(|key| key.name.as_str()).collect();
        UsageError(format!(
            "{} is not a join key here; the join keys are {}",
            argument.name,
            known.join(", ")
        ))
    })?;
    let mut builder = KeyColumnBuilder::new(&key.name, key.ty);
    for text in texts {
        let value = table_text::parse(FeatureType::Scalar(key.ty), text, &zone.argument_rules())
            .map_err(|error| UsageError(format!("join key {}: {error}", key.name)))?;
        builder
            .push(&value)
            .map_err(|mismatch| UsageError(format!("join key {}: {mismatch}", key.name)))?;
    }
    Ok(builder.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::key_column::column_texts;

    fn keys() -> Vec<ClientJoinKey> {
        let key = |name: &str, ty| ClientJoinKey { name: name.to_owned(), ty };
        vec![key("customer_id", ScalarType::Int64), key("stock_code", ScalarType::String)]
    }

    #[test]
    fn keys_have_the_types_of_the_entity_definition() {
        let column = single_value_column(
            &"customer_id=17850".parse().unwrap(),
            &keys(),
            &DeclaredZone::default(),
        )
        .unwrap();
        assert_eq!(column.ints, [17_850]);
        let column = multi_value_column(
            &"stock_code=71053,84406B".parse().unwrap(),
            &keys(),
            &DeclaredZone::default(),
        )
        .unwrap();
        assert_eq!(column_texts(&column), ["71053", "84406B"]);
        let column = single_value_column(
            &"stock_code=a=b,c".parse().unwrap(),
            &keys(),
            &DeclaredZone::default(),
        )
        .unwrap();
        assert_eq!(column_texts(&column), ["a=b,c"]);
    }

    #[test]
    fn time_without_a_zone_is_a_key_only_in_a_declared_zone() {
        let keys = [ClientJoinKey { name: "hour".to_owned(), ty: ScalarType::Timestamp }];
        let argument = "hour=2026-11-20T05:00:00".parse().unwrap();
        let parse = |zone: &str| single_value_column(&argument, &keys, &zone.parse().unwrap());
        assert_eq!(column_texts(&parse("America/New_York").unwrap()), ["2026-11-20T10:00:00Z"]);
        assert!(parse("").unwrap_err().0.ends_with("--time-zone ZONE or ATOLL_TIME_ZONE"));
    }

    #[test]
    fn vectors_are_json_arrays_or_null() {
        let mut inputs = LookupInputs::default();
        inputs.add("query".to_owned(), FeatureType::Vector(ElementType::Float32, 2));
        let parse = |text: &str| {
            inputs.to_columns(
                &[text.parse().unwrap()],
                &DeclaredZone::default(),
                multi_value_column,
            )
        };
        let column = parse("query=[1,0.5],null").unwrap().remove(0);
        assert_eq!(column.floats, [1.0, 0.5, 0.0, 0.0]);
        assert_eq!((column.dimension, column.nulls.to_vec()), (2, vec![0, 1]));
        for text in ["query=1,2", "query=[1]", "query=[1,"] {
            let message = parse(text).unwrap_err().to_string();
            assert!(
                message.starts_with("request feature query is vector<float32, 2>"),
                "{message}"
            );
        }
    }

    #[test]
    fn null_is_a_missing_number_but_an_ordinary_string() {
        let inputs = LookupInputs { scalars: keys(), ..Default::default() };
        let arguments = ["customer_id=null", "stock_code=null"].map(|text| text.parse().unwrap());
        let columns =
            inputs.to_columns(&arguments, &DeclaredZone::default(), single_value_column).unwrap();
        assert_eq!(columns[0].nulls.to_vec(), [1]);
        assert_eq!(column_texts(&columns[1]), ["null"]);
    }

    #[test]
    fn unknown_key_error_lists_the_join_keys() {
        let message =
            single_value_column(&"customer=1".parse().unwrap(), &keys(), &DeclaredZone::default())
                .unwrap_err()
                .to_string();
        assert_eq!(
            message,
            "customer is not a join key here; the join keys are customer_id, stock_code"
        );
        let message = single_value_column(
            &"customer_id=x".parse().unwrap(),
            &keys(),
            &DeclaredZone::default(),
        )
        .unwrap_err()
        .to_string();
        assert!(message.starts_with("join key customer_id: \"x\" is not int64"), "{message}");
        assert!("customer_id".parse::<KeyArgument>().is_err());
    }
}
