//! References to features, as services, lookups and people write them: `view:feature`,
//! `view@2:feature`, `view:*`.

use proto::name::Name;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, value::MapAccessDeserializer},
};
use std::{collections::BTreeMap, fmt, str::FromStr};

/// A view name with an optional version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ViewReference {
    pub name: Name,
    /// The version; the newest if absent.
    pub version: Option<u16>,
}

/// A reference to one feature of a view, or to all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureReference {
    pub view: ViewReference,
    /// The feature. `None`, written `*`, selects all features that are not deprecated.
    pub feature: Option<Name>,
    /// Only the references of services can have one.
    pub role: Option<Role>,
}

/// Another name and other join keys with which a service reads a view, such as `seller` for a view of customers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// It replaces the name of the view in the names of columns.
    pub name: Name,
    /// The name in lookups of each join key that has another one there.
    pub keys: BTreeMap<Name, Name>,
}

impl Role {
    /// The name of a join key in lookups.
    pub fn key_name<'a>(&'a self, key: &'a Name) -> &'a Name {
        self.keys.get(key).unwrap_or(key)
    }
}

impl FeatureReference {
    /// The text without the role.
    pub fn without_role(&self) -> String {
        format!("{}:{}", self.view, self.feature.as_ref().map_or("*", Name::as_str))
    }
}

/// The error for a text that is not a reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a feature reference: {error}; write view:feature, view@version:feature or view:*"
)]
pub struct InvalidReferenceError {
    text: String,
    error: String,
}

impl FromStr for ViewReference {
    type Err = InvalidReferenceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |reason: String| InvalidReferenceError {
            text: text.chars().take(140).collect(),
            error: reason,
        };
        let (name, version) = match text.split_once('@') {
            None => (text, None),
            Some((name, version)) => {
                let number = version.parse::<u16>().ok().filter(|number| *number > 0);
                (
                    name,
                    Some(number.ok_or_else(|| invalid(format!("{version:?} is not a version")))?),
                )
            }
        };
        let name = Name::new(name).map_err(|error| invalid(error.to_string()))?;
        Ok(Self { name, version })
    }
}

impl FromStr for FeatureReference {
    type Err = InvalidReferenceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |reason: String| InvalidReferenceError {
            text: text.chars().take(140).collect(),
            error: reason,
        };
        let (view, feature) =
            text.split_once(':').ok_or_else(|| invalid("it has no colon".into()))?;
        let feature = match feature {
            "*" => None,
            name => Some(Name::new(name).map_err(|error| invalid(error.to_string()))?),
        };
        Ok(Self { view: view.parse()?, feature, role: None })
    }
}

impl fmt::Display for ViewReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Some(version) => write!(f, "{}@{version}", self.name),
            None => write!(f, "{}", self.name),
        }
    }
}

impl fmt::Display for FeatureReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_role())?;
        self.role.iter().try_for_each(|role| write!(f, " as {}", role.name))
    }
}

/// A reference with a role, as definition files have it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RoleReference {
    features: String,
    #[serde(rename = "as")]
    name: Name,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    keys: BTreeMap<Name, Name>,
}

impl Serialize for FeatureReference {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let features = self.without_role();
        match self.role.clone() {
            Some(Role { name, keys }) => {
                RoleReference { features, name, keys }.serialize(serializer)
            }
            None => features.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for FeatureReference {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ReferenceVisitor)
    }
}

/// Unlike an untagged enum, it keeps the error of the form that was meant.
struct ReferenceVisitor;

impl<'de> de::Visitor<'de> for ReferenceVisitor {
    type Value = FeatureReference;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("view:feature, or a mapping with features, as and keys")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        let RoleReference { features, name, keys } =
            RoleReference::deserialize(MapAccessDeserializer::new(map))?;
        Ok(FeatureReference {
            role: Some(Role { name, keys }),
            ..self.visit_str::<A::Error>(&features)?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_round_trip_as_text() {
        for text in ["a:b", "a@2:b", "a:*", "a@65535:*"] {
            assert_eq!(text.parse::<FeatureReference>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_references_are_refused() {
        for text in ["", "a", "a:", ":b", "a@:b", "a@0:b", "a@x:b", "a:b:c", "A:b", "a:event_time"]
        {
            assert!(text.parse::<FeatureReference>().is_err(), "{text:?} was accepted");
        }
    }
}
