//! Parses JSON bodies of any content type, with errors that name line and column.
//!
//! A parsed value takes up to 30 times the memory of its text. So the types of large bodies refer to
//! the text of their rows ([`RawValue`]), and [`for_each_element`] parses them one by one, straight
//! into columns. [`JsonObject`] is an object whose names are data: it keeps their order and rejects
//! duplicates.

use super::{error::HttpError, read_body};
use crate::Gateway;
use axum::{
    body::Bytes,
    extract::{FromRequest, Request},
    http::Version,
};
use datapath::{
    admission::PendingRequest,
    error::{ApiError, guard},
};
use proto::{
    limits::{FEATURES_PER_VIEW, KEYS_PER_ENTITY, ROW_BYTES},
    reason::ErrorReason,
};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Value, value::RawValue};
use std::{collections::HashSet, fmt, marker::PhantomData, sync::Arc};

/// The maximum number of names in an object: those of the largest row, with its event time.
const MAX_NAMES: usize = FEATURES_PER_VIEW + KEYS_PER_ENTITY + 1;

/// The text of a request body, and its memory, which counts until the second value is dropped.
pub struct TextBody(pub Bytes, pub PendingRequest);

impl FromRequest<Arc<Gateway>> for TextBody {
    type Rejection = HttpError;

    async fn from_request(request: Request, gateway: &Arc<Gateway>) -> Result<Self, HttpError> {
        let mut pending = gateway.admission().pending_requests().start();
        let is_http2 = request.version() == Version::HTTP_2;
        let mut body = request.into_body();
        let bytes = read_body::read_body(&mut body, &mut pending).await;
        if bytes.is_err() && is_http2 {
            tokio::spawn(read_body::discard(body));
        }
        Ok(Self(bytes?, pending))
    }
}

/// A request body of JSON.
#[derive(Debug)]
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Arc<Gateway>> for JsonBody<T> {
    type Rejection = HttpError;

    async fn from_request(request: Request, gateway: &Arc<Gateway>) -> Result<Self, HttpError> {
        let TextBody(bytes, _pending) = TextBody::from_request(request, gateway).await?;
        parse(&bytes).map(Self).map_err(HttpError::from)
    }
}

/// Parses a body.
pub fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, ApiError> {
    guard(|| parse_json(bytes))
}

fn parse_json<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| {
        // serde_json allows 127 levels; the most deeply nested valid body needs four.
        let problem = if error.to_string().starts_with("recursion limit") {
            "is nested too deeply"
        } else if error.is_data() {
            "does not have the form that this call requires"
        } else {
            "is not JSON"
        };
        // serde_json's message ends with line and column.
        match error.is_data().then(|| find_field::<T>(bytes)).flatten() {
            Some(field) => {
                let message = format!("the body {problem}: {field}: {error}");
                ApiError::for_field(ErrorReason::InvalidRequest, field, message)
            }
            None => {
                ApiError::new(ErrorReason::InvalidRequest, format!("the body {problem}: {error}"))
            }
        }
    })
}

/// Returns the path of the field that cannot be parsed. This takes another pass over the body.
fn find_field<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<String> {
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let parsed = serde_path_to_error::deserialize::<_, T>(&mut deserializer);
    let path = parsed.err()?.path().to_string();
    (path != ".").then_some(path)
}

/// Parses the elements of an array one after the other and passes them to `handle`, so that only
/// one is in memory. `path` is the array's location in the body.
pub fn for_each_element<'a>(
    array: &'a RawValue,
    path: &str,
    handle: impl FnMut(&'a RawValue) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let mut failure = None;
    let visitor = ElementVisitor { handle, failure: &mut failure };
    let mut deserializer = serde_json::Deserializer::from_str(array.get());
    let visited = deserializer.deserialize_seq(visitor);
    match failure {
        Some(failure) => Err(failure),
        None => visited.map_err(|error| wrong_element(path, &error)),
    }
}

/// Counts the elements of an array without parsing them.
pub fn count_elements(array: &RawValue, path: &str) -> Result<usize, ApiError> {
    let list = serde_json::from_str::<ShortList<IgnoredAny, 0>>(array.get());
    list.map(|list| list.length).map_err(|error| wrong_element(path, &error))
}

/// Parses a row unless it exceeds the limit of a row. Every element of a list and every character of
/// a string takes at least one byte in a row, so a row with too many commas is too large, and it
/// would need much memory as a parsed value.
pub fn parse_row(row: &RawValue, path: impl FnOnce() -> String) -> Result<RowJson, ApiError> {
    let commas = row.get().bytes().filter(|byte| *byte == b',').count();
    if commas > ROW_BYTES + MAX_NAMES {
        return Ok(RowJson::TooLarge);
    }
    serde_json::from_str(row.get())
        .map(RowJson::Object)
        .map_err(|error| wrong_element(&path(), &error))
}

/// A row of a body.
pub enum RowJson {
    Object(JsonObject),
    /// The row has more values than any valid row.
    TooLarge,
}

/// `error` has a position within the element, which would mislead.
fn wrong_element(path: &str, error: &serde_json::Error) -> ApiError {
    let text = error.to_string();
    let problem = text.split(" at line ").next().unwrap_or_default();
    let message = format!("{path} does not have the form that this call requires: {problem}");
    ApiError::for_field(ErrorReason::InvalidRequest, path, message)
}

