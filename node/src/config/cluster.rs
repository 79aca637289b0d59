//! The settings of a cluster. They are given once, when the cluster is initialized, and stored in
//! its metadata.

use super::{
    region::{KafkaSection, ObjectStoreSection},
    units::ConfigDuration,
};
use anyhow::{anyhow, bail, ensure};
use proto::{limits, name::Name};
use registry::region::LinkTransport;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The settings file of `atoll init`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    pub cluster: ClusterSection,
    /// Add one `[[region]]` section for each region that the cluster starts with. You can add more
    /// regions later with `atoll region add`.
    #[serde(rename = "region")]
    pub regions: Vec<RegionSection>,
}

/// Settings that apply to all regions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    /// The name of the cluster.
    pub name: String,
    /// The number of shards into which each region divides its data. In production, use 256, or
    /// 1,024 if a region may grow beyond 16 nodes. Cannot be changed later.
    #[serde(default = "default_shards")]
    pub shards: u16,
    /// How writes are replicated between regions: `"direct"` uses connections between the nodes,
    /// and `"kafka"` uses Kafka topics.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "String"))]
    pub transport: LinkTransport,
    /// The largest allowed difference between the clocks of any two nodes, from 100 ms to 60 s.
    #[serde(default = "default_max_offset")]
    pub max_offset: ConfigDuration,
    /// How far in the future a row's event time may be when the row is written.
    #[serde(default = "default_max_future")]
    pub max_future: ConfigDuration,
    /// Whether nodes must authenticate with certificates, and clients with tokens. Cannot be
    /// changed later. Defaults to true if the node that creates the cluster listens on an address
    /// that other machines can reach, and does not set `listen.allow_insecure`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secure: Option<bool>,
}

fn default_shards() -> u16 {
    64
}

fn default_max_offset() -> ConfigDuration {
    ConfigDuration(limits::MAX_CLOCK_OFFSET)
}

fn default_max_future() -> ConfigDuration {
    ConfigDuration(limits::MAX_FUTURE)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RegionSection {
    /// The name of the region.
    #[cfg_attr(test, schemars(with = "String"))]
    pub name: Name,
    /// How many replicas of each shard the region stores, from 1 to 5.
    #[serde(default = "RegionSection::default_copies")]
    pub copies: u8,
    /// The minimum number of in-sync replicas that a shard needs to accept writes. The region needs
    /// at least this many storage nodes. Defaults to 2 if `copies` is 3 or more, and otherwise to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_in_sync: Option<u8>,
    /// The Kafka cluster through which this region replicates its writes to other regions. Required
    /// if `cluster.transport` is `"kafka"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaSection>,
    /// The object store in which the region keeps its history (the offline store). The same store
    /// holds the snapshots that regions copy when they join the cluster or catch up after an
    /// outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_store: Option<ObjectStoreSection>,
}

impl RegionSection {
    pub const fn default_copies() -> u8 {
        3
    }

    /// Stores each acknowledged write twice, unless the loss of one node would then stop writes.
    pub const fn default_min_in_sync(copies: u8) -> u8 {
        if copies >= 3 { 2 } else { 1 }
    }

    /// The setting `min_in_sync`, or else its default.
    pub fn effective_min_in_sync(&self) -> u8 {
        self.min_in_sync.unwrap_or(Self::default_min_in_sync(self.copies))
    }

    /// Checks the rules that types do not express. The error says what to change, without the
    /// region's name.
    fn check(&self) -> anyhow::Result<()> {
        let copies = self.copies;
        let min_in_sync = self.effective_min_in_sync();
        if !(1..=5).contains(&copies) || !(1..=copies).contains(&min_in_sync) {
            bail!(
                "copies is {copies} and min_in_sync {min_in_sync}; choose copies from 1 to 5 and min_in_sync from 1 \
                 to copies"
            );
        }
        self.kafka.as_ref().map_or(Ok(()), KafkaSection::check)?;
        self.object_store.as_ref().map_or(Ok(()), ObjectStoreSection::check)
    }
}

/// The file that adds a region to an existing cluster: one `[[region]]` and nothing else.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionConfigFile {
    #[serde(rename = "region")]
    regions: Vec<RegionSection>,
}

