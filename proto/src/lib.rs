//! The types and formats that all of Atoll's crates share.
//!
//! Ids and names, typed values and their forms in text and JSON, entity keys and their shards, the
//! hybrid logical clock, versions and the merge rule, the encoding of rows and entries, limits and
//! error reasons. The crate is pure: it reads no clock and no source of entropy, does no IO and has
//! no async runtime. The protobuf schema is a separate crate, `wire`.

pub mod format;
pub mod id;
pub mod injected_bug;
pub mod limits;
pub mod name;
pub mod panic_guard;
pub mod plural;
pub mod reason;
pub mod state_machine;
pub mod suggestion;

pub mod combine;
pub mod conversion;
pub mod lenient_json;
pub mod types;
pub mod value;

pub mod backfill;
pub mod backoff;
pub mod duration;
pub mod environment;
pub mod hlc;
pub mod hourly_count;
pub mod pace;
pub mod random;
pub mod time;
pub mod version;
pub mod zero_packing;

pub mod key;
pub mod shard;

pub mod cell_list;
pub mod erasure;
pub mod event_stream;
pub mod merge;
pub mod row;
pub mod schema;
pub mod tombstone;

pub mod changelog;
pub mod codec;
pub mod entry;
pub mod record;

pub mod request;
pub mod token;

pub mod link;
pub mod source;
