//! The fetch step of a lookup: reads rows of shards on this node, on other nodes and in other
//! regions.
//!
//! `local_shards` reads this node's shards, for its own gateway and for other nodes. `client` and
//! `handler` are the two ends of a fetch between nodes, with the format in `codec`;
//! `cross_region_codec` is the format between regions. `replica_selector`, `node_health` and
//! `hedging` decide which replica is asked and when the request is hedged;
//! [`super::replica_fetcher`] drives them.

mod client;
mod codec;
mod cross_region_codec;
mod handler;
mod hedging;
mod layout_cache;
mod local_shards;
mod node_health;
mod replica_selector;

pub use client::{FetchClient, FetchError};
pub use codec::FetchVersion;
pub use codec::{decode_request, encode_response};
pub use cross_region_codec::{CrossRegionRequest, CrossRegionResponse, RegionPair};
pub use handler::FetchHandler;
pub use hedging::{HedgeBudget, HedgeMetrics, HedgeOutcome};
pub use layout_cache::CurrentLayoutCache;
pub use local_shards::{LocalShardReader, NodeFetchRequest, NodeFetchResponse, ShardReadStatus};
pub use node_health::{DEFAULT_HEDGE_DELAY_MICROS, Locality, NodeHealthTable};
pub use replica_selector::{
    FetchCommand, ReplicaCandidate, ReplicaSelector, ResponseQuality, RoutingContext,
};
