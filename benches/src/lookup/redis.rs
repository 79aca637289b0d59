//! The same feed lookup in Redis or Valkey: with one packed value for each row, and in the layout of
//! Feast, which has one hash for each row and one field for each feature.

use super::{
    client::{CONNECTIONS, IN_FLIGHT},
    dataset::{ARTICLE_FEATURE_COUNT, Dataset},
};
use crate::results::Latencies;
use anyhow::{Context as _, bail, ensure};
use cli::demo::lookups::CANDIDATES;
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use test_harness::ports::find_free_ports;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    task::JoinSet,
};

const CUSTOMER_FEATURE_COUNT: usize = 15;
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How rows are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisLayout {
    /// Eight bytes for each feature and for the event time, in one value.
    PackedRows,
    /// A hash whose fields have names of four bytes and protobuf values, and the event time.
    Feast,
}

/// A server that stores nothing on disk.
pub struct RedisServer {
    child: Child,
    address: SocketAddr,
    pub version: String,
}

/// Encoded lookups, and where to send them.
#[derive(Clone)]
pub struct RedisLoad {
    address: SocketAddr,
    lookups: Arc<[Vec<u8>]>,
    replies_per_lookup: usize,
}

struct RedisConnection {
    stream: BufReader<TcpStream>,
    line: String,
    value: Vec<u8>,
}

impl RedisServer {
    pub fn start() -> anyhow::Result<Self> {
        let find_version =
            |program| Some((program, Command::new(program).arg("--version").output().ok()?));
        let (program, version) =
            ["valkey-server", "redis-server"].into_iter().find_map(find_version).context(
                "neither valkey-server nor redis-server is on the PATH; install one of them",
            )?;
        let version = String::from_utf8_lossy(&version.stdout);
        let version = version.split(" sha=").next().unwrap_or_default().to_owned();
        Self::spawn(program, &["--save", ""], version)
    }

    /// Kvrocks speaks the same protocol, and stores its keys in RocksDB. Its block cache is as large as the largest
    /// default of Atoll's row cache.
    pub fn start_kvrocks(folder: &Path) -> anyhow::Result<Self> {
        let folder = folder.display().to_string();
        let options = ["--dir", &folder, "--workers", "2", "--rocksdb.block_cache_size", "1024"];
        Self::spawn("kvrocks", &options, "Kvrocks".into())
    }

    fn spawn(program: &str, options: &[&str], version: String) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, find_free_ports(1)?));
        let child = Command::new(program)
            .args(options)
            .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("start {program}; deploy/dev/peers.sh installs it"))?;
        let server = Self { child, address, version };
        let started = Instant::now();
        while std::net::TcpStream::connect(address).is_err() {
            ensure!(started.elapsed() < START_TIMEOUT, "{program} did not start");
            thread::sleep(Duration::from_millis(20));
        }
        Ok(server)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Stores keys with their values.
    pub async fn set_all(
        &self,
        pairs: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        let mut connection = RedisConnection::open(self.address).await?;
        let mut words = pairs.flat_map(<[_; 2]>::from).peekable();
        while words.peek().is_some() {
            connection.send(&encode_command("MSET", words.by_ref().take(8_000))).await?;
            connection.skip_replies(1).await?;
        }
        Ok(())
    }

    /// Stores a row for each key of `data`, and returns lookups with the keys of Atoll's requests.
    pub(super) async fn fill(
        &self,
        layout: RedisLayout,
        data: &Dataset,
    ) -> anyhow::Result<RedisLoad> {
        let mut connection = RedisConnection::open(self.address).await?;
        for (key, feature_count) in list_rows(layout, &data.customer_ids, &data.urls) {
            connection.send(&layout.encode_write(key, feature_count)).await?;
            connection.skip_replies(1).await?;
        }
        let lookups = data
            .choose_keys(CANDIDATES)
            .into_iter()
            .map(|(customer, urls)| layout.encode_lookup(list_rows(layout, &[customer], &urls)));
        Ok(RedisLoad {
            address: self.address,
            lookups: lookups.collect(),
            replies_per_lookup: match layout {
                RedisLayout::PackedRows => 1,
                RedisLayout::Feast => 1 + CANDIDATES,
            },
        })
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // It is no error if the server has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the key and the number of features of each row.
fn list_rows(
    layout: RedisLayout,
    customers: &[i64],
    urls: &[impl AsRef<str>],
) -> Vec<(Vec<u8>, usize)> {
    let prefix = layout as u8;
    let customers = customers.iter().map(|id| (format!("{prefix}{id}"), CUSTOMER_FEATURE_COUNT));
    let urls = urls.iter().map(|url| (format!("{prefix}{}", url.as_ref()), ARTICLE_FEATURE_COUNT));
    customers.chain(urls).map(|(key, count)| (key.into_bytes(), count)).collect()
}

impl RedisLayout {
    fn encode_write(self, key: Vec<u8>, feature_count: usize) -> Vec<u8> {
        match self {
            Self::PackedRows => encode_command("SET", [key, vec![7; 8 * (feature_count + 1)]]),
            Self::Feast => {
                let fields = list_fields(feature_count).flat_map(|field| [field, vec![7; 9]]);
                encode_command("HSET", std::iter::once(key).chain(fields))
            }
        }
    }

    fn encode_lookup(self, rows: Vec<(Vec<u8>, usize)>) -> Vec<u8> {
        let rows = rows.into_iter();
        match self {
            Self::PackedRows => encode_command("MGET", rows.map(|(key, _)| key)),
            Self::Feast => rows
                .flat_map(|(key, count)| {
                    encode_command("HMGET", std::iter::once(key).chain(list_fields(count)))
                })
                .collect(),
        }
    }
}

/// The names of the fields of a hash. The last one is the event time.
fn list_fields(feature_count: usize) -> impl Iterator<Item = Vec<u8>> {
    (0..=feature_count).map(|feature| format!("f{feature:03}").into_bytes())
}

fn encode_command(name: &str, arguments: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let words: Vec<Vec<u8>> = std::iter::once(name.into()).chain(arguments).collect();
    let mut command = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        command.extend(format!("${}\r\n", word.len()).into_bytes());
        command.extend(word);
        command.extend(b"\r\n");
    }
    command
}

