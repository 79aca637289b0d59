//! Changes whose response is lost on its way to the client: the command repeats the request at the
//! next gateway, and the change is made once.

use super::secured_node::{DEFINITIONS, SecuredNode};
use serde_json::Value as Json;
use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    thread,
};
use test_harness::process::{CommandOutput, atoll};

/// The type of the HTTP/2 frame that begins a response.
const HEADERS_FRAME: u8 = 1;

/// Forwards connections to a gateway. It closes a connection instead of forwarding the response
/// that a test chose.
struct LossyProxy {
    address: SocketAddr,
    /// The number of responses to forward before the lost one. Negative: none is lost any more.
    responses_before_loss: Arc<AtomicI64>,
}

impl LossyProxy {
    fn start(gateway: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let responses_before_loss = Arc::new(AtomicI64::new(-1));
        let counter = Arc::clone(&responses_before_loss);
        thread::spawn(move || {
            for client in listener.incoming() {
                let client = client.unwrap();
                let gateway = TcpStream::connect(gateway).unwrap();
                let mut requests = client.try_clone().unwrap();
                let mut sink = gateway.try_clone().unwrap();
                thread::spawn(move || {
                    let _ = io::copy(&mut requests, &mut sink);
                    let _ = sink.shutdown(Shutdown::Both);
                });
                let counter = Arc::clone(&counter);
                thread::spawn(move || {
                    // An error means that one side has closed the connection.
                    let _ = forward_responses(&gateway, &client, &counter);
                    let _ = client.shutdown(Shutdown::Both);
                });
            }
        });
        Self { address, responses_before_loss }
    }
}

/// Forwards HTTP/2 frames until the connection ends, or until the response to lose begins.
fn forward_responses(
    mut gateway: &TcpStream,
    mut client: &TcpStream,
    responses_before_loss: &AtomicI64,
) -> io::Result<()> {
    let mut last_stream = 0;
    loop {
        let mut head = [0; 9];
        gateway.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        // A second frame of this type in a stream contains the trailers.
        if head[3] == HEADERS_FRAME && stream > last_stream {
            last_stream = stream;
            if responses_before_loss.fetch_sub(1, Ordering::SeqCst) == 0 {
                return Ok(());
            }
        }
        client.write_all(&head)?;
        io::copy(&mut gateway.take(length.into()), &mut client)?;
    }
}

/// Runs commands of an administrator through the proxy.
struct AdminCommands {
    proxy: LossyProxy,
    /// The gateway that the client tries second.
    second_gateway: SocketAddr,
    token: String,
}

impl AdminCommands {
    /// Runs a command and loses the response that follows `responses` others; none if that is
    /// negative.
    fn run_with_loss_after(&self, responses: i64, arguments: &[&str]) -> CommandOutput {
        let counter = &self.proxy.responses_before_loss;
        counter.store(responses, Ordering::SeqCst);
        let gateways = format!("{},{}", self.proxy.address, self.second_gateway);
        let output = atoll()
            .args(arguments)
            .args(["--output", "json", "--gateway", &gateways])
            .args(["--token", &self.token])
            .output();
        assert!(counter.load(Ordering::SeqCst) < 0, "no response was lost");
        output.unwrap().into()
    }

    /// Runs a command without a loss, and parses each line of its output.
    fn list(&self, arguments: &[&str]) -> Vec<Json> {
        let text = self.run_with_loss_after(-1, arguments).expect_success();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn read_newest_change(&self) -> Json {
        self.list(&["registry", "history", "--limit", "1"]).remove(0)
    }

    /// Loses the response of each command, and checks the command's result and that its change was
    /// made once.
    fn check_changes(&self, definitions: &str) {
        let created = self
            .run_with_loss_after(
                0,
                &["token", "create", "--role=admin", "--project=shop", "--name=ci"],
            )
            .expect_success();
        let created: Json = serde_json::from_str(&created).unwrap();
        let tokens = || {
            let mut tokens = self.list(&["token", "list"]);
            tokens.retain(|token| token["name"] == "ci");
            tokens
        };
        assert_eq!(tokens().len(), 1);
        let id = created["id"].as_str().unwrap();
        assert_eq!(tokens()[0]["id"], id);
        let with_new_token = Self {
            proxy: LossyProxy::start(self.second_gateway),
            second_gateway: self.second_gateway,
            token: created["token"].as_str().unwrap().to_owned(),
        };
        assert_eq!(with_new_token.list(&["token", "list"])[0]["id"], id);

        // The first response is the plan.
        let first_revision = self.read_newest_revision_of_definitions();
        let applied =
            self.run_with_loss_after(1, &["apply", "--yes", definitions]).expect_success();
        let applied: Json = serde_json::from_str(&applied).unwrap();
        assert_eq!(applied["changes"][0]["object"], "view state@1");
        let newest_change = self.read_newest_change();
        assert_eq!(newest_change["revision"], applied["revision"]);

        let rolled_back = self
            .run_with_loss_after(1, &["registry", "rollback", &first_revision, "--yes"])
            .expect_success();
        let rolled_back: Json = serde_json::from_str(&rolled_back).unwrap();
        let newest_change = self.read_newest_change();
        assert_eq!(newest_change["revision"], rolled_back["revision"]);

        self.run_with_loss_after(0, &["token", "revoke", id]).expect_success();
        assert!(tokens().is_empty());
    }

    fn read_newest_revision_of_definitions(&self) -> String {
        let objects = self.list(&["registry", "list", "--project", "shop"]);
        objects
            .iter()
            .map(|object| object["changed_revision"].as_u64().unwrap())
            .max()
            .unwrap()
            .to_string()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn change_is_made_once_if_its_response_is_lost() {
    let node = SecuredNode::start().await;
    let gateway = node.node.grpc_address();
    let token = node.admin_token.clone();
    let check = tokio::task::spawn_blocking(move || {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("shop.yaml");
        let changed = DEFINITIONS.replace("name: state,", "name: state, owner: growth,");
        std::fs::write(&file, changed).unwrap();
        for is_same_gateway in [false, true] {
            let proxy = LossyProxy::start(gateway);
            let commands = AdminCommands {
                second_gateway: if is_same_gateway { proxy.address } else { gateway },
                proxy,
                token: token.clone(),
            };
            commands.check_changes(file.to_str().unwrap());
        }
    });
    check.await.unwrap();
}
