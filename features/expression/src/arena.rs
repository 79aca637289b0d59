//! The memory for the texts and lists that expressions create. Columns only borrow their values.

use bumpalo::Bump;
use std::cell::Cell;

/// It allocates nothing until the first value is stored.
#[derive(Debug)]
pub struct Arena {
    bump: Bump,
    /// `None` once a value did not fit.
    free_bytes: Cell<Option<usize>>,
}

impl Default for Arena {
    fn default() -> Self {
        Self::with_limit(usize::MAX)
    }
}

impl Arena {
    /// After an evaluation with a limit, the caller must check [`Self::is_exhausted`].
    pub fn with_limit(bytes: usize) -> Self {
        Self { bump: Bump::new(), free_bytes: Cell::new(Some(bytes)) }
    }

    /// Whether some values did not fit, so that the results are wrong.
    pub fn is_exhausted(&self) -> bool {
        self.free_bytes.get().is_none()
    }

    pub fn allocated_bytes(&self) -> usize {
        self.bump.allocated_bytes()
    }

    pub(crate) fn store(&self, bytes: &[u8]) -> Option<&[u8]> {
        self.free_bytes.update(|free| free?.checked_sub(bytes.len()));
        if self.is_exhausted() {
            return None;
        }
        Some(self.bump.alloc_slice_copy(bytes))
    }
}
