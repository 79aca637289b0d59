//! Decodes tokens and checks whether one covers another.

use super::InvalidHistoryError;
use crate::history::{CallId, TokenBytes};
use proto::{
    id::{ClusterId, StreamId},
    token::{ConsistencyToken, StreamPosition},
};
use std::{collections::BTreeMap, rc::Rc};

/// The position up to which a client has seen each stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedPositions(BTreeMap<StreamId, StreamPosition>);

impl ObservedPositions {
    /// Decodes a token of a history.
    pub fn from_token(
        token: Option<&TokenBytes>,
        cluster: ClusterId,
        call: CallId,
    ) -> Result<Option<Rc<Self>>, InvalidHistoryError> {
        let Some(bytes) = token else { return Ok(None) };
        let token = ConsistencyToken::decode(bytes.as_slice(), cluster)
            .map_err(|source| InvalidHistoryError::Token { call, source })?;
        // A token without streams guarantees nothing.
        Ok((token.streams().next().is_some()).then(|| Rc::new(Self(token.streams().collect()))))
    }

    /// Whether a client that has seen these positions has also seen all of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(stream, other_position)| {
            self.0.get(stream).is_some_and(|own_position| own_position >= other_position)
        })
    }
}
