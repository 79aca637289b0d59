//! Scripted and randomized tests of the replication protocols.
//!
//! They are modules of one program, because each further program is compiled and linked separately.

mod deletes;
mod link_rules;
mod links;
mod model;
mod rng;
mod rules;
