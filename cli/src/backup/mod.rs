//! Creates, verifies and restores backups. [`shards::backup`] describes their files.

pub mod create;
pub mod later_erasures;
pub mod open;
pub mod restore;

#[cfg(test)]
mod tests;
