//! Creates, verifies and restores backups. [`shards::backup`] describes their files.
//!
//! The command transfers the data, and not the nodes. Nodes would be faster for terabytes, but each
//! would need credentials, and a local folder would be a different one on each machine.
//!
//! A restore needs a cluster without rows. It then writes each key once, so an old row cannot undo
//! a deletion, and backups need not delay the collection of tombstones.

pub mod create;
mod last_events;
pub mod old_history;
pub mod open;
pub mod restore;

#[cfg(test)]
mod tests;
