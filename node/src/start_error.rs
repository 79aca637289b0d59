//! The error of a node's start, which the modules that `start` connects also return.

use crate::data_dir::DataDirError;
use peer::security::CredentialsError;
use proto::id::NodeId;
use raft::group::{ProposeError, RaftGroupError};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The store cannot be opened.
    #[error("could not open the store: {0}")]
    Store(#[from] store::StoreOpenError),
    /// A file or an address cannot be used.
    #[error("could not {operation}: {source}")]
    Io {
        /// The operation that failed, as a verb phrase.
        operation: String,
        source: std::io::Error,
    },
    /// The metadata groups did not start.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Another node said that this one was removed. It has deleted its secrets.
    #[error(transparent)]
    Removed(#[from] NodeRemovedError),
    /// Another node said that this gateway is locked out. It has deleted its certificate and its id.
    #[error(transparent)]
    Retired(#[from] GatewayRetiredError),
    /// Another process runs with this node's id.
    #[error("{0}")]
    SecondProcess(String),
    /// The only store of the region has lost these segments.
    #[error(
        "these segments are missing from store/ in the data directory: {0}. No other node of the region has their rows. Put \
         the files back; or, to continue without these rows, delete store/manifest-*"
    )]
    MissingSegments(String),
    /// A gateway with a temporary store would never open this one, so no erasure would reach its rows.
    #[error(
        "the role reference needs a data directory without stored rows, but this one has the folder store/. If this node \
         stored shards, drain it with its earlier roles first. Then delete the folder, and start again"
    )]
    UnusedStore,
    /// The cluster uses a format that this release does not read.
    #[error("this program {0}")]
    Format(#[from] proto::format::FormatError),
    /// A setting is not valid.
    #[error("{0:#}")]
    Setting(anyhow::Error),
    /// The gateway cannot load the definitions.
    #[error("could not load the definitions into the gateway: {0}")]
    Definitions(#[from] datapath::error::ApiError),
    /// A key or a certificate cannot be used.
    #[error(transparent)]
    Security(#[from] CredentialsError),
    /// The shards cannot be recovered, because the contents of the store are inconsistent.
    #[error("could not recover the shards: {0}")]
    Recover(shards::shard::RecoveryError),
}

/// This node was removed from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {0} was removed from its cluster; to let this machine join as a new node, stop the process and empty its data directory"
)]
pub struct NodeRemovedError(pub NodeId);

/// This gateway has stayed away from its cluster for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "gateway {0} had left its cluster, which no longer accepts its certificate; start it again with a valid join token in \
     cluster.join_token_file, so that it joins under a new id"
)]
pub struct GatewayRetiredError(pub NodeId);

/// Converts the error of a file or network operation. `operation` is a verb phrase.
pub fn io(operation: impl Into<String>) -> impl FnOnce(std::io::Error) -> StartError {
    let operation = operation.into();
    move |source| StartError::Io { operation, source }
}

/// Why metadata could not be started.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// A Raft group failed.
    #[error("a metadata group failed: {0}")]
    Group(#[from] RaftGroupError),
    /// The outcome of a command is unknown.
    #[error("could not {operation}: {source}")]
    Propose {
        /// The step that failed, as a verb phrase.
        operation: &'static str,
        source: ProposeError,
    },
    /// A command or request was refused.
    #[error("could not {operation}: {reason}")]
    Refused {
        /// The step that failed, as a verb phrase.
        operation: &'static str,
        /// Why it was refused.
        reason: String,
    },
    /// The cluster has no such region.
    #[error("the cluster has no region {0}; set node.region to one of its regions")]
    NoRegion(String),
    /// The node knows no peers to connect to.
    #[error(
        "the data directory belongs to a cluster, but this node is not a voter and knows no other \
         node; set cluster.seeds to the addresses of other nodes"
    )]
    NoSeeds,
    /// A file operation failed.
    #[error("{0}")]
    Disk(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A key or certificate cannot be used.
    #[error(transparent)]
    Security(#[from] CredentialsError),
    /// The node is stopping.
    #[error("the node stopped before it joined a cluster")]
    Stopped,
}
