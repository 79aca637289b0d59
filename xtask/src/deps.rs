//! `deps`: checks which crates of the workspace may depend on each other, and which external crates
//! are allowed.
//!
//! The tables with their reasons are in this file; each rule that reads them is a file in `deps/`.
//! All rules use the dependency graph of `cargo metadata` and the manifests of the workspace
//! members.

mod allowed_edges;
mod banned;
mod duplicate_versions;
mod graph;
mod licenses;
mod manifests;
mod metadata;
mod pure_crates;
mod spdx;

use std::path::Path;

use anyhow::Result;

use crate::finding::Finding;

/// Each workspace member, from the lowest to the highest, with the members that it may depend on.
/// This includes dev-dependencies: a test that uses a higher crate couples the two just as much.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("proto", &[]),
    ("wire", &["proto"]),
    ("net", &[]),
    ("ingest", &["proto"]),
    ("client", &["proto", "wire", "net"]),
    ("store", &["proto"]),
    ("raft", &["proto", "store"]),
    ("replication", &["proto"]),
    ("gateway", &["proto", "wire", "net", "raft"]),
    ("transport", &["proto", "net", "store", "raft", "replication"]),
    ("test-harness", &[]),
    (
        "data-plane",
        &["proto", "wire", "net", "ingest", "store", "raft", "replication", "gateway", "transport"],
    ),
    (
        "node",
        &[
            "test-harness",
            "proto",
            "wire",
            "net",
            "ingest",
            "store",
            "raft",
            "replication",
            "gateway",
            "transport",
            "data-plane",
        ],
    ),
    (
        "cli",
        &[
            "test-harness",
            "proto",
            "wire",
            "net",
            "ingest",
            "store",
            "raft",
            "replication",
            "gateway",
            "transport",
            "client",
            "data-plane",
            "node",
        ],
    ),
    (
        "sim",
        &[
            "proto",
            "wire",
            "net",
            "ingest",
            "store",
            "raft",
            "replication",
            "gateway",
            "transport",
            "client",
            "data-plane",
            "node",
        ],
    ),
    ("chaos", &["proto", "wire", "sim", "test-harness"]),
    (
        "benches",
        &["proto", "wire", "store", "transport", "client", "node", "cli", "sim", "test-harness"],
    ),
    ("xtask", &[]),
];

/// Members whose normal dependencies must contain no async runtime and start no threads. So they
/// are synchronous, and production and simulation run the same code.
const PURE_CRATES: &[&str] = &["proto", "replication", "store"];

/// Crates that run async tasks or threads.
const RUNTIMES: &[&str] = &[
    "async-executor",
    "async-global-executor",
    "async-std",
    "blocking",
    "futures-executor",
    "glommio",
    "mio",
    "monoio",
    "rayon",
    "rayon-core",
    "smol",
    "threadpool",
    "tokio",
    "tokio-util",
];

/// Crates that must not be in the dependency graph, each with the reason and an alternative.
const BANNED: &[(&str, &str)] = &[
    ("aws-lc-rs", "ring is the one TLS provider: choose the feature for ring"),
    (
        "aws-lc-sys",
        "ring is the one TLS provider, and this one needs cmake: choose the feature for ring",
    ),
    ("native-tls", "ring is the one TLS provider: choose the feature for rustls with ring"),
    ("protobuf-src", "the schema is compiled in Rust: use protox"),
    ("protoc-bin-vendored", "the schema is compiled in Rust, no binary is downloaded: use protox"),
];

/// Crates that only one other crate may use: crate, user, reason.
const RESTRICTED: &[(&str, &str, &str)] = &[(
    "openssl-sys",
    "rdkafka-sys",
    "ring is the one TLS provider; only librdkafka needs OpenSSL, with the feature kafka-tls",
)];

/// Licences that a dependency may have. All are compatible with distributing Atoll under
/// Apache-2.0.
const LICENCES: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Crates with a licence that is not in that list (such as MPL-2.0, which requires publishing
/// changed files): crate, licence, reason.
const LICENCE_EXCEPTIONS: &[(&str, &str, &str)] = &[];

/// Crates that are built in two incompatible versions, with the reason. Each costs build time and
/// binary size, and the types of the two versions are incompatible.
const DUPLICATE_VERSIONS: &[(&str, &str)] = &[
    ("base64", "tonic is on 0.22"),
    ("crypto-common", "follows digest"),
    ("digest", "crc-fast, which object_store uses, is on 0.10, its md-5 on 0.11"),
    ("foldhash", "follows hashbrown: lru, which chitchat uses, needs its hasher"),
    ("getrandom", "rand 0.8 is on 0.2, ahash on 0.3, rand 0.10 and tempfile on 0.4"),
    ("hashbrown", "petgraph, which prost-build uses when building, is on 0.15"),
    (
        "itertools",
        "chitchat is on 0.15; prost-build and prost-derive, used when building only, on 0.14",
    ),
    ("lock_api", "sled 0.34 is on parking_lot 0.11"),
    ("num-bigint", "fraction, which jsonschema uses in tests, is on 0.4, arrow on 0.5"),
    ("parking_lot", "sled 0.34 is on 0.11"),
    ("parking_lot_core", "sled 0.34 is on parking_lot 0.11"),
    (
        "rand",
        "openraft 0.9 is on 0.8, and seeding it needs ours to be the same; turmoil is on 0.9, proptest on 0.10",
    ),
    ("rand_chacha", "follows rand"),
    ("rand_core", "follows rand"),
    ("syn", "derive macros are migrating from 2 to 3; used when building only"),
    ("thiserror", "openraft 0.9 is on 1"),
    ("thiserror-impl", "follows thiserror"),
    ("unicode-width", "miette, which protox uses when building, is on 0.1"),
    ("zstd", "chitchat is on 0.13, parquet on 0.14; both are thin wrappers of the same zstd-sys"),
    ("zstd-safe", "follows zstd"),
];

/// Reads the dependency graph and the manifests, and returns all findings, sorted by location.
pub fn run(root: &Path) -> Result<Vec<Finding>> {
    let graph = metadata::read(root)?;
    let mut findings = Vec::new();
    allowed_edges::check(&graph, ALLOWED_DEPENDENCIES, &mut findings);
    pure_crates::check(&graph, PURE_CRATES, RUNTIMES, &mut findings);
    banned::check(&graph, BANNED, &mut findings);
    banned::check_restricted(&graph, RESTRICTED, &mut findings);
    licenses::check(&graph, LICENCES, LICENCE_EXCEPTIONS, &mut findings);
    duplicate_versions::check(&graph, DUPLICATE_VERSIONS, &mut findings);
    manifests::check(root, &graph, &mut findings)?;
    findings.sort();
    Ok(findings)
}