impl RegionConfigFile {
    pub fn new(region: RegionSection) -> Self {
        let regions = vec![region];
        Self { regions }
    }

    /// Parses and checks the file. The error says what to change.
    pub fn parse(text: &str) -> anyhow::Result<RegionSection> {
        let file: Self = toml::from_str(text)?;
        let [region] = &file.regions[..] else {
            bail!(
                "the file must have exactly one [[region]]; add further regions with files of their own"
            );
        };
        region.check().map_err(|reason| anyhow!("region {}: {reason}", region.name))?;
        Ok(region.clone())
    }
}

impl RegionSection {
    pub fn with_name(name: Name) -> Self {
        Self {
            name,
            copies: Self::default_copies(),
            min_in_sync: None,
            kafka: None,
            object_store: None,
        }
    }
}

impl ClusterConfig {
    /// Checks the rules that types do not express. The error says what to change.
    pub fn check(&self) -> anyhow::Result<()> {
        let shards = self.cluster.shards;
        if shards == 0 || shards > limits::SHARDS {
            bail!("cluster.shards is {shards}; choose 1 to {}", limits::SHARDS);
        }
        if self.regions.is_empty() || self.regions.len() > limits::REGIONS {
            bail!(
                "the settings have {} [[region]] sections; give 1 to {}",
                self.regions.len(),
                limits::REGIONS
            );
        }
        // NTP does not keep clocks much nearer than the lower limit on a busy machine.
        let offsets = Duration::from_millis(100)..=Duration::from_secs(60);
        ensure!(
            offsets.contains(&self.cluster.max_offset.0),
            "cluster.max_offset must be between 100ms and 60s"
        );
        for region in &self.regions {
            let is_same = |other: &&RegionSection| other.name == region.name;
            if self.regions.iter().filter(is_same).count() > 1 {
                bail!("region {} has two [[region]] sections; remove one", region.name);
            }
            region.check().map_err(|reason| anyhow!("region {}: {reason}", region.name))?;
        }
        self.check_transport()
    }

    /// Checks that the transport can connect all regions.
    fn check_transport(&self) -> anyhow::Result<()> {
        if self.cluster.transport != LinkTransport::Kafka || self.regions.len() < 2 {
            return Ok(());
        }
        if let Some(region) = self.regions.iter().find(|region| region.kafka.is_none()) {
            bail!(
                "region {}: cluster.transport is \"kafka\" but the region has no [region.kafka]; add one with brokers = \
                 [\"HOST:PORT\"], or set cluster.transport to \"direct\"",
                region.name
            );
        }
        // Topic names contain the cluster's name.
        let name = &self.cluster.name;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        ensure!(
            name.chars().all(is_plain),
            "cluster.name is {name:?}, which Kafka does not allow in topic names; use letters, digits, \".\", \"_\" \
                 and \"-\" only"
        );
        Ok(())
    }