impl RedisLoad {
    /// One `MGET` for each list of keys.
    pub fn of_keys(
        server: &RedisServer,
        calls: impl Iterator<Item = impl Iterator<Item = Vec<u8>>>,
    ) -> Self {
        let lookups = calls.map(|keys| encode_command("MGET", keys)).collect();
        Self { address: server.address, lookups, replies_per_lookup: 1 }
    }

    /// Sends lookups with one in flight, until either limit is reached.
    pub async fn run_one_by_one(
        &self,
        max_count: usize,
        window: Duration,
    ) -> anyhow::Result<Latencies> {
        let mut connection = RedisConnection::open(self.address).await?;
        let began = Instant::now();
        let mut latencies = Latencies::default();
        for lookup in
            self.lookups.iter().cycle().take(max_count).take_while(|_| began.elapsed() < window)
        {
            let started = Instant::now();
            connection.send(lookup).await?;
            connection.skip_replies(self.replies_per_lookup).await?;
            latencies.record(started.elapsed());
        }
        Ok(latencies)
    }

    /// Sends lookups with the connections and the concurrency of the gRPC client. Returns their
    /// number.
    pub async fn run(&self, window: Duration) -> anyhow::Result<u64> {
        let end = Instant::now() + window;
        let connections = (0..CONNECTIONS).map(|number| self.clone().run_connection(number, end));
        let counts = connections.collect::<JoinSet<_>>().join_all().await;
        counts.into_iter().sum()
    }

    async fn run_connection(self, number: usize, end: Instant) -> anyhow::Result<u64> {
        let mut connection = RedisConnection::open(self.address).await?;
        let first = number * self.lookups.len() / CONNECTIONS;
        let mut lookups = self.lookups.iter().cycle().skip(first);
        let mut sent = 0;
        let mut answered = 0;
        while Instant::now() < end || answered < sent {
            while Instant::now() < end && sent - answered < IN_FLIGHT as u64 {
                connection.send(lookups.next().context("no lookups")?).await?;
                sent += 1;
            }
            if answered < sent {
                connection.skip_replies(self.replies_per_lookup).await?;
                answered += 1;
            }
        }
        Ok(answered)
    }
}

impl RedisConnection {
    async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::with_capacity(128 << 10, stream),
            line: String::new(),
            value: Vec::new(),
        })
    }

    async fn send(&mut self, commands: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(commands).await?)
    }

    /// Reads replies. Fails on an error and on a missing value, which would make the server look fast.
    async fn skip_replies(&mut self, mut count: usize) -> anyhow::Result<()> {
        while count > 0 {
            count -= 1;
            self.line.clear();
            self.stream.read_line(&mut self.line).await?;
            match self.line.trim_end().split_at_checked(1) {
                Some(("+" | ":", _)) => {}
                Some(("*", length)) => count += length.parse::<usize>()?,
                Some(("$", length)) if length != "-1" => {
                    self.value.resize(length.parse::<usize>()? + 2, 0);
                    self.stream.read_exact(&mut self.value).await?;
                }
                _ => bail!("the server answered {:?}", self.line),
            }
        }
        Ok(())
    }
}
