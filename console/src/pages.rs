//! The pages. Each has a template of the same name, and `crate::router` has its address.

mod batch_source;
pub mod catalog;
pub mod editor;
pub mod event_stream;
pub mod explain;
pub mod ingestion;
pub mod lookup;
pub mod operations;
pub mod overview;
pub mod proposals;
pub mod revisions;
pub mod service;
pub mod view;