    /// The settings of `atoll serve --single`: one region `local` with one replica per shard.
    pub fn single() -> Self {
        let name = Name::new("local").expect("a valid name");
        Self {
            cluster: ClusterSection {
                name: "single".into(),
                shards: default_shards(),
                transport: LinkTransport::Direct,
                max_offset: default_max_offset(),
                max_future: default_max_future(),
                secure: None,
            },
            regions: vec![RegionSection { copies: 1, ..RegionSection::with_name(name) }],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: &str = r#"
        [cluster]
        name = "shop-prod"
        transport = "kafka"
        [[region]]
        name = "eu"
        [region.kafka]
        brokers = ["127.0.0.1:9092"]
        partitions = 64
        replication = 1
        retention = "7d"
        security = "plaintext"
        credentials = "kafka-eu"
        [region.object_store]
        url = "s3://atoll/shop-prod"
        endpoint = "http://127.0.0.1:7070"
        [[region]]
        name = "us"
        [region.kafka]
        brokers = ["kafka-1.us:9093", "kafka-2.us:9093"]
        security = "sasl_ssl"
        mechanism = "SCRAM-SHA-512"
        credentials = "kafka-us"
    "#;

    fn check(from: &str, to: &str) -> anyhow::Result<()> {
        let text = TWO.replacen(from, to, 1);
        assert!(from == to || text != TWO, "{from} not found");
        let settings: ClusterConfig = toml::from_str(&text)?;
        settings.check()
    }

    #[test]
    fn documented_region_settings_are_accepted() {
        check("", "").unwrap();
        let settings: ClusterConfig = toml::from_str(TWO).unwrap();
        let kafka = |index: usize| settings.regions[index].kafka.as_ref().unwrap().to_registry();
        assert_eq!((kafka(0).partitions, kafka(0).retention_millis), (64, 604_800_000));
        assert_eq!(
            (kafka(1).security.as_str(), kafka(1).mechanism.as_deref()),
            ("sasl_ssl", Some("SCRAM-SHA-512"))
        );
        let read_back = toml::from_str::<ClusterConfig>(&toml::to_string(&settings).unwrap());
        assert_eq!(read_back.unwrap(), settings);
    }

    #[test]
    fn object_store_as_a_url_is_refused_with_the_right_form() {
        let region = |store: &str| {
            RegionConfigFile::parse(&format!("[[region]]\nname = \"eu\"\nobject_store = {store}"))
        };
        let reason = region("\"file:///data\"").unwrap_err().to_string();
        assert!(reason.contains("object_store = { url = \"file:///PATH\" }"), "{reason}");
        assert!(region("{ url = \"file:///data\" }").is_ok());
    }

    #[test]
    fn invalid_region_settings_are_refused_with_what_to_change() {
        let wrong = [
            ("[\"127.0.0.1:9092\"]", "[]", "kafka.brokers is empty"),
            ("127.0.0.1:9092", "127.0.0.1", "is not HOST:PORT"),
            ("partitions = 64", "partitions = 0", "choose 1 to 65535"),
            ("partitions = 64", "partitions = 65536", "choose 1 to 65535"),
            ("replication = 1", "replication = 0", "choose 1 or more"),
            ("\"7d\"", "\"1s\"", "choose 1m or more"),
            ("\"plaintext\"", "\"tls\"", "expected one of `plaintext`"),
            ("\"SCRAM-SHA-512\"", "\"MD5\"", "expected one of `PLAIN`"),
            ("mechanism = \"SCRAM-SHA-512\"", "", "kafka.mechanism is not set"),
            ("credentials = \"kafka-us\"", "", "NAME of a [credentials.NAME]"),
            ("\"sasl_ssl\"", "\"ssl\"", "leave kafka.mechanism out"),
            ("s3://atoll", "ftp://atoll", "write s3://BUCKET/PATH"),
            ("\"http://127.0.0.1:7070\"", "\"127.0.0.1:7070\"", "object_store.endpoint"),
            ("shop-prod", "shop prod", "Kafka does not allow in topic names"),
        ];
        for (from, to, expected) in wrong {
            let reason = check(from, to).unwrap_err().to_string();
            assert!(reason.contains(expected), "{from} -> {to}: {reason}");
        }
    }

    #[test]
    fn kafka_transport_requires_kafka_settings_in_every_region() {
        let start = TWO.find("[region.kafka]").unwrap();
        let end = TWO.find("[region.object_store]").unwrap();
        let without = format!("{}{}", &TWO[..start], &TWO[end..]);
        let settings = |text: &str| toml::from_str::<ClusterConfig>(text).unwrap();
        let reason = settings(&without).check().unwrap_err().to_string();
        assert!(
            reason.contains("region eu") && reason.contains("add one with brokers"),
            "{reason}"
        );
        let direct = without.replace("transport = \"kafka\"", "transport = \"direct\"");
        settings(&direct).check().unwrap();
    }

    #[test]
    fn region_stores_three_copies_by_default_and_min_in_sync_follows_the_copies() {
        for (settings, expected) in [
            ("", (3, 2)),
            ("copies = 1", (1, 1)),
            ("copies = 2", (2, 1)),
            ("copies = 5", (5, 2)),
            ("min_in_sync = 1", (3, 1)),
            ("copies = 2\nmin_in_sync = 2", (2, 2)),
        ] {
            let text = format!("[[region]]\nname = 'eu'\n{settings}");
            let region = RegionConfigFile::parse(&text).unwrap();
            assert_eq!((region.copies, region.effective_min_in_sync()), expected, "{settings}");
        }
        let single = &ClusterConfig::single().regions[0];
        assert_eq!((single.copies, single.effective_min_in_sync()), (1, 1));
    }
}
