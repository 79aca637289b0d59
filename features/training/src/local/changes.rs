//! Drops the changes that no example needs, and spreads the others over the buckets.

use super::{keys::ExampleKeys, sort::SortKey, spill::Spiller};
use crate::{
    error::Result,
    record::{Header, Sink, Stage},
};
use std::ops::Range;

/// Finding a key usually misses the processor's caches. If many searches follow each other, their waits overlap.
const MAX_PENDING_CHANGES: usize = 256;
const MAX_PENDING_BYTES: usize = 64 << 10;

pub(super) struct Changes<'a> {
    keys: &'a ExampleKeys,
    /// One for each [`Stage`].
    outputs: &'a mut [Spiller; 3],
    pending: Vec<PendingChange>,
    payloads: Vec<u8>,
}

struct PendingChange {
    header: Header,
    payload: Range<usize>,
    group: Option<u32>,
}

impl<'a> Changes<'a> {
    pub const fn new(keys: &'a ExampleKeys, outputs: &'a mut [Spiller; 3]) -> Self {
        Self { keys, outputs, pending: Vec::new(), payloads: Vec::new() }
    }

    /// Must follow the last change.
    pub fn flush(&mut self) -> Result {
        for change in &mut self.pending {
            change.group = match change.header.stage {
                Stage::Merge => Some(change.header.key as u32),
                Stage::Sweep | Stage::Assemble => self.keys.find(change.header),
            };
        }
        for PendingChange { header, payload, group } in self.pending.drain(..) {
            let Some(group) = group else { continue };
            let key = SortKey { group, place: header.place };
            let output = &mut self.outputs[header.stage as usize];
            output.spread(key, |out| out.extend_from_slice(&self.payloads[payload]))?;
        }
        self.payloads.clear();
        Ok(())
    }
}

impl Sink for Changes<'_> {
    #[inline]
    fn push(&mut self, header: Header, write: impl FnOnce(&mut Vec<u8>)) -> Result {
        let start = self.payloads.len();
        write(&mut self.payloads);
        let payload = start..self.payloads.len();
        self.pending.push(PendingChange { header, payload, group: None });
        if self.pending.len() >= MAX_PENDING_CHANGES || self.payloads.len() >= MAX_PENDING_BYTES {
            self.flush()?;
        }
        Ok(())
    }
}
