//! Three regions of real processes. They share one registry, and each region manages its own
//! shards. The tests check which requests still succeed when regions stop.

mod demo;
mod region_losses;