struct ElementVisitor<'f, F> {
    handle: F,
    failure: &'f mut Option<ApiError>,
}

impl<'a, F: FnMut(&'a RawValue) -> Result<(), ApiError>> Visitor<'a> for ElementVisitor<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<&'a RawValue>()? {
            if let Err(failure) = (self.handle)(element) {
                *self.failure = Some(failure);
                return Err(A::Error::custom("the element was refused"));
            }
        }
        Ok(())
    }
}

/// Any JSON in which no object has a name twice. As in protobuf's JSON, `dryRun` is `dry_run`.
pub struct UniqueNames;

impl<'de> Deserialize<'de> for UniqueNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

/// Accepts scalars of these types.
macro_rules! accept {
    ($($visit:ident($ty:ty)),*) => {$(
        fn $visit<E>(self, _: $ty) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for UniqueNames {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self, A::Error> {
        while elements.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut names = HashSet::new();
        while let Some((name, Self)) = fields.next_entry::<String, Self>()? {
            if !names.insert(name.replace('_', "").to_lowercase()) {
                return Err(A::Error::custom(format!("{name:?} is given twice")));
            }
        }
        Ok(self)
    }
}

/// A list of at most `MAX` elements. Of a longer one only the length is kept, for the error.
#[derive(Debug)]
pub struct ShortList<T, const MAX: usize> {
    pub elements: Vec<T>,
    pub length: usize,
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for ShortList<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ShortListVisitor(PhantomData))
    }
}

struct ShortListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ShortListVisitor<T, MAX> {
    type Value = ShortList<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Self::Value, A::Error> {
        let mut elements = Vec::new();
        while elements.len() < MAX {
            match source.next_element()? {
                Some(element) => elements.push(element),
                None => break,
            }
        }
        let mut length = elements.len();
        while source.next_element::<IgnoredAny>()?.is_some() {
            length += 1;
        }
        Ok(ShortList { elements, length })
    }
}

/// An object whose names are data, such as join keys or features.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonObject<V = Value>(pub Vec<(String, V)>);

impl<V> Default for JsonObject<V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<V> JsonObject<V> {
    pub fn get(&self, name: &str) -> Option<&V> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for JsonObject<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<V>(PhantomData<V>);

impl<'de, V: Deserialize<'de>> Visitor<'de> for ObjectVisitor<V> {
    type Value = JsonObject<V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonObject<V>, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry::<String, V>()? {
            if entries.len() == MAX_NAMES {
                return Err(A::Error::custom(format!("an object has more than {MAX_NAMES} names")));
            }
            entries.push(entry);
        }
        let mut names: Vec<&String> = entries.iter().map(|(name, _)| name).collect();
        names.sort_unstable();
        if let Some([name, _]) = names.array_windows().find(|[name, next]| name == next) {
            return Err(A::Error::custom(format!("{name:?} occurs twice in one object")));
        }
        Ok(JsonObject(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_that_makes_its_decoder_panic_is_refused() {
        #[derive(Debug)]
        struct PanickingBody;
        impl<'de> Deserialize<'de> for PanickingBody {
            fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
                panic!("injected panic")
            }
        }
        let error = parse::<PanickingBody>(b"{}").unwrap_err();
        assert_eq!(error.reason, ErrorReason::InvalidRequest);
        assert!(error.message.contains("injected panic"), "{error:?}");
    }

    #[test]
    fn errors_name_line_and_column() {
        let message = parse::<JsonObject>(b"{\n \"a\": 1,,\n}").unwrap_err().message;
        assert!(
            message.contains("is not JSON") && message.contains("at line 2 column"),
            "{message}"
        );
        let deep = [b"{\"a\":".as_slice(), &b"[".repeat(1 << 20)].concat();
        let message = parse::<JsonObject>(&deep).unwrap_err().message;
        assert!(message.contains("is nested too deeply"), "{message}");
        let message = parse::<JsonObject>(b"{\"a\": 1, \"a\": 2}").unwrap_err().message;
        assert!(message.contains("\"a\" occurs twice"), "{message}");
    }

    #[test]
    fn row_that_cannot_fit_is_not_parsed() {
        let parse = |length: usize| {
            let text = format!("{{\"a\":[{}0]}}", "0,".repeat(length - 1));
            let row = RawValue::from_string(text).unwrap();
            parse_row(&row, String::new).unwrap()
        };
        assert!(matches!(parse(ROW_BYTES), RowJson::Object(_)));
        assert!(matches!(parse(ROW_BYTES * 2), RowJson::TooLarge));
    }

    #[test]
    fn long_list_keeps_only_its_length() {
        let list: ShortList<u8, 3> = parse(b"[1, 2, 3, 4, 5]").unwrap();
        assert_eq!((list.elements, list.length), (vec![1, 2, 3], 5));
        let names: Vec<String> = (0..=MAX_NAMES).map(|n| format!("\"n{n}\":0")).collect();
        let message =
            parse::<JsonObject>(format!("{{{}}}", names.join(",")).as_bytes()).unwrap_err().message;
        assert!(message.contains("more than 2057 names"), "{message}");
    }
}
