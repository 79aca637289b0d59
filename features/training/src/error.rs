//! Why a step fails.

use arrow_schema::ArrowError;
use proto::codec::DecodeError;
use std::fmt::Display;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The plan comes from a damaged manifest, or from a later release.
    #[error("{0}")]
    Plan(String),
    /// A batch has values that the server never writes, or an engine has not sorted the records.
    #[error("{0}")]
    Damaged(String),
    /// A temporary file cannot be written or read.
    #[error(transparent)]
    Disk(#[from] std::io::Error),
    #[error("the job was cancelled")]
    Cancelled,
}

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn plan(problem: impl Display) -> Self {
        Self::Plan(problem.to_string())
    }
}

impl From<DecodeError> for Error {
    #[cold]
    fn from(error: DecodeError) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Self {
        Self::Damaged(error.to_string())
    }
}
