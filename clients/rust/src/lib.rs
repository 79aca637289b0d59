//! The gRPC client that the commands, the bulk loader and the demo use.
//!
//! It handles addresses, deadlines and errors, and converts typed values to columns and back. It is
//! internal and not an SDK for other programs.

pub mod calls;
pub mod column;
pub mod consistency_report;
pub mod definition;
pub mod duration;
pub mod gateway_address;
pub mod gateway_client;
pub mod gateway_error;
pub mod key_column;
pub mod replacement;
pub mod request_id;
pub mod rows;
pub mod shell;
#[doc(hidden)]
pub mod test_gateway;
pub mod time_zone;
pub mod tls;
pub mod token_source;

pub use proto::conversion::{InvalidValueError, table_text, value_json, value_text};

pub mod export;
pub mod load;
