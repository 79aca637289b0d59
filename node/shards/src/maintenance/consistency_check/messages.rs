//! The requests and responses of a consistency check between nodes.

use crate::region_link::CompletePosition;
use bytes::Bytes;
use proto::{
    codec::bytes_field,
    hlc::Hlc,
    id::{NodeId, Position, ResidencyId, Revision},
};
use replication::link::RowDigest;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use store::{HASH_RANGES, HashRangeSet};

/// A request to a node that may have a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsistencyRequest {
    /// Asks for a digest of each hash range.
    Digests {
        /// Whether the node reads every row instead of using cached digests.
        ignore_cache: bool,
    },
    /// Asks for a list of the rows in some hash ranges.
    Rows {
        /// The residency of the views to list.
        residency: ResidencyId,
        hash_ranges: HashRangeSet,
    },
    /// Asks for the records of some rows.
    Records {
        /// The residency of the rows' views.
        residency: ResidencyId,
        /// The hashes of the rows in the index.
        hashes: Vec<u64>,
    },
    /// Asks the primary to merge records of other replicas, and to log the result.
    Repair {
        /// The residency of the rows' views.
        residency: ResidencyId,
        /// The replicas that sent the records had every write up to this HLC timestamp.
        complete_through: Hlc,
        /// The records, end to end.
        #[serde(with = "bytes_field")]
        records: Bytes,
    },
}

/// The response to a consistency check request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsistencyResponse {
    /// The response to [`ConsistencyRequest::Digests`].
    Digests(ShardDigest),
    /// The response to [`ConsistencyRequest::Rows`].
    Rows(RowListing),
    /// The response to [`ConsistencyRequest::Records`].
    Records(#[serde(with = "bytes_field")] Bytes),
    /// The response to [`ConsistencyRequest::Repair`].
    Repaired,
    /// The node has no readable replica.
    NoReadableReplica,
    /// The request failed, for this reason.
    Failed(String),
}

/// The digests of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ShardDigest {
    /// The revision of the definitions that were used.
    pub revision: Revision,
    /// The nodes with an in-sync replica, according to the placement of the replica's region.
    pub in_sync: BTreeSet<NodeId>,
    /// The digests of each residency, by hash range.
    pub digests: BTreeMap<ResidencyId, Vec<RowSetDigest>>,
}

/// The digest of a set of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RowSetDigest {
    /// The number of rows, including deleted rows whose tombstones are never collected.
    pub rows: u32,
    /// The sum of the row digests.
    pub hash: u64,
}

impl RowSetDigest {
    /// Adds more rows.
    pub const fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// The rows that a replica has in some hash ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RowListing {
    /// The revision of the definitions that were used.
    pub revision: Revision,
    /// The log position at which the rows were read.
    pub applied: Position,
    /// Tombstones up to this HLC timestamp may have been collected.
    pub collected: Hlc,
    /// The point up to which the replica has all writes of all regions. `None` on secondaries,
    /// which do not know it.
    pub complete: Option<CompletePosition>,
    /// The rows, by their hashes in the index.
    pub rows: BTreeMap<u64, RowDigest>,
}

impl ShardDigest {
    /// Whether each residency has a digest for every hash range.
    pub fn is_complete(&self) -> bool {
        self.digests.values().all(|digests| digests.len() == HASH_RANGES)
    }

    /// The digest of all rows.
    pub fn total(&self) -> RowSetDigest {
        let mut total = RowSetDigest::default();
        self.digests.values().flatten().for_each(|digest| total.add(*digest));
        total
    }
}
