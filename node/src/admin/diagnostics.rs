//! Helps an operator to look for a fault: explains rows, lists workers, and collects debug bundles.

pub mod debug_bundle;
pub mod row_explainer;
mod workers;
