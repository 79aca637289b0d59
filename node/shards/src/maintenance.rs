//! Background work on stored rows: compaction, expiry, consistency checks and repair.

pub mod consistency_check;
pub mod corruption_repair;
pub mod expiry;
pub mod store_maintenance;
