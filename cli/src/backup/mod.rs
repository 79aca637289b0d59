//! Creates, verifies and restores backups. [`shards::backup`] describes their files.

pub mod create;
mod last_events;
pub mod old_history;
pub mod open;
pub mod restore;

#[cfg(test)]
mod tests;
