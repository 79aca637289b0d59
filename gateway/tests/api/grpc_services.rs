//! The other gRPC services of a gateway: health, reflection and the registry.

use crate::support::{GatewayHarness, catalog, clients::check_refused};
use proto::{id::RegionId, reason::ErrorReason};
use registry::restore::{RestoreProgress, RestoreSource};
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use wire::v1;

#[tokio::test]
async fn health_follows_readiness_and_reflection_shows_the_published_schema() {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let harness = GatewayHarness::new();
    let channel = harness.channel().await;
    let mut health = HealthClient::new(channel.clone());
    let health_request = || HealthCheckRequest { service: "atoll.v1.FeatureService".into() };
    assert_eq!(health.check(health_request()).await.unwrap().into_inner().status, 1);
    harness.readiness.send(gateway::Readiness::NotReady("no cluster yet".into())).unwrap();
    assert_eq!(health.check(health_request()).await.unwrap().into_inner().status, 2);

    let reflection_request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::FileContainingSymbol("atoll.v1.Column".into())),
    };
    let mut responses = ServerReflectionClient::new(channel)
        .server_reflection_info(tokio_stream::iter([reflection_request]))
        .await
        .unwrap()
        .into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response.unwrap();
    let MessageResponse::FileDescriptorResponse(files) = response else { panic!("{response:?}") };
    let published_schema = wire::DESCRIPTORS;
    assert!(
        files
            .file_descriptor_proto
            .iter()
            .any(|file| { published_schema.windows(file.len()).any(|part| part == file) })
    );
}

#[tokio::test]
async fn definitions_are_forwarded_to_the_registry() {
    let harness = GatewayHarness::new();
    let mut client =
        v1::registry_service_client::RegistryServiceClient::new(harness.channel().await);
    let files = vec![v1::DefinitionFile { name: "shop.yaml".into(), text: "project: shop".into() }];
    let plan = client
        .plan(v1::PlanRequest {
            project: String::new(),
            files: files.clone(),
            prune: false,
            expect_revision: None,
        })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(plan.changes[0].object, "shop.yaml");
    let outdated_request =
        v1::ApplyRequest { files, expect_revision: Some(9), ..Default::default() };
    check_refused(
        client.apply(outdated_request).await,
        Code::Aborted,
        ErrorReason::RevisionChanged,
        "plan again",
    );
    let mut notices =
        client.watch(v1::WatchRequest { after_revision: 4 }).await.unwrap().into_inner();
    assert_eq!(notices.message().await.unwrap().unwrap().revision, 5);
}

#[tokio::test]
async fn calls_during_a_restore_fail_as_not_ready() {
    let mut registry = catalog::shop().registry().clone();
    let restore = RestoreProgress {
        source: RestoreSource { id: "backup".into(), part_count: 2 },
        loaded_parts: 1,
        region_ids: [(RegionId(1), RegionId(1))].into(),
    };
    registry.restore_progress = Some(restore.into());
    let harness = GatewayHarness::with_catalog(catalog::to_catalog(&registry));
    let mut client = harness.client().await;
    let code = Code::Unavailable;
    let lookup = client.lookup(v1::LookupRequest::default()).await;
    check_refused(lookup, code, ErrorReason::NotReady, "being restored");
    let write = client.write(v1::WriteRequest::default()).await;
    check_refused(write, code, ErrorReason::NotReady, "being restored");
    let delete = client.delete(v1::DeleteRequest::default()).await;
    check_refused(delete, code, ErrorReason::NotReady, "being restored");
    let (status, response) =
        harness.post("/v1/lookup", r#"{"project": "shop", "service": "feed"}"#).await;
    assert_eq!((status, &response["error"]["reason"]), (503, &"NOT_READY".into()));
}
