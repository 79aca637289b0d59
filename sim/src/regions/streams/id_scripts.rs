//! The scripts for the rules of event ids. Those that change the definitions return the revision.

use super::{
    CALL_TIMEOUT, CLIENT_PAUSE, PAUSE, STREAM, StreamClients, build_key_column, call, connect,
    ledger::{Change, Likeness, Outcome, Sender},
    scripts::HEAD_START,
    to_wall_micros,
};
use crate::{
    conflicts::{PROJECT, REGIONS},
    faults::{Host, HostFault},
    regions::{events::source, hosts_in_region, operator, region_of_host},
    shared_history::wall_micros,
};
use anyhow::{Result, anyhow, bail, ensure};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
};

/// A node of each region. Only the first region has further ones.
const HOST_A: Host = Host(0);
const HOST_B: Host = Host(3);
const HOST_C: Host = Host(4);
const FEW_EVENTS: usize = 8;
/// Enough for most combinations of an id's shard and a key's shard.
const MANY_EVENTS: usize = 32;
/// Longer than a reader needs to notice that its topic has another id.
const TOPIC_CHECK_TIME: Duration = Duration::from_secs(3);
/// Longer than the `max_late` of its script and two further steps of the cutoff.
const LONG_LAG: Duration = Duration::from_secs(8);
/// Long enough for a link to notice its silence and reconnect, and for a hasty retraction.
const RECONNECT_TIME: Duration = Duration::from_secs(9);
/// Long enough for a link to reconnect, and for two rounds of the followers' cleanup.
const CLEANUP_TIME: Duration = Duration::from_secs(14);

impl StreamClients {
    pub(super) async fn repeat_on_all_routes(&self) -> Result<()> {
        // The records of one key are in one Kafka partition, but their ids are in several shards.
        let records = self.add_events(4 * MANY_EVENTS, Sender::Topic, region_of_host(HOST_A));
        for record in &records {
            self.publish(*record, 0).await;
        }
        let mut originals = self.write_new_events(HOST_A, FEW_EVENTS).await?;
        self.write_copies(HOST_A, &originals, Likeness::Equal, Outcome::Duplicate).await?;
        originals.extend(&records[..FEW_EVENTS]);
        self.wait_until_exchanged().await?;

        for host in self.remaining_hosts() {
            self.write_copies(host, &originals, Likeness::Earlier, Outcome::Duplicate).await?;
        }
        for region in 0..REGIONS.len() {
            self.publish_duplicates(region, &originals).await;
        }
        self.wait_until_exchanged().await?;

        self.operate_source(region_of_host(HOST_A), "replay").await?;
        self.topics.recreate(region_of_host(HOST_C));
        sleep(TOPIC_CHECK_TIME).await;
        self.publish_duplicates(region_of_host(HOST_C), &originals).await;
        self.publish_markers(region_of_host(HOST_A)).await;
        Ok(())
    }

    /// While the loser reaches only one node of the winner, it gets some ids without their totals.
    /// The added view has a distinct count, from which only a build can remove a different copy.
    pub(super) async fn accept_in_two_regions(&self) -> Result<u64> {
        let revision = self.make_change(Change::AddView).await?;
        self.wait_for_builds(revision).await?;
        let partitions = self.separate(HOST_A, HOST_B).await;
        let originals = self.write_new_events(HOST_A, MANY_EVENTS).await?;
        self.write_copies(HOST_B, &originals, Likeness::Equal, Outcome::Stored).await?;
        for likeness in [Likeness::Simultaneous, Likeness::Earlier, Likeness::Later] {
            let originals = self.write_new_events(HOST_B, FEW_EVENTS).await?;
            self.write_copies(HOST_A, &originals, likeness, Outcome::Stored).await?;
        }
        let records = self.add_events(FEW_EVENTS, Sender::Topic, region_of_host(HOST_A));
        self.publish_all(&records).await;
        let mirrored =
            self.add_copies(&records, Likeness::Equal, Sender::Topic, region_of_host(HOST_B));
        self.publish_all(&mirrored).await;

        self.recover_from(&partitions[..1]);
        self.watch_lookups(HOST_B).await;
        self.recover_from(&partitions[1..]);
        Ok(revision)
    }

    /// The corrected view has only sums, so no second build repairs the first one.
    pub(super) async fn accept_rivals_during_build(&self) -> Result<u64> {
        let partitions = self.separate(HOST_B, HOST_C).await;
        let originals = self.write_new_events(HOST_B, MANY_EVENTS).await?;
        let (before, after) = originals.split_at(MANY_EVENTS / 2);
        self.write_copies(HOST_C, before, Likeness::Equal, Outcome::Stored).await?;
        let revision = self.make_change(Change::CorrectFilter).await?;
        sleep(HEAD_START).await;
        self.write_copies(HOST_C, after, Likeness::Earlier, Outcome::Stored).await?;
        self.recover_from(&partitions);
        Ok(revision)
    }

