//! Handles the calls about how events get into streams and views: sources, loads and builds.

mod builds;
pub mod loads;
mod sources;
