//! Starts a real object store for a test: versitygw or SeaweedFS for S3, or Azurite for Azure Blob
//! Storage. `deploy/dev/object-store.sh` installs them.

use crate::{
    http,
    ports::find_free_ports,
    process::{ChildProcess, wait_for},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use jiff::Timestamp;
use ring::hmac;
use std::{
    fs::{self, File},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use tempfile::TempDir;

/// The bucket or container that exists when the server starts.
const BUCKET: &str = "atoll-tests";
/// SeaweedFS has four services with two ports each.
const PORT_COUNT: u16 = 8;
const ACCOUNT: &str = "tester";
const SECRET: &str = "a-secret-of-a-test";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectStoreKind {
    S3,
    /// S3 over TLS, with the certificate of an authority that only the test knows.
    S3OverTls,
    /// S3, from a server that does not keep objects as files.
    SeaweedFs,
    Azure,
}

/// A running server. Dropping it stops the server and deletes its data.
pub struct ObjectStoreServer {
    process: ChildProcess,
    kind: ObjectStoreKind,
    folder: TempDir,
    port: u16,
}

fn script() -> Command {
    let file = "../../deploy/dev/object-store.sh";
    Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(file))
}

impl ObjectStoreKind {
    /// The name in arguments of the script.
    const fn name(self) -> &'static str {
        match self {
            Self::S3 | Self::S3OverTls => "s3",
            Self::SeaweedFs => "seaweedfs",
            Self::Azure => "azure",
        }
    }

    /// Whether the script has installed the server. If not, the test is skipped.
    fn is_installed(self) -> bool {
        let name = self.name();
        let path = script().args(["path", name]).output().unwrap();
        let is_installed = Path::new(String::from_utf8(path.stdout).unwrap().trim()).exists();
        if !is_installed {
            let reason = format!(
                "no object store is installed: run deploy/dev/object-store.sh install {name}"
            );
            crate::skip(&reason);
        }
        is_installed
    }

    /// Starts a server, and waits until it listens.
    fn spawn(self, folder: &Path, port: u16) -> ChildProcess {
        let log = File::create(folder.join("log")).unwrap();
        let mut command = script();
        command
            .args(["start", self.name(), &port.to_string()])
            .arg(folder.join("objects"))
            .envs(credentials())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        if self == Self::S3OverTls {
            command.env("VGW_CERT", folder.join("certificate.pem"));
            command.env("VGW_KEY", folder.join("key.pem"));
        }
        let mut process = ChildProcess::spawn(&mut command);
        wait_for("the object store to listen", || {
            assert!(process.exit_status().is_none(), "the object store ended");
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()
        });
        process
    }
}

impl ObjectStoreServer {
    /// Starts a server, or returns `None` if it is not installed.
    pub fn start(kind: ObjectStoreKind) -> Option<Self> {
        if !kind.is_installed() {
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name);
        fs::create_dir_all(file("objects").join(BUCKET)).unwrap();
        if kind == ObjectStoreKind::S3OverTls {
            let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
            fs::write(file("certificate.pem"), server.cert.pem()).unwrap();
            fs::write(file("key.pem"), server.signing_key.serialize_pem()).unwrap();
        }
        let port = find_free_ports(PORT_COUNT).unwrap();
        let process = kind.spawn(folder.path(), port);
        if kind == ObjectStoreKind::Azure {
            create_container(port);
        }
        Some(Self { process, kind, folder, port })
    }

