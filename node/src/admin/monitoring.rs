//! Reports what the region stores and serves: traffic, statistics of features, freshness, and the drift of models.

pub mod activity;
pub mod drift;
pub mod feature_statistics;
pub mod freshness;
pub mod models;
pub mod traffic;
pub mod view_stats;
