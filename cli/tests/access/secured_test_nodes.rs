//! Secured nodes that run as separate processes: their settings, commands against them, and TLS
//! connections to them.

use net::tls::client_config;
use rustls::{
    ClientConfig, ClientConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use serde_json::Value as Json;
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use test_harness::{
    ports::free_ports,
    process::{ChildProcess, CommandOutput, atoll, wait_for},
};

pub const CLUSTER: &str = r#"
[cluster]
name = "lab"
shards = 8
secure = true
[[region]]
name = "eu"
copies = 2
min_in_sync = 1
"#;

/// A node's process, its folder and its lowest port.
struct SecuredTestNode {
    // The first field is dropped first, so the process ends before its folder is deleted.
    process: Option<ChildProcess>,
    name: String,
    port: u16,
    dir: PathBuf,
}

/// The settings that differ between nodes.
#[derive(Default)]
pub struct SecuredNodeOptions<'a> {
    /// The lowest ports of the nodes that the node contacts to join.
    pub seeds: &'a [u16],
    /// The join token, which is written to the node's token file.
    pub token: Option<&'a str>,
    /// Additional lines of the section `[tls]`.
    pub tls: &'a str,
    /// The host name that the node advertises to HTTP clients.
    pub http_host: Option<&'a str>,
    /// Whether the node has the role `voter`.
    pub is_voter: bool,
}

/// Test nodes of one or more clusters, in a temporary folder.
pub struct SecuredTestNodes {
    nodes: Vec<SecuredTestNode>,
    dir: TempDir,
}

impl SecuredTestNodes {
    pub fn new() -> Self {
        Self { nodes: Vec::new(), dir: tempfile::tempdir().unwrap() }
    }