    /// The winners wait behind rows of a view that the loser does not know yet, while the
    /// confirmations of the loser's own events arrive.
    pub(super) async fn delay_winners(&self) -> Result<u64> {
        self.definition_holds[HOST_B.0].send_replace(true);
        let revision = self.make_change(Change::AddUnrelatedView).await?;
        self.retry("writing stored rows", async || self.write_unrelated_rows(HOST_C).await).await?;
        let partitions = self.separate(HOST_B, HOST_C).await;
        let originals = self.write_new_events(HOST_C, MANY_EVENTS).await?;
        self.write_copies(HOST_B, &originals, Likeness::Equal, Outcome::Stored).await?;
        self.recover_from(&partitions);
        sleep(CLEANUP_TIME).await;
        self.definition_holds[HOST_B.0].send_replace(false);
        Ok(revision)
    }

    pub(super) async fn outlast_max_late(&self) -> Result<()> {
        let region = region_of_host(HOST_B);
        self.operate_source(region, "pause").await?;
        sleep(CLIENT_PAUSE).await;
        self.publish_markers(region).await;
        sleep(LONG_LAG).await;
        self.operate_source(region, "resume").await?;
        self.check_totals().await;

        let partitions = self.separate(HOST_B, HOST_C).await;
        let originals = self.write_new_events(HOST_B, FEW_EVENTS).await?;
        self.write_copies(HOST_C, &originals, Likeness::Equal, Outcome::Stored).await?;
        sleep(LONG_LAG).await;
        self.recover_from(&partitions);
        self.check_totals().await;

        // A copy is a duplicate for as long as its id is kept, and is rejected afterwards.
        let repeat = async || -> Result<()> {
            let copy = self.add_copies(&originals[..1], Likeness::Equal, Sender::Client, region);
            match self.write(HOST_B, self.build_write(STREAM, &copy), &copy).await {
                Ok(response) if response.duplicates > 0 => bail!("the id is still kept"),
                Err(error) if !format!("{error:#}").contains("max_late") => Err(error),
                Ok(_) | Err(_) => Ok(()),
            }
        };
        self.retry("waiting for the cutoff", repeat).await
    }

    pub(super) async fn add_id_and_replay(&self) -> Result<u64> {
        self.check_totals().await;
        let revision = self.make_change(Change::AddEventId).await?;
        self.wait_for_builds(revision).await?;
        self.ledger.lock().begin_ids();
        self.send_burst(&self.remaining_hosts()).await;
        self.check_totals().await;
        for region in 0..REGIONS.len() {
            self.operate_source(region, "replay").await?;
        }
        sleep(TOPIC_CHECK_TIME).await;
        for region in 0..REGIONS.len() {
            self.publish_markers(region).await;
        }
        Ok(revision)
    }

    /// Waits until all regions have the totals and the ids of all events so far.
    pub(super) async fn wait_until_exchanged(&self) -> Result<()> {
        self.check_totals().await;
        operator::wait_until_current_since(Instant::now()).await.map_err(|error| anyhow!("{error}"))
    }

    /// Cuts a host off from the region of another one, and returns those faults.
    async fn separate(&self, of_region: Host, host: Host) -> Vec<HostFault> {
        let others = hosts_in_region(region_of_host(of_region));
        let partitions: Vec<_> = others.map(|other| HostFault::Partition(other, host)).collect();
        self.inject(&partitions);
        sleep(PAUSE).await;
        partitions
    }

    /// Checks the lookups of a region while its links reconnect.
    async fn watch_lookups(&self, host: Host) {
        let started = Instant::now();
        while started.elapsed() < RECONNECT_TIME {
            self.check_lookup(region_of_host(host), &[], &[]).await;
            sleep(PAUSE).await;
        }
    }

    /// A replay begins before the run's first record.
    async fn operate_source(&self, region: usize, operation: &str) -> Result<()> {
        let request = v1::OperateSourceRequest {
            source: source(region),
            operation: operation.into(),
            from_us: to_wall_micros(Duration::ZERO).cast_signed(),
            ..Default::default()
        };
        let operate = async || -> Result<()> {
            let mut admin = AdminServiceClient::new(connect(self.pick_host(region))?);
            call(request.clone(), CALL_TIMEOUT, |request| admin.operate_source(request)).await?;
            Ok(())
        };
        self.retry(operation, operate).await
    }

    /// Writes to each shard.
    async fn write_unrelated_rows(&self, host: Host) -> Result<()> {
        let column = v1::Column {
            feature: "value".into(),
            r#type: v1::Type::Int64.into(),
            i64: vec![1; MANY_EVENTS],
            ..v1::Column::default()
        };
        let rows = v1::ViewRows {
            view: "notes".into(),
            keys: vec![build_key_column("user_id", 0..MANY_EVENTS)],
            features: vec![column],
            event_times_us: vec![wall_micros().cast_signed(); MANY_EVENTS],
        };
        let request =
            v1::WriteRequest { project: PROJECT.into(), writes: vec![rows], ..Default::default() };
        let mut gateway = FeatureServiceClient::new(connect(host)?);
        let response = call(request, CALL_TIMEOUT, |request| gateway.write(request)).await?;
        ensure!(response.accepted == MANY_EVENTS as u64, "{response:?}");
        Ok(())
    }
}
