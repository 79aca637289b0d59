//! Runs the command blocks of the operations pages on a secure cluster, so that the pages stay right.
//!
//! The commands come from the Markdown files. Each machine of the cluster is a folder; `ssh`, `scp`
//! and `systemctl` are scripts that act on it. The settings of the nodes are those of
//! `deploy/systemd/node.toml.example`, with other addresses.

mod compose;
mod machines;
mod pages;
mod runbooks;
