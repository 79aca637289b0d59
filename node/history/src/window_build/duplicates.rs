//! Drops the events that have a copy with the same id and a smaller rank.
//!
//! Copies can have different keys, so this precedes the shuffle by keys. The build visits all
//! copies in the order of their ids and ranks, in which only the previous copy decides about the
//! next one. As for totals, it shuffles as many buckets as fit on the disk, and sorts as many
//! copies as fit into memory.
//!
//! ```text
//! a copy in the shuffle: id 16 | event time 8 | known time 8 | origin 2 | log 8 |
//! offset, a varint | the encoded events of its views, each and all together as `columns::put_value` writes them
//! ```

use super::{
    EarlierEvents, EventSink, Selection, ShuffledEvents, shuffle::bucket_of, totals::EventHeader,
};
use crate::run_in_background;
use columns::{put_value, read_value};
use proto::{
    codec::{ByteReader, DecodeError, put_varint},
    event_stream::{CopyRank, EventIdHash},
    id::RegionId,
    time::EventTime,
};
use std::sync::Arc;

/// The most bytes that a copy takes in the shuffle besides its event.
const KEY_BYTES: usize = 64;

/// Orders the copies of an event. The log and the offset decide between equal ranks, as they do in
/// training sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopyKey {
    pub id: EventIdHash,
    pub rank: CopyRank,
    pub log: u64,
    pub offset: u64,
}

impl CopyKey {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.id.0.to_le_bytes());
        out.extend(self.rank.event_time.micros().to_le_bytes());
        out.extend(self.rank.accepted_micros.to_le_bytes());
        out.extend(self.rank.origin.0.to_le_bytes());
        out.extend(self.log.to_le_bytes());
        put_varint(self.offset, out);
    }

    fn decode(reader: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: EventIdHash(u128::from_le_bytes(reader.array()?)),
            rank: CopyRank {
                event_time: EventTime::saturating(reader.u64()?),
                accepted_micros: reader.u64()?,
                origin: RegionId(reader.u16()?),
            },
            log: reader.u64()?,
            offset: reader.varint()?,
        })
    }
}

impl EarlierEvents {
    /// Reads the table's files, and passes each event that counts and is no duplicate to `sink`.
    pub(super) async fn scan_without_duplicates<State: Send + 'static>(
        &self,
        state: State,
        sink: EventSink<State>,
    ) -> anyhow::Result<State> {
        let selection: &Selection = &self.selection;
        let mut winners =
            Winners { selection: Arc::clone(&self.selection), previous: None, state, sink };
        let mut next_bucket = Some(0);
        while let Some(first_bucket) = next_bucket {
            let fill = |copies: ShuffledEvents| {
                selection.stream.scan_copies(selection, copies, shuffle_copy)
            };
            (winners, next_bucket) = match self.shuffle_from(first_bucket, fill).await? {
                Some(copies) => self.visit_shuffled(copies, winners).await?,
                None => self.visit_without_disk(winners).await?,
            };
        }
        Ok(winners.state)
    }

    /// Visits all copies of a shuffle. Returns the bucket that follows them, unless there is none.
    async fn visit_shuffled<State: Send + 'static>(
        &self,
        mut copies: ShuffledEvents,
        mut winners: Winners<State>,
    ) -> anyhow::Result<(Winners<State>, Option<usize>)> {
        for bucket in copies.buckets.clone() {
            let visit = move || {
                loop {
                    let mut pass = winners.begin_pass();
                    copies.shuffle.read(bucket, |block| pass.add_encoded(block))?;
                    if winners.finish_pass(pass)?.is_none() {
                        return Ok((winners, copies));
                    }
                }
            };
            (winners, copies) = run_in_background(self.blocking, visit).await?;
        }
        let has_last_bucket = copies.buckets.contains(&bucket_of(u128::MAX));
        Ok((winners, if has_last_bucket { None } else { Some(copies.buckets.end) }))
    }

    /// Visits as many copies as fit into memory. Returns the bucket in which that has ended, unless
    /// no copy is left.
    async fn visit_without_disk<State: Send + 'static>(
        &self,
        mut winners: Winners<State>,
    ) -> anyhow::Result<(Winners<State>, Option<usize>)> {
        let selection: &Selection = &self.selection;
        let scan =
            selection.stream.scan_copies(selection, winners.begin_pass(), |pass, key, event| {
                pass.add(key, event);
                Ok(())
            });
        let pass = scan.await?;
        let visit = move || {
            let last = winners.finish_pass(pass)?;
            Ok((winners, last.map(|key| bucket_of(key.id.0))))
        };
        run_in_background(self.blocking, visit).await
    }
}

