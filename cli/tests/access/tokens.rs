//! Access tokens: which tokens a caller may create, and how a revocation ends a write stream.

use super::secured_node::{SecuredNode, with_token};
use std::time::Duration;
use test_harness::process::{CommandOutput, atoll};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use wire::v1::{self, feature_service_client::FeatureServiceClient};

async fn create_token(
    node: &SecuredNode,
    caller_token: &str,
    role: &str,
    project: &str,
) -> Result<(), Status> {
    let request = v1::CreateTokenRequest {
        grants: vec![v1::Grant { role: role.into(), project: project.into() }],
        join: role == "join",
        ..Default::default()
    };
    let mut request = request;
    if request.join {
        request.grants.clear();
    }
    node.admin().create_token(with_token(request, caller_token)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn administrator_cannot_grant_more_than_its_own_permissions() {
    let node = SecuredNode::start().await;
    let shop_admin = node.create_valid_token("admin", "shop").await;
    assert!(create_token(&node, &shop_admin, "writer", "shop").await.is_ok());
    for (role, project) in [("reader", ""), ("reader", "bank"), ("admin", ""), ("join", "")] {
        let refusal = create_token(&node, &shop_admin, role, project).await.unwrap_err();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{role} {project}");
    }
    assert!(create_token(&node, &node.admin_token, "join", "").await.is_ok());
    let list_tokens = |caller_token: String| {
        let mut admin = node.admin();
        async move {
            let request = with_token(v1::ListTokensRequest {}, &caller_token);
            admin.list_tokens(request).await.unwrap().into_inner().tokens
        }
    };
    let shop_tokens = list_tokens(shop_admin.clone()).await;
    assert!(shop_tokens.iter().all(|token| token.grants[0].project == "shop"), "{shop_tokens:?}");
    let all_tokens = list_tokens(node.admin_token.clone()).await;
    assert!(all_tokens.len() > shop_tokens.len());
    // The last token that administers the cluster cannot be revoked.
    let first_token = all_tokens.iter().find(|token| token.name == "first administrator").unwrap();
    let refusal = node.revoke_token(&first_token.id).await.unwrap_err();
    assert!(refusal.message().contains("last token that administers"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_stream_ends_when_its_token_is_revoked() {
    let node = SecuredNode::start().await;
    let (writer, id) = node.create_token("writer", "shop", None).await.unwrap();
    let (batches, stream) = mpsc::channel(4);
    let batch = || v1::WriteRequest { project: "shop".into(), ..Default::default() };
    batches.send(batch()).await.unwrap();
    let mut client = FeatureServiceClient::new(node.channel.clone());
    let request = with_token(ReceiverStream::new(stream), &writer);
    let mut acks = client.write_stream(request).await.unwrap().into_inner();
    assert!(acks.message().await.unwrap().is_some());
    node.revoke_token(&id).await.unwrap();
    // This gateway applies the revocation at once. Other gateways apply it when they receive the
    // new metadata.
    let refusal = tokio::time::timeout(Duration::from_secs(20), async {
        loop {
            batches.send(batch()).await.ok()?;
            if let Err(status) = acks.message().await {
                return Some(status);
            }
        }
    });
    let refusal = refusal.await.unwrap().unwrap();
    assert_eq!(refusal.code(), Code::Unauthenticated, "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_loaded_and_exported_with_tokens_of_their_project() {
    let node = SecuredNode::start().await;
    let writer = node.create_valid_token("writer", "shop").await;
    let reader = node.create_valid_token("reader", "shop").await;
    let gateway = node.node.grpc_address().to_string();
    let check = tokio::task::spawn_blocking(move || {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("rows.csv");
        std::fs::write(&file, "id,a\n1,5\n").unwrap();
        for (command, option, path, token) in [
            ("load", "--file", file, writer),
            ("export", "--to", dir.path().join("export"), reader),
        ] {
            let output = atoll()
                .args([command, "--project=shop", "--view=state", option])
                .arg(path)
                .args(["--gateway", &gateway, "--token", &token])
                .output();
            CommandOutput::from(output.unwrap()).expect_success();
        }
    });
    check.await.unwrap();
}
