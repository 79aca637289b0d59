//! A secured node that serves clients without TLS, and calls that its administrator makes.

use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder},
    node::NodeProcess,
    process::DEADLINE,
};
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
    pub node: NodeProcess,
    pub channel: Channel,
    /// The first administrator's token.
    pub admin_token: String,
}

impl SecuredNode {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// As [`Self::start`], with a node that the test changes.
    pub async fn start_with(change: impl FnOnce(&mut NodeProcess)) -> Self {
        let builder = ClusterBuilder {
            regions: &["local"],
            nodes: &[ALL_ROLES],
            copies: 1,
            is_secure: true,
            settings: "feast.project = 'shop'",
            ..Default::default()
        };
        let mut cluster = builder.build().unwrap();
        change(&mut cluster[0]);
        cluster.start().unwrap();
        let mut node = cluster.into_nodes().remove(0);
        node.wait_until_ready(DEADLINE).unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc_address())).unwrap();
        let token_file = node.data_dir.join("secrets/first-admin-token");
        let secured_node = Self {
            channel: endpoint.connect().await.unwrap(),
            admin_token: std::fs::read_to_string(token_file).unwrap().trim().to_owned(),
            node,
        };
        secured_node.apply_definitions().await;
        secured_node
    }

    /// Returns the certificate of the cluster's authority.
    pub fn read_authority_certificate(&self) -> String {
        let file = self.node.data_dir.join("secrets/authority.pem");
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
