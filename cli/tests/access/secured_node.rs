//! A secured node inside the test process, and calls that its administrator makes.

use node::{RunningNode, components::Components, single};
use proto::name::Name;
use std::time::Duration;
use tempfile::TempDir;
use test_harness::ports::free_ports;
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint},
};
use wire::v1::{self, admin_service_client::AdminServiceClient};

pub const DEFINITIONS: &str = "
project: shop
entities: [{ name: customer, keys: [{ name: id, type: int64 }] }]
views:
  - { name: state, entity: customer, features: [{ name: a, type: int64 }] }
services: [{ name: model, features: [\"state:*\"] }]
";

pub struct SecuredNode {
    pub node: RunningNode,
    pub channel: Channel,
    /// The first administrator's token.
    pub admin_token: String,
    dir: TempDir,
}

impl SecuredNode {
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (mut settings, mut config) = single::config(&dir.path().join("data"), free_ports());
        settings.feast.project = Some(Name::new("shop").unwrap());
        config.cluster.secure = Some(true);
        let node = node::start_single(settings, config, Components::for_this_machine());
        let node = node.await.unwrap();
        while node.not_ready_reason().is_some() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).unwrap();
        let token_file = dir.path().join("data/secrets/first-admin-token");
        let secured_node = Self {
            channel: endpoint.connect().await.unwrap(),
            admin_token: std::fs::read_to_string(token_file).unwrap().trim().to_owned(),
            node,
            dir,
        };
        secured_node.apply_definitions().await;
        secured_node
    }

    /// Returns the certificate of the cluster's authority.
    pub fn read_authority_certificate(&self) -> String {
        let file = self.dir.path().join("data/secrets/authority.pem");
        std::fs::read_to_string(file).unwrap()
    }

    async fn apply_definitions(&self) {
        let file = v1::DefinitionFile { name: "shop.yaml".into(), text: DEFINITIONS.into() };
        let request = v1::ApplyRequest { files: vec![file], ..Default::default() };
        let mut client =
            v1::registry_service_client::RegistryServiceClient::new(self.channel.clone());
        client.apply(with_token(request, &self.admin_token)).await.unwrap();
    }

    pub fn admin(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel.clone())
    }

    /// Creates a token with a role in a project, or in all projects if `project` is empty.
    pub async fn create_valid_token(&self, role: &str, project: &str) -> String {
        self.create_token(role, project, None).await.unwrap().0
    }

    /// Creates a token and returns it and its id.
    pub async fn create_token(
        &self,
        role: &str,
        project: &str,
        valid_for_seconds: Option<u64>,
    ) -> Result<(String, String), Status> {
        let request = v1::CreateTokenRequest {
            name: format!("{role} of {project}"),
            grants: vec![v1::Grant { role: role.into(), project: project.into() }],
            valid_for_seconds,
            ..Default::default()
        };
        let request = with_token(request, &self.admin_token);
        let response = self.admin().create_token(request).await?.into_inner();
        Ok((response.token, response.info.unwrap().id))
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), Status> {
        let request = v1::RevokeTokenRequest { id: id.into(), ..Default::default() };
        let request = with_token(request, &self.admin_token);
        self.admin().revoke_token(request).await.map(drop)
    }
}

/// Adds a token to a request.
pub fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    let header = format!("Bearer {token}").parse().unwrap();
    request.metadata_mut().insert("authorization", header);
    request
}
