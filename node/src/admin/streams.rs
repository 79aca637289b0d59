//! Handles the calls about how events get into streams and views: sources, loads and builds.

pub mod builds;
pub mod loads;
pub mod sources;
