//! Tests of real drivers on in-memory disks, connected by real peer meshes over an in-memory
//! network. Only Raft is replaced.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

pub mod cluster;
mod deletions;
mod incarnations;
pub mod links;
mod logs;
mod network;
pub mod node;
mod pieces;
mod readers;
mod region;
mod repairs;
mod snapshots;
mod writes;
