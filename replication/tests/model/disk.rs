//! A node's disk: a list of records, of which a prefix is durable. After a crash, the durable
//! records and a random part of the following ones remain.

use crate::rng::Rng;
use proto::id::{LogPosition, Position, StoreId};
use replication::{LogEntry, LogWriteId, RecoveredLog, ReplicaEffect, ShardCheckpoint};
use std::collections::BTreeMap;

#[derive(Clone)]
enum Record {
    Append(LogEntry),
    Truncate(Position),
    Commit(LogPosition),
    Reset,
    Install(Box<ShardCheckpoint>),
}

pub struct ModelDisk {
    pub store: StoreId,
    records: Vec<Record>,
    synced: usize,
    syncing: bool,
    write_id: LogWriteId,
    /// The current entries of the store's log, by position.
    log: BTreeMap<Position, LogEntry>,
}

impl ModelDisk {
    pub const fn new(store: StoreId) -> Self {
        Self {
            store,
            records: Vec::new(),
            synced: 0,
            syncing: false,
            write_id: LogWriteId(0),
            log: BTreeMap::new(),
        }
    }

    /// Carries out the effects that change the store.
    pub fn apply(&mut self, effect: &ReplicaEffect) {
        match effect {
            ReplicaEffect::Append { write_id, entry } => {
                self.log.insert(entry.header().position, entry.clone());
                self.write(*write_id, Record::Append(entry.clone()));
            }
            ReplicaEffect::Truncate { write_id, after } => {
                self.log.split_off(&after.next());
                self.write(*write_id, Record::Truncate(*after));
            }
            ReplicaEffect::Reset { write_id } => {
                self.log.clear();
                self.write(*write_id, Record::Reset);
            }
            ReplicaEffect::Commit { through } => self.records.push(Record::Commit(*through)),
            ReplicaEffect::Send { .. }
            | ReplicaEffect::Reply { .. }
            | ReplicaEffect::Propose(_)
            | ReplicaEffect::RaiseClockBound { .. }
            | ReplicaEffect::ReadLog { .. }
            | ReplicaEffect::StartSnapshot { .. }
            | ReplicaEffect::CloseRoundCompleted { .. }
            | ReplicaEffect::StreamEntryCommitted(_)
            | ReplicaEffect::MessageIgnored(_)
            | ReplicaEffect::Stop(_) => {}
        }
    }

    fn write(&mut self, write_id: LogWriteId, record: Record) {
        self.write_id = write_id;
        self.records.push(record);
    }

    /// Adds an installed snapshot, which is durable at once.
    pub fn install(&mut self, base: &ShardCheckpoint) {
        self.records.push(Record::Install(Box::new(base.clone())));
        self.synced = self.records.len();
    }

    /// Starts a sync, unless one is in progress or there is nothing to sync.
    pub fn begin_sync(&mut self) -> Option<(usize, LogWriteId)> {
        let is_due = !self.syncing && self.synced < self.records.len();
        self.syncing |= is_due;
        is_due.then_some((self.records.len(), self.write_id))
    }

    /// The id of the last log write.
    pub const fn last_write_id(&self) -> LogWriteId {
        self.write_id
    }

    pub fn end_sync(&mut self, records: usize) {
        self.syncing = false;
        self.synced = self.synced.max(records);
    }

    pub fn entry(&self, position: Position) -> Option<&LogEntry> {
        self.log.get(&position)
    }

    /// Reads the entries `from` to `to`. `None` if the log does not reach back that far.
    pub fn read(&self, from: Position, to: Position) -> Option<Vec<LogEntry>> {
        let entries: Vec<_> = self.log.range(from..=to).map(|(_, e)| e.clone()).collect();
        entries.first().is_some_and(|first| first.header().position == from).then_some(entries)
    }

    /// Drops the records that were not synced, except for a random number of the first ones.
    pub fn crash(&mut self, rng: &mut Rng) {
        let unsynced = (self.records.len() - self.synced) as u64;
        let retained = rng.between(0, unsynced) as usize;
        self.records.truncate(self.synced + retained);
        self.synced = self.records.len();
        self.syncing = false;
        self.write_id = LogWriteId(0);
    }

    /// Replaces the disk of a stopped node by a copy from a random earlier time.
    pub fn roll_back(&mut self, rng: &mut Rng) {
        self.synced = rng.between(0, self.records.len() as u64) as usize;
        self.records.truncate(self.synced);
    }

    /// Reads all records again, as a store does when it opens.
    pub fn recover(&mut self) -> RecoveredLog {
        let mut base = ShardCheckpoint::default();
        self.log.clear();
        for record in self.records.clone() {
            match record {
                Record::Append(entry) => {
                    self.log.insert(entry.header().position, entry);
                }
                Record::Truncate(after) => {
                    self.log.split_off(&after.next());
                }
                Record::Commit(through) => {
                    let from = base.committed.position.next();
                    for (_, entry) in self.log.range(from..=through.position) {
                        base.apply(entry);
                    }
                }
                Record::Reset => {
                    self.log.clear();
                    base = ShardCheckpoint::default();
                }
                Record::Install(installed) => base = *installed,
            }
        }
        let tail = self.log.range(base.committed.position.next()..);
        let tail = tail.map(|(_, entry)| entry.clone()).collect();
        RecoveredLog { base, tail }
    }
}