    /// Writes an object with `curl`. SeaweedFS has no bucket before that.
    pub fn write_first_object(&self) {
        let url = format!("{}/{BUCKET}/first", self.endpoint());
        wait_for("the object store to accept an object", || {
            let mut curl = Command::new("curl");
            curl.args([
                "--silent",
                "--fail",
                "--noproxy",
                "*",
                "--request",
                "PUT",
                "--data",
                "1",
                &url,
            ]);
            curl.args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "--user",
                &format!("{ACCOUNT}:{SECRET}"),
            ]);
            curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
            curl.status().unwrap().success().then_some(())
        });
    }

    pub const fn port(&self) -> u16 {
        self.port
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Starts a killed server again, with its objects and its port.
    pub fn restart(&mut self) {
        self.process = self.kind.spawn(self.folder.path(), self.port);
    }

    /// Returns the section of the cluster's settings that gives the last region a folder in the bucket.
    pub fn region_settings(&self, path: &str) -> String {
        let url = self.url(path);
        let endpoint = self.endpoint();
        format!("[region.object_store]\nurl = {url:?}\nendpoint = {endpoint:?}\n")
    }

    /// Returns the URL of a folder or an object in the bucket.
    pub fn url(&self, path: &str) -> String {
        let scheme = match self.kind {
            ObjectStoreKind::S3 | ObjectStoreKind::S3OverTls | ObjectStoreKind::SeaweedFs => "s3",
            ObjectStoreKind::Azure => "az",
        };
        format!("{scheme}://{BUCKET}/{path}")
    }

    /// Returns the server's own URL, as in the settings of a region.
    pub fn endpoint(&self) -> String {
        let port = self.port;
        match self.kind {
            ObjectStoreKind::S3 | ObjectStoreKind::SeaweedFs => format!("http://127.0.0.1:{port}"),
            ObjectStoreKind::S3OverTls => format!("https://127.0.0.1:{port}"),
            ObjectStoreKind::Azure => format!("http://127.0.0.1:{port}/{ACCOUNT}"),
        }
    }

    /// Returns the environment variables that a process needs besides the endpoint.
    pub fn environment(&self) -> Vec<(String, String)> {
        let mut variables = credentials();
        if self.kind == ObjectStoreKind::S3OverTls {
            let file = self.folder.path().join("certificate.pem");
            variables.push(("SSL_CERT_FILE".to_owned(), file.display().to_string()));
        }
        variables
    }

    /// Returns the environment variables that a command needs to use the server.
    pub fn environment_with_endpoint(&self) -> Vec<(String, String)> {
        let name = match self.kind {
            ObjectStoreKind::S3 | ObjectStoreKind::S3OverTls | ObjectStoreKind::SeaweedFs => {
                "AWS_ENDPOINT_URL"
            }
            ObjectStoreKind::Azure => "AZURE_STORAGE_ENDPOINT",
        };
        let mut variables = self.environment();
        variables.push((name.to_owned(), self.endpoint()));
        variables
    }

    /// Returns the folder that contains the objects of an S3 bucket as files.
    pub fn files(&self) -> PathBuf {
        self.folder.path().join("objects").join(BUCKET)
    }
}

/// Returns the credentials for servers of each kind.
fn credentials() -> Vec<(String, String)> {
    [
        ("AWS_ACCESS_KEY_ID", ACCOUNT.to_owned()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AZURE_STORAGE_ACCOUNT_NAME", ACCOUNT.to_owned()),
        ("AZURE_STORAGE_ACCOUNT_KEY", BASE64.encode(SECRET)),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .to_vec()
}

/// Creates the container in Azurite, with a request that is signed as Azure requires it.
fn create_container(port: u16) {
    let date = Timestamp::now().strftime("%a, %d %b %Y %H:%M:%S GMT");
    let headers = format!("x-ms-date:{date}\nx-ms-version:2023-11-03\n");
    // The empty lines are the values of twelve optional headers.
    let signed_text =
        format!("PUT{}{headers}/{ACCOUNT}/{ACCOUNT}/{BUCKET}\nrestype:container", "\n".repeat(12));
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    let signature = BASE64.encode(hmac::sign(&key, signed_text.as_bytes()));
    let request = format!(
        "PUT /{ACCOUNT}/{BUCKET}?restype=container HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-length: 0\r\nauthorization: SharedKey {ACCOUNT}:{signature}\r\n{}\r\n",
        headers.replace('\n', "\r\n")
    );
    let (status, text) = http::send_request(port, &request).expect("Azurite responds");
    assert_eq!(status, 201, "{text}");
}
