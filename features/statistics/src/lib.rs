//! Bounded summaries of feature values, and the drift between two of them.
//!
//! A [`Measure`] turns each value into one number, such as the norm of a vector. A [`Summary`] counts
//! missing values, and keeps the numbers in a [`Distribution`], which is a small histogram.
//! Summaries of different hours and nodes can be merged, and [`drift::compare`] compares two of them.
//! `docs/how-to/monitor-a-model.md` explains the design.

mod distribution;
pub mod drift;
mod measure;
mod summary;

pub use distribution::{Bin, Distribution};
pub use measure::{Measure, Observation, round_like, visit_numbers};
pub use summary::Summary;
