//! Names of projects, entities, join keys, views, features, services and regions.
//!
//! A name is validated once, when it is created; code that has a [`Name`] relies on it.

use crate::limits::NAME_BYTES;
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

/// The field that carries a row's event time in requests; no feature or key may have this name.
pub const EVENT_TIME: &str = "event_time";

/// The column that says when a change became known, in backfills and in the history. It is no valid name.
pub const KNOWN_TIME: &str = "_known_time";

/// A name of the form `[a-z][a-z0-9_]{0,62}`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

/// Why a text is not a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "name {given:?} {fault}; a name is a lower-case letter followed by up to 62 of a-z, 0-9 and _"
)]
pub struct InvalidNameError {
    given: String,
    fault: &'static str,
}

impl Name {
    /// Validates `text` and creates the name.
    pub fn new(text: &str) -> Result<Self, InvalidNameError> {
        match find_fault(text) {
            None => Ok(Self(text.into())),
            Some(fault) => Err(InvalidNameError { given: text.chars().take(80).collect(), fault }),
        }
    }

    /// The name that stands for a name of another system, such as Feast: in lower case, and with
    /// `_` for each character that a name cannot contain. A valid name stands for itself.
    pub fn from_foreign(text: &str) -> Self {
        let letter = |character: char| match character.to_ascii_lowercase() {
            plain if plain.is_ascii_lowercase() || plain.is_ascii_digit() => plain,
            _ => '_',
        };
        let mut name: String = text.chars().map(letter).collect();
        if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
            name.insert(0, 'x');
        }
        name.truncate(NAME_BYTES);
        if name == EVENT_TIME {
            name.push('_');
        }
        Self::new(&name).expect("every other character was replaced")
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn find_fault(text: &str) -> Option<&'static str> {
    let Some(first) = text.bytes().next() else {
        return Some("is empty");
    };
    if text == EVENT_TIME {
        return Some("is reserved for a row's event time");
    }
    if text.len() > NAME_BYTES {
        return Some("is too long");
    }
    if !first.is_ascii_lowercase() {
        return Some("does not begin with a lower-case letter");
    }
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    (!text.bytes().all(allowed)).then_some("has a character that is not allowed")
}

impl TryFrom<String> for Name {
    type Error = InvalidNameError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::new(&text)
    }
}

impl std::str::FromStr for Name {
    type Err = InvalidNameError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl std::borrow::Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Reads and writes a list of names, in which a single name needs no brackets. For `#[serde(with)]`.
pub mod one_or_many {
    use super::Name;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

    #[derive(Deserialize)]
    #[serde(untagged, expecting = "write a name or a list of names")]
    enum Names {
        One(String),
        Many(Vec<String>),
    }

    pub fn serialize<S: Serializer>(names: &[Name], serializer: S) -> Result<S::Ok, S::Error> {
        match names {
            [name] => name.serialize(serializer),
            names => names.serialize(serializer),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Name>, D::Error> {
        let names = match Names::deserialize(deserializer)? {
            Names::One(name) => vec![name],
            Names::Many(names) => names,
        };
        names.iter().map(|name| Name::new(name).map_err(D::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_match_the_pattern_are_valid() {
        for good in ["a", "customer_id", "x9", &"a".repeat(63)] {
            assert_eq!(Name::new(good).unwrap().as_str(), good);
        }
        for bad in ["", "A", "9a", "_a", "a-b", "a b", "é", "event_time", &"a".repeat(64)] {
            assert!(Name::new(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn foreign_name_becomes_a_valid_one() {
        for (foreign, name) in [
            ("customer_id", "customer_id"),
            ("UserItemAffinity", "useritemaffinity"),
            ("User-Id", "user_id"),
            ("7d sales", "x7d_sales"),
            ("event_time", "event_time_"),
            ("", "x"),
            ("é", "x_"),
        ] {
            assert_eq!(Name::from_foreign(foreign).as_str(), name);
        }
        assert_eq!(Name::from_foreign(&"Ab".repeat(80)).as_str().len(), 63);
    }

    #[test]
    fn error_names_the_violated_rule() {
        let message = Name::new("Customer").unwrap_err().to_string();
        assert!(
            message.contains("\"Customer\" does not begin with a lower-case letter"),
            "{message}"
        );
    }
}
