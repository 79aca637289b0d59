//! Exports all rows of a view as Parquet files. The rows of a shard are those at one position of
//! its log.
//!
//! The gateway scans each shard ([`export_run`]), [`columns`] converts the rows to Arrow arrays,
//! and [`parquet_files`] writes them into files of limited size. [`export_folder`] names the files,
//! some of which record what is complete. If the scan of a shard fails, it is repeated. If the
//! export is interrupted, another run continues after the last complete shard.

mod array_builder;
pub mod columns;

pub mod export_folder;
pub mod parquet_files;

pub mod export_run;
