//! The fetch step of a lookup, which the crate `gateway` leaves to the node: `replica_fetcher` asks
//! the replicas that `fetch` selects, and `store_reader` reads the rows.

pub mod fetch;
pub mod replica_fetcher;
pub mod store_reader;