fn shuffle_copy(copies: &mut ShuffledEvents, key: CopyKey, event: &[u8]) -> anyhow::Result<()> {
    let mut record = Vec::with_capacity(KEY_BYTES + event.len());
    key.encode(&mut record);
    put_value(Some(event), &mut record);
    copies.add(key.id.0, &record)
}

/// Takes the copies in the order of their keys, and passes the events that win to a sink.
struct Winners<State> {
    selection: Arc<Selection>,
    /// The key of the last copy so far.
    previous: Option<CopyKey>,
    state: State,
    sink: EventSink<State>,
}

impl<State> Winners<State> {
    fn begin_pass(&self) -> CopyPass {
        CopyPass {
            after: self.previous,
            last: None,
            copies: Vec::new(),
            bytes: 0,
            max_bytes: self.selection.max_bytes,
        }
    }

    /// Returns the key of the last copy if the pass has left further ones to the next pass.
    fn finish_pass(&mut self, mut pass: CopyPass) -> anyhow::Result<Option<CopyKey>> {
        let ids = self.selection.stream.ids();
        let builds = self.selection.builds();
        pass.copies.sort_unstable_by_key(|copy| copy.key);
        for EventCopy { key, event } in pass.copies {
            let is_duplicate = self.previous.replace(key).is_some_and(|previous| {
                previous.id == key.id
                    && ids.are_copies(previous.rank.event_time, key.rank.event_time)
            });
            let mut views = ByteReader::new(&event, "shuffled copy");
            while !is_duplicate && !views.rest().is_empty() {
                let event = read_value(&mut views)?.unwrap_or_default();
                let header = EventHeader::decode(&mut ByteReader::new(event, "shuffled event"))?;
                (self.sink)(&mut self.state, header.hash(), event, &self.selection, &builds)?;
            }
        }
        Ok(pass.last)
    }
}

struct EventCopy {
    key: CopyKey,
    /// Empty if the copy is only a rival.
    event: Box<[u8]>,
}

impl EventCopy {
    /// A vector can have room for twice its items.
    fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.event.len()
    }
}

/// One pass over some copies. It takes those with the smallest keys after the previous pass, as
/// many as fit into its memory. A pass can end within an id, so an id can have any number of
/// copies.
struct CopyPass {
    after: Option<CopyKey>,
    /// Set once the memory was full. Larger keys are left to the next pass.
    last: Option<CopyKey>,
    copies: Vec<EventCopy>,
    bytes: usize,
    max_bytes: usize,
}

impl CopyPass {
    fn add_encoded(&mut self, encoded: &[u8]) -> anyhow::Result<()> {
        let mut reader = ByteReader::new(encoded, "shuffled copies");
        while !reader.rest().is_empty() {
            let key = CopyKey::decode(&mut reader)?;
            self.add(key, read_value(&mut reader)?.unwrap_or_default());
        }
        Ok(())
    }

    fn add(&mut self, key: CopyKey, event: &[u8]) {
        if Some(key) <= self.after || self.last.is_some_and(|last| key > last) {
            return;
        }
        let copy = EventCopy { key, event: event.into() };
        self.bytes += copy.bytes();
        self.copies.push(copy);
        self.leave_excess_copies();
    }

    /// If the memory is full, leaves the quarter of the copies with the largest keys to the next
    /// pass.
    fn leave_excess_copies(&mut self) {
        while self.bytes > self.max_bytes && self.copies.len() > 1 {
            let kept = self.copies.len() * 3 / 4;
            let (_, last, _) = self.copies.select_nth_unstable_by_key(kept - 1, |copy| copy.key);
            self.last = Some(last.key);
            self.copies.truncate(kept);
            self.bytes = self.copies.iter().map(EventCopy::bytes).sum();
        }
    }
}
