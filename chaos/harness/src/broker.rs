//! A real Kafka broker, which `deploy/dev/kafka.sh` starts.

use crate::ports::find_free_ports;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, Producer as _},
};
use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
    time::Duration,
};
use tempfile::TempDir;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/dev/kafka.sh");
const POLL: Duration = Duration::from_millis(20);

/// The transport that carries rows between regions, as a command line names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TransportArgument {
    /// QUIC connections between the nodes
    Direct,
    /// A Kafka broker in each region
    Kafka,
}

impl TransportArgument {
    /// The name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Kafka => "Kafka",
        }
    }
}

/// Where and how a broker runs.
#[derive(Debug, Clone, Default)]
pub struct BrokerOptions {
    /// The address to listen on, instead of loopback.
    pub address: Option<Ipv4Addr>,
    /// The file of the network namespace that has this address.
    pub namespace: Option<PathBuf>,
    /// The file with the broker's key and certificates, and the password of user `atoll`. `None` if
    /// clients connect without TLS and password.
    pub tls_and_password: Option<(PathBuf, &'static str)>,
    /// The port of a proxy that clients are sent to.
    pub proxy_port: Option<u16>,
}

/// A running broker. Dropping it stops the broker and deletes its data.
#[derive(Debug)]
pub struct KafkaBroker {
    region: String,
    options: BrokerOptions,
    folder: TempDir,
    port: u16,
}

/// Whether Kafka is installed.
pub fn is_kafka_installed() -> Result<bool> {
    let output = Command::new(SCRIPT).arg("path").output();
    let output = output.with_context(|| format!("start {SCRIPT}"))?;
    Ok(Path::new(String::from_utf8(output.stdout)?.trim()).exists())
}

impl KafkaBroker {
    /// Starts the broker of a region for a test. If Kafka is not installed, prints a message and
    /// returns `None`, or fails with `CI=true`.
    pub fn start(region: &str) -> Option<Self> {
        Self::start_for_test(region, BrokerOptions::default())
    }

    /// Like [`Self::start`], for a broker that requires TLS and the password of user `atoll`.
    pub fn start_secured(region: &str, keys: PathBuf, password: &'static str) -> Option<Self> {
        let options =
            BrokerOptions { tls_and_password: Some((keys, password)), ..BrokerOptions::default() };
        Self::start_for_test(region, options)
    }

    /// Like [`Self::start`], for a broker that sends its clients to a proxy.
    pub fn start_behind_proxy(region: &str, port: u16) -> Option<Self> {
        let options = BrokerOptions { proxy_port: Some(port), ..BrokerOptions::default() };
        Self::start_for_test(region, options)
    }

    fn start_for_test(region: &str, options: BrokerOptions) -> Option<Self> {
        if !is_kafka_installed().unwrap() {
            let reason = "no Kafka is installed: run deploy/dev/kafka.sh install, which needs Java and Maven";
            crate::skip(reason);
            return None;
        }
        Some(Self::start_with(region, options).unwrap())
    }

    /// Starts the broker of a region.
    pub fn start_with(region: &str, options: BrokerOptions) -> Result<Self> {
        let broker = Self {
            region: region.to_owned(),
            folder: tempfile::tempdir()?,
            // The next ports are for its controller and for mutual TLS.
            port: find_free_ports(3)?,
            options,
        };
        broker.restart()?;
        Ok(broker)
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        let address = self.options.address.unwrap_or(Ipv4Addr::LOCALHOST);
        format!("{address}:{}", self.port)
    }

    /// The address at which a secured broker requires a client certificate instead of SASL.
    pub fn mutual_tls_address(&self) -> String {
        let address = self.options.address.unwrap_or(Ipv4Addr::LOCALHOST);
        format!("{address}:{}", self.port + 2)
    }

    /// The id of the broker's process.
    fn process_id(&self) -> Result<u32> {
        Ok(self.run(&["pid", &self.region])?.trim().parse()?)
    }

    /// The folder of the broker's files.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Creates a topic in the same way as a client that only asks for it: the broker creates it with
    /// its default settings and one partition.
    pub fn create_topic_by_lookup(&self, name: &str) {
        let producer: BaseProducer =
            ClientConfig::new().set("bootstrap.servers", self.address()).create().unwrap();
        let partition_count = || {
            let metadata = producer.client().fetch_metadata(Some(name), Duration::from_secs(30));
            metadata.unwrap().topics()[0].partitions().len()
        };
        while partition_count() == 0 {
            thread::sleep(POLL);
        }
        assert_eq!(partition_count(), 1);
    }

    /// Starts the broker at the same address and with the same data as before.
    pub fn restart(&self) -> Result<()> {
        let advertised_port = self.options.proxy_port.unwrap_or(self.port).to_string();
        self.run(&["start", &self.region, &self.port.to_string(), &advertised_port]).map(drop)
    }

    /// Deletes the broker's data and starts it again.
    pub fn restart_empty(&self) -> Result<()> {
        self.run(&["wipe", &self.region])?;
        self.restart()
    }

    /// Deletes the records that the broker stores, as Kafka does when their retention has passed.
    pub fn delete_records(&self) -> Result<()> {
        self.run(&["forget", &self.region]).map(drop)
    }

    pub fn freeze(&self) -> Result<()> {
        self.signal("-STOP")
    }

    pub fn thaw(&self) -> Result<()> {
        self.signal("-CONT")
    }

    /// Kills the broker's process with SIGKILL.
    pub fn kill(&self) -> Result<()> {
        self.signal("-KILL")?;
        // The port is free when the process has ended.
        while self.output(&["pid", &self.region])?.status.success() {
            thread::sleep(POLL);
        }
        Ok(())
    }

    fn signal(&self, signal: &str) -> Result<()> {
        let pid = self.process_id()?.to_string();
        let status = Command::new("kill").args([signal, &pid]).status()?;
        ensure!(status.success(), "the broker of {} is not running", self.region);
        Ok(())
    }

    /// Runs the script, and returns what it prints.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = self.output(arguments)?;
        let reason = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kafka.sh {}: {}", arguments.join(" "), reason.trim());
        Ok(String::from_utf8(output.stdout)?)
    }

    fn output(&self, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(SCRIPT);
        if let Some(namespace) = &self.options.namespace {
            command = Command::new("nsenter");
            command.arg(format!("--net={}", namespace.display())).args(["--", SCRIPT]);
        }
        command
            .args(arguments)
            .env("ATOLL_KAFKA_DATA", self.folder.path())
            .env("ATOLL_KAFKA_OWNER", std::process::id().to_string());
        if let Some(address) = self.options.address {
            command.env("ATOLL_KAFKA_HOST", address.to_string());
        }
        if let Some((keys, password)) = &self.options.tls_and_password {
            command.env("ATOLL_KAFKA_KEYS", keys);
            command.env("ATOLL_KAFKA_PASSWORD", password);
        }
        command.output().with_context(|| format!("start {SCRIPT}"))
    }
}

impl Drop for KafkaBroker {
    fn drop(&mut self) {
        // If this fails, the files are still deleted with the folder.
        let _ = self.output(&["wipe", &self.region]);
    }
}
