//! Secured nodes that run as separate processes: their settings, commands against them, and TLS
//! connections to them.

use net::tls::client_config;
use rustls::{
    ClientConfig, ClientConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use std::{
    fs,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use test_harness::{
    cluster::{ALL_ROLES, ClusterBuilder, TestCluster},
    node::{NodeProcess, check_in_sync_replicas},
    process::{CommandOutput, DEADLINE, wait_for, wait_until},
};

/// The settings that differ between nodes.
#[derive(Default)]
pub struct SecuredNodeOptions<'a> {
    pub seeds: &'a [String],
    /// The join token, which is written to the node's token file.
    pub token: Option<&'a str>,
    /// Additional lines of the section `[tls]`.
    pub tls: &'a str,
    /// The host name that the node advertises to HTTP clients.
    pub http_host: Option<&'a str>,
    /// Whether the node has the role `voter`.
    pub is_voter: bool,
}

/// The nodes of one or more secure clusters, which it dereferences to.
pub struct SecuredTestNodes(TestCluster);

impl Deref for SecuredTestNodes {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.0
    }
}

impl DerefMut for SecuredTestNodes {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.0
    }
}

impl SecuredTestNodes {
    pub fn new() -> Self {
        Self::with_program(None)
    }

    /// As [`Self::new`], for nodes that start with another `atoll` binary.
    pub fn with_program(program: Option<&Path>) -> Self {
        let builder = ClusterBuilder {
            nodes: &[],
            shards: 8,
            is_secure: true,
            program,
            ..Default::default()
        };
        Self(builder.build().unwrap())
    }

    /// Starts a new node and returns its index.
    pub fn add_node(&mut self, name: &str, options: &SecuredNodeOptions<'_>) -> usize {
        self.add_node_with(name, options, |_| {})
    }

    /// As [`Self::add_node`], with a node that the test changes.
    pub fn add_node_with(
        &mut self,
        name: &str,
        options: &SecuredNodeOptions<'_>,
        change: impl FnOnce(&mut NodeProcess),
    ) -> usize {
        let node = self.0.add_node(name, "eu", ALL_ROLES).unwrap();
        self.set_options(node, options);
        change(&mut self[node]);
        self[node].start().unwrap();
        node
    }

    /// Replaces the settings of a node, from its next start on.
    pub fn set_options(&mut self, node: usize, options: &SecuredNodeOptions<'_>) {
        let node = &mut self[node];
        let roles = if options.is_voter { ALL_ROLES } else { &["node", "gateway"] };
        node.settings.clear();
        node.configure(&format!("node.roles = {roles:?}\nstore.segment_bytes = '8MiB'"));
        node.configure(&format!("[tls]\n{}", options.tls));
        node.set_seeds(options.seeds);
        if let Some(token) = options.token {
            let file = node.write_file("join", token);
            node.configure(&format!("cluster.join_token_file = {file:?}"));
        }
        if let Some(host) = options.http_host {
            node.configure(&format!("advertise.http = '{host}:{}'", node.http_port()));
        }
    }

    /// Waits until a node's process ends on its own, and returns its exit code and its log.
    pub fn wait_for_exit(&mut self, node: usize) -> (Option<i32>, String) {
        (self[node].wait_for_exit(DEADLINE).unwrap().code(), self[node].read_log())
    }

    /// Returns the path of a file in a node's `secrets` folder.
    pub fn secret_path(&self, node: usize, name: &str) -> PathBuf {
        self[node].data_dir.join("secrets").join(name)
    }

    /// Returns the text of a file in a node's `secrets` folder.
    pub fn read_secret(&self, node: usize, name: &str) -> String {
        fs::read_to_string(self.secret_path(node, name)).unwrap()
    }

    /// Runs `atoll init` against a node.
    pub fn init(&self, node: usize) -> CommandOutput {
        self[node].init(&self.config).unwrap()
    }

    /// Creates a cluster at a node and returns the cluster's first token.
    pub fn init_cluster(&self, node: usize) -> String {
        self[node].create_cluster(&self.config).unwrap();
        self.read_secret(node, "first-admin-token").trim().to_owned()
    }

    /// Runs a command against a node over TLS. The command trusts the authority certificate that
    /// the node `authority_node` stores.
    pub fn atoll(
        &self,
        node: usize,
        authority_node: usize,
        token: &str,
        arguments: &[&str],
    ) -> CommandOutput {
        let mut command = self[node].command(&["--token", token]);
        command
            .args(arguments)
            .args(["--gateway", &format!("https://127.0.0.1:{}", self[node].port)])
            .arg("--ca-file")
            .arg(self.secret_path(authority_node, "authority.pem"));
        command.output().unwrap().into()
    }