    /// Writes a file into the test's folder.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        fs::write(&file, text).unwrap();
        file
    }

    /// Writes the settings of a new node, starts it and returns its index.
    pub fn add_node(&mut self, name: &str, options: &SecuredNodeOptions<'_>) -> usize {
        let dir = self.dir.path().join(name);
        fs::create_dir_all(&dir).unwrap();
        self.nodes.push(SecuredTestNode {
            process: None,
            name: name.into(),
            port: free_ports(),
            dir,
        });
        let node = self.nodes.len() - 1;
        self.write_settings(node, options);
        self.start_process(node);
        node
    }

    /// Writes a node's settings file.
    pub fn write_settings(&self, node: usize, options: &SecuredNodeOptions<'_>) {
        let SecuredTestNode { name, port, dir, .. } = &self.nodes[node];
        let seeds: Vec<String> = options.seeds.iter().map(|seed| address(seed + 2)).collect();
        let listen = ["grpc", "http", "peer", "link", "gossip"];
        let listen: Vec<String> = listen
            .iter()
            .zip(*port..)
            .map(|(listener, port)| format!("{listener} = {}", address(port)))
            .collect();
        let token = options.token.map_or_else(String::new, |token| {
            let file = dir.join("join");
            fs::write(&file, token).unwrap();
            format!("join_token_file = {file:?}\n")
        });
        let advertise = options.http_host.map_or_else(String::new, |host| {
            format!("[advertise]\nhttp = \"{host}:{}\"\n", port + 1)
        });
        let voter = if options.is_voter { ", \"voter\"" } else { "" };
        let text = format!(
            "[cluster]\nseeds = [{}]\n{token}[node]\nname = \"{name}\"\nregion = \"eu\"\nzone = \"{name}\"\n\
             roles = [\"node\", \"gateway\"{voter}]\ndata_dir = {:?}\n[store]\nsegment_bytes = \"8MiB\"\n\
             {advertise}[tls]\n{}\n[listen]\n{}\n",
            seeds.join(", "),
            dir.join("data"),
            options.tls,
            listen.join("\n"),
        );
        fs::write(dir.join("node.toml"), text).unwrap();
    }

    /// Starts a node's process.
    pub fn start_process(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let mut command = atoll();
        command
            .args(["serve", "--config"])
            .arg(node.dir.join("node.toml"))
            .stdout(Stdio::null())
            .stderr(File::create(node.dir.join("log")).unwrap());
        node.process = Some(ChildProcess::spawn(&mut command));
    }

    /// Kills a node's process.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].process = None;
    }

    /// Changes the ports of a node that is not running. Its settings must then be written again.
    pub fn change_ports(&mut self, node: usize) {
        self.nodes[node].port = free_ports();
    }

    /// Waits until a node's process ends on its own, and returns its log.
    pub fn wait_for_exit(&mut self, node: usize) -> String {
        let process = self.nodes[node].process.as_mut().unwrap();
        wait_for("the node to end", || process.exit_status());
        fs::read_to_string(self.nodes[node].dir.join("log")).unwrap()
    }

    /// The exit status of a node's process, if it has ended.
    pub fn exit_code(&mut self, node: usize) -> Option<i32> {
        self.nodes[node].process.as_mut()?.exit_status()?.code()
    }

    pub fn port(&self, node: usize) -> u16 {
        self.nodes[node].port
    }

    /// Returns the path of a file in a node's data directory.
    pub fn data_path(&self, node: usize, name: &str) -> PathBuf {
        self.nodes[node].dir.join("data").join(name)
    }

    /// Returns the path of a file in a node's `secrets` folder.
    pub fn secret_path(&self, node: usize, name: &str) -> PathBuf {
        self.data_path(node, "secrets").join(name)
    }

    /// Returns the text of a file in a node's `secrets` folder.
    pub fn read_secret(&self, node: usize, name: &str) -> String {
        fs::read_to_string(self.secret_path(node, name)).unwrap()
    }

    /// Runs `atoll init` against a node.
    pub fn init(&self, node: usize) -> CommandOutput {
        let cluster = self.write_file("cluster.toml", CLUSTER);
        let peer_address = format!("127.0.0.1:{}", self.port(node) + 2);
        let command =
            atoll().args(["init", "--at", &peer_address, "--config"]).arg(&cluster).output();
        command.unwrap().into()
    }

    /// Creates a cluster at a node and returns the cluster's first token.
    pub fn init_cluster(&self, node: usize) -> String {
        wait_for("the cluster to be created", || (self.init(node).status == Some(0)).then_some(()));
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
        let mut command = atoll();
        command
            .args(["--token", token])
            .args(arguments)
            .args(["--gateway", &format!("https://127.0.0.1:{}", self.port(node))])
            .arg("--ca-file")
            .arg(self.secret_path(authority_node, "authority.pem"));
        command.output().unwrap().into()
    }

    /// Sends a `GET` with a token to a node. Returns the body, or `None` if the node is not ready.
    pub fn get(&self, node: usize, path: &str, token: &str) -> Option<String> {
        let authority = self.read_secret(node, "authority.pem");
        let request = format!("GET {path} HTTP/1.1\r\nauthorization: Bearer {token}");
        let (status, body) = exchange_over_tls(self.port(node) + 1, &authority, &request, "")?;
        (status == 200).then_some(body)
    }

    /// Sends a `POST` with a token to a node, and returns the body of the response.
    pub fn post(&self, node: usize, path: &str, token: &str, body: &str) -> String {
        let authority = self.read_secret(node, "authority.pem");
        let request = format!("POST {path} HTTP/1.1\r\nauthorization: Bearer {token}");
        let response = exchange_over_tls(self.port(node) + 1, &authority, &request, body);
        response.expect("the node responds").1
    }

    /// Returns a node's log since its last start.
    pub fn read_log(&self, node: usize) -> String {
        fs::read_to_string(self.nodes[node].dir.join("log")).unwrap()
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
        wait_for("two in-sync replicas of each shard", || {
            let output = self.atoll(node, node, token, &["shards", "--output", "json"]);
            let is_fully_replicated = |line: &str| {
                let shard: Json = serde_json::from_str(line).unwrap();
                let mut replicas = shard["replicas"].as_array().unwrap().iter();
                let is_in_sync = |replica: &&Json| replica["in_sync"] == true;
                replicas.by_ref().filter(is_in_sync).count() == 2
            };
            let mut lines = output.stdout.lines().peekable();
            (lines.peek().is_some() && lines.all(is_fully_replicated)).then_some(())
        });
    }

    /// Waits until `/readyz` contains `expected`. The request is in plain text, because a node that
    /// waits to join has no certificate.
    pub fn wait_for_not_ready_reason(&self, node: usize, expected: &str) -> String {
        wait_for(expected, || {
            let (_, body) = get_without_tls(self.port(node) + 1, "/readyz")?;
            body.contains(expected).then_some(body)
        })
    }
}

fn address(port: u16) -> String {
    format!("\"127.0.0.1:{port}\"")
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
fn exchange_over_tls(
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
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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
