//! Counts the memory of a lookup before and while its response is built, towards the same limit as
//! unread responses.
//!
//! The plan knows the size of values with a fixed width. Other values count as they are read from
//! the store or arrive from another node. A lookup that does not fit fails at once and frees what it
//! has, so that the others can finish.
//!
//! Reserving the largest possible response instead would let a few ordinary lookups fill the
//! limit, because 50 strings may take 12 MiB.

use super::memory::{FREE_BYTES, PendingResponses, RETRY_DELAY};
use crate::error::ApiError;
use parking_lot::Mutex;
use proto::reason::{ErrorReason, RequestError};
use std::{fmt, sync::Arc};

/// The memory of one lookup. It counts until the last clone is dropped. The default counts nothing.
#[derive(Clone, Default)]
pub struct LookupMemory(Option<Arc<Account>>);

struct Account {
    responses: Arc<PendingResponses>,
    /// The bytes of the lookup, and the first refusal.
    state: Mutex<(usize, Option<LookupMemoryError>)>,
}

/// Why a lookup gets no more memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LookupMemoryError {
    #[error(
        "this node has no memory for another large response; try again later, use another gateway, or request fewer rows"
    )]
    Exhausted,
    #[error(
        "the response needs more than the {limit} bytes of memory that this node has for responses; request fewer rows or features, or raise node.memory"
    )]
    TooLarge { limit: usize },
}

impl LookupMemory {
    /// Starts to count a lookup.
    pub fn new(responses: &Arc<PendingResponses>) -> Self {
        Self(Some(Arc::new(Account { responses: Arc::clone(responses), state: Mutex::default() })))
    }

    /// Counts more bytes. After one refusal, all further bytes are refused.
    pub fn add(&self, count: usize) -> Result<(), LookupMemoryError> {
        let Some(account) = &self.0 else {
            return Ok(());
        };
        let (bytes, refusal) = &mut *account.state.lock();
        let total = bytes.saturating_add(count);
        let added = counted(total) - counted(*bytes);
        if refusal.is_none() && added > 0 {
            let limit = account.responses.lookup_limit();
            if counted(total) > limit {
                *refusal = Some(LookupMemoryError::TooLarge { limit });
            } else if !account.responses.reserve(added) {
                *refusal = Some(LookupMemoryError::Exhausted);
            }
        }
        refusal.map_or(Ok(()), Err)?;
        *bytes = total;
        Ok(())
    }

    /// Stops counting bytes that were added.
    pub fn release(&self, count: usize) {
        if let Some(account) = &self.0 {
            let (bytes, _) = &mut *account.state.lock();
            let released = counted(*bytes) - counted(*bytes - count);
            account.responses.release(released);
            *bytes -= count;
        }
    }

    /// Fails if bytes were refused. Rows are then missing, so the lookup must not be answered.
    pub fn check(&self) -> Result<(), LookupMemoryError> {
        self.add(0)
    }
}

/// The first bytes of a lookup do not count, since the limit on concurrent calls suffices for them.
const fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(FREE_BYTES)
}

impl Drop for Account {
    fn drop(&mut self) {
        self.responses.release(counted(self.state.get_mut().0));
    }
}

impl fmt::Debug for LookupMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LookupMemory").finish_non_exhaustive()
    }
}

impl From<LookupMemoryError> for RequestError {
    fn from(error: LookupMemoryError) -> Self {
        let reason = match error {
            LookupMemoryError::Exhausted => ErrorReason::Overloaded,
            LookupMemoryError::TooLarge { .. } => ErrorReason::TooLarge,
        };
        Self::new(reason, error.to_string())
    }
}

impl From<LookupMemoryError> for ApiError {
    fn from(error: LookupMemoryError) -> Self {
        let failure = Self::from(RequestError::from(error));
        match error {
            LookupMemoryError::Exhausted => failure.retry_after(RETRY_DELAY),
            LookupMemoryError::TooLarge { .. } => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::memory::tests::SteppedClock;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_lookups_share_the_limit_and_leave_space_for_small_ones() {
        let responses = PendingResponses::new(16 * MIB, Arc::<SteppedClock>::default());
        let start = || LookupMemory::new(&responses);
        let first = start();
        let second = start();
        first.add(FREE_BYTES + 10 * MIB).unwrap();
        second.add(FREE_BYTES + 5 * MIB).unwrap();
        assert_eq!(responses.bytes(), 15 * MIB);
        assert_eq!(second.add(1), Err(LookupMemoryError::Exhausted));
        start().add(FREE_BYTES).unwrap();
        assert!(responses.has_capacity(0));

        first.release(8 * MIB);
        assert_eq!(responses.bytes(), 7 * MIB);
        assert_eq!(second.check(), Err(LookupMemoryError::Exhausted));
        let limit = 15 * MIB;
        assert_eq!(start().add(16 * MIB), Err(LookupMemoryError::TooLarge { limit }));
        drop((first, second));
        assert_eq!(responses.bytes(), 0);
    }
}