    /// Sends a `GET` with a token to a node. Returns the body, or `None` if the node is not ready.
    pub fn get(&self, node: usize, path: &str, token: &str) -> Option<String> {
        let authority = self.read_secret(node, "authority.pem");
        let request = format!("GET {path} HTTP/1.1\r\nauthorization: Bearer {token}");
        let (status, body) = exchange_over_tls(self[node].http_port(), &authority, &request, "")?;
        (status == 200).then_some(body)
    }

    /// Sends a `POST` with a token to a node, and returns the body of the response.
    pub fn post(&self, node: usize, path: &str, token: &str, body: &str) -> String {
        let authority = self.read_secret(node, "authority.pem");
        let request = format!("POST {path} HTTP/1.1\r\nauthorization: Bearer {token}");
        let response = exchange_over_tls(self[node].http_port(), &authority, &request, body);
        response.expect("the node responds").1
    }

    /// Creates a join token through a node.
    pub fn create_join_token(&self, node: usize, token: &str) -> String {
        let token_line = wait_for("a join token to be created", || {
            let arguments = ["token", "create", "--role", "join", "-q"];
            let output = self.atoll(node, node, token, &arguments);
            (output.status == Some(0)).then_some(output.stdout)
        });
        token_line.trim().to_owned()
    }

    /// Waits until a node reports two in-sync replicas of each shard.
    pub fn wait_until_fully_replicated(&self, node: usize, token: &str) {
        let check = || {
            let output = self.atoll(node, node, token, &["shards", "--output", "json"]);
            check_in_sync_replicas(&output.parse_json_lines()?, 2)
        };
        wait_until("full replication", DEADLINE, check).unwrap();
    }
}

/// Sends a `GET` without TLS and returns the status and body, or `None` if there is no valid
/// response.
pub fn get_without_tls(port: u16, path: &str) -> Option<(u16, String)> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    exchange(stream, &format!("GET {path} HTTP/1.1"), "")
}

/// Sends a `GET` over TLS, trusting `authority`.
pub fn get_over_tls(port: u16, path: &str, authority: &str) -> Option<(u16, String)> {
    exchange_over_tls(port, authority, &format!("GET {path} HTTP/1.1"), "")
}

/// Sends a request over TLS, trusting `authority`.
pub fn exchange_over_tls(
    port: u16,
    authority: &str,
    request: &str,
    body: &str,
) -> Option<(u16, String)> {
    let mut config = client_config(authority, None).unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    exchange(connect_tls(config, "localhost", port)?, request, body)
}

type Tls = StreamOwned<ClientConnection, TcpStream>;

fn connect_tls(config: ClientConfig, name: &str, port: u16) -> Option<Tls> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    Some(StreamOwned::new(connection, stream))
}

/// Sends a request, given as its first line and possibly more headers, and reads the response.
fn exchange(mut stream: impl Read + Write, request: &str, body: &str) -> Option<(u16, String)> {
    let length = body.len();
    let request = format!(
        "{request}\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = Vec::new();
    // A server may close the connection without a TLS close message; the response is still valid.
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8(response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// Whether a gateway presents a certificate that is valid for `host`.
pub fn has_certificate_for(port: u16, host: &str, authority: &str) -> bool {
    let mut config = client_config(authority, None).unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    connect_tls(config, host, port)
        .is_some_and(|stream| exchange(stream, "GET /healthz HTTP/1.1", "").is_some())
}

/// Returns the certificate that a gateway presents to a client that trusts `authority`.
pub fn read_gateway_certificate(port: u16, authority: &str) -> Option<CertificateDer<'static>> {
    let mut stream = connect_tls(client_config(authority, None).unwrap(), "localhost", port)?;
    stream.flush().ok()?;
    let certificates = stream.conn.peer_certificates()?;
    Some(certificates.first()?.clone().into_owned())
}

/// Connects to a node's peer address with the given certificate and key (PEM), and returns the
/// error that ends the connection. The node must present a certificate for `name`. If it accepts
/// the client's certificate, it waits for a request and closes the connection after a timeout.
pub fn connect_as_peer(
    port: u16,
    name: &str,
    authority: &str,
    certificate: &str,
    key: &str,
) -> io::Error {
    let mut roots = rustls::RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(authority.as_bytes()) {
        roots.add(authority.unwrap()).unwrap();
    }
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let provider = net::tls::provider();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    let mut stream = connect_tls(config, name, port + 2).unwrap();
    let mut byte = [0];
    match stream.read_exact(&mut byte) {
        Ok(()) => panic!("the node sent data before it received a request"),
        Err(error) => error,
    }
}

/// Whether only the file's owner has access to it.
pub fn is_private(file: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    fs::metadata(file).unwrap().permissions().mode() & 0o077 == 0
}
