//! Bulk load: writes a file of rows to one view. An interrupted load can be resumed, and each
//! rejected row is saved with the reason.
//!
//! The path of a row: a [`source`] reads it and converts its values to the types that
//! [`column_binding`] found. A [`batch`] combines rows into a request. [`load_run`] keeps several
//! requests in flight and [`send`] retries them. The outcome of each row goes to [`rejects_file`],
//! [`state`] and [`progress`].
//!
//! `atoll write` and the [`keys`] of an erasure use the same readers. The cluster checks event times
//! and the exact size limits.

pub mod event_time;

pub mod column_binding;
pub mod source_row;

pub mod input_files;
pub mod lookalikes;
pub mod source;

pub mod arrow_value;
pub mod csv;
pub mod jsonl;
pub mod parquet;
pub mod parquet_columns;
mod parquet_footer;

pub mod batch;
pub mod rejects_file;
pub mod send;
pub mod state;

pub mod event_check;
pub mod keys;
pub mod load_run;
pub mod progress;
pub mod rate_limiter;

#[cfg(test)]
mod tests;
