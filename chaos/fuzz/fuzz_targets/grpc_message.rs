//! Requests of the gRPC API.
#![no_main]

#[path = "../../../gateway/tests/api/support/mod.rs"]
#[allow(dead_code, reason = "the tests of the gateway use the rest")]
mod support;

use support::any_body::{check_grpc, feast_harness};

libfuzzer_sys::fuzz_target!(|message: &[u8]| {
    fuzz::block_on(async {
        let harness = feast_harness();
        let mut client = tonic::client::Grpc::new(harness.channel().await);
        for method in ["Lookup", "Write", "Delete"] {
            check_grpc(&mut client, method, message).await;
        }
    });
});
