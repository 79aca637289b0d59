//! Bodies that lack one of their bytes are accepted or refused as documented. The fuzz targets
//! `json_body` and `grpc_message` try many more.

use crate::support::any_body::{JSON_BODIES, check_grpc, check_json, feast_harness};
use tonic::client::Grpc;

#[tokio::test]
async fn damaged_json_is_accepted_or_refused() {
    let harness = feast_harness();
    for (path, valid) in JSON_BODIES {
        assert!(check_json(&harness, path, valid).await, "{path}");
        let mut refused = 0;
        for (at, _) in valid.char_indices() {
            let mut damaged = valid.to_owned();
            damaged.remove(at);
            refused += usize::from(!check_json(&harness, path, &damaged).await);
        }
        assert!(refused > valid.len() / 4, "{path}: {refused} refused");
    }
}

#[tokio::test]
async fn damaged_protobuf_messages_are_accepted_or_refused() {
    let harness = feast_harness();
    let corpus: [(&str, &[u8]); 3] = [
        ("Lookup", include_bytes!("corpus/lookup.pb")),
        ("Delete", include_bytes!("corpus/delete.pb")),
        ("Write", include_bytes!("corpus/write.pb")),
    ];
    let mut client = Grpc::new(harness.channel().await);
    for (method, valid) in corpus {
        assert!(check_grpc(&mut client, method, valid).await, "{method}");
        let mut refused = 0;
        for at in 0..valid.len() {
            let damaged = [&valid[..at], &valid[at + 1..]].concat();
            refused += usize::from(!check_grpc(&mut client, method, &damaged).await);
        }
        assert!(refused > valid.len() / 4, "{method}: {refused} refused");
    }
}
