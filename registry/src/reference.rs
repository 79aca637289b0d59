//! References to features, as services, lookups and people write them: `view:feature`,
//! `view@2:feature`, `view:*`.

use super::definition::RequestFeature;
use proto::name::{InvalidNameError, Name};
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
    /// The join keys that lookups give under another name, or that come from features.
    pub keys: BTreeMap<Name, KeySource>,
}

/// Where a role gets the value of one join key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum KeySource {
    /// The caller gives it under this name.
    Given(Name),
    /// It is the value of this column of the service: `view:feature` or `role:feature`.
    Feature(String),
}

/// Why a text does not say where a join key comes from.
#[derive(Debug, thiserror::Error)]
pub enum InvalidKeySourceError {
    #[error(transparent)]
    Name(#[from] InvalidNameError),
    #[error("write a key from a feature as view:feature or role:feature, without a version or *")]
    Feature,
}

impl KeySource {
    pub fn as_str(&self) -> &str {
        match self {
            Self::Given(name) => name.as_str(),
            Self::Feature(label) => label,
        }
    }
}

impl TryFrom<String> for KeySource {
    type Error = InvalidKeySourceError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let Some((prefix, feature)) = text.split_once(':') else {
            return Ok(Self::Given(Name::new(&text)?));
        };
        if Name::new(prefix).is_err() || Name::new(feature).is_err() {
            return Err(InvalidKeySourceError::Feature);
        }
        Ok(Self::Feature(text))
    }
}

impl From<KeySource> for String {
    fn from(source: KeySource) -> Self {
        source.as_str().to_owned()
    }
}

impl Role {
    /// The name under which lookups give a join key, or `None` if the key comes from a feature.
    pub fn given_name<'a>(&'a self, key: &'a Name) -> Option<&'a Name> {
        match self.keys.get(key) {
            None => Some(key),
            Some(KeySource::Given(name)) => Some(name),
            Some(KeySource::Feature(_)) => None,
        }
    }

    /// The name of the column that supplies a join key, or `None` if lookups give the key.
    pub fn key_feature(&self, key: &Name) -> Option<&str> {
        match self.keys.get(key)? {
            KeySource::Given(_) => None,
            KeySource::Feature(label) => Some(label),
        }
    }

    pub fn has_feature_keys(&self) -> bool {
        self.keys.values().any(|source| matches!(source, KeySource::Feature(_)))
    }
}

impl FeatureReference {
    /// Whether this input of a service means its request features. In a service without request
    /// features, `request` is the name of an ordinary view.
    pub(super) fn is_of_request(&self, request: &[RequestFeature]) -> bool {
        !request.is_empty()
            && self.view.name.as_str() == RequestFeature::PREFIX
            && self.view.version.is_none()
            && self.role.is_none()
    }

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
    keys: BTreeMap<Name, KeySource>,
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
