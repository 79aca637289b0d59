//! Consistency tokens, keys, feature values and the outcomes of writes.
#![no_main]

use proto::{
    codec::ByteReader, id::ClusterId, key::EntityKey, request::RowSummary,
    token::ConsistencyToken, types::ScalarType, value::TypedValue,
};

const TYPES: [&str; 7] =
    ["bool", "int32", "float64", "string", "list<string>", "list<int64>", "vector<float16, 2>"];

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = ConsistencyToken::decode(bytes, ClusterId(7));
    let key = [ScalarType::Int32, ScalarType::String, ScalarType::Bytes];
    let _ = EntityKey::from_canonical(bytes).values(&key);
    let _ = RowSummary::decode(&mut ByteReader::new(bytes, "outcome"));
    for name in TYPES {
        let _ = TypedValue::decode(name.parse().expect("these are types"), bytes);
    }
});
