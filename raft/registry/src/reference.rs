//! References to features, as services, lookups and people write them: `view:feature`,
//! `view@2:feature`, `view:*`.

use proto::name::Name;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// A view name with an optional version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ViewReference {
    pub name: Name,
    /// The version; the newest if absent.
    pub version: Option<u16>,
}

/// A reference to one feature of a view, or to all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FeatureReference {
    pub view: ViewReference,
    /// The feature. `None`, written `*`, selects all features that are not deprecated.
    pub feature: Option<Name>,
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
        Ok(Self { view: view.parse()?, feature })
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
        write!(f, "{}:{}", self.view, self.feature.as_ref().map_or("*", Name::as_str))
    }
}

impl TryFrom<String> for FeatureReference {
    type Error = InvalidReferenceError;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<FeatureReference> for String {
    fn from(reference: FeatureReference) -> Self {
        reference.to_string()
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
