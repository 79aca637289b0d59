//! Short runs without random faults. Each one creates the situation that some rules exist for, so
//! a broken rule shows whatever the seed is.

use super::{
    PAUSE, STREAM, StreamClients, StreamOperation,
    ledger::{Change, EventNumber, Likeness, Outcome, Sender},
    operations::{overlapping_loads, sleep_until},
    to_wall_micros,
};
use crate::{
    faults::{Host, HostFault},
    regions::{HOST_COUNT, events::PARTITIONS, region_of_host},
};
use anyhow::{Result, ensure};
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::time::sleep;

/// The only node of the region that loses data.
pub const LOST_HOST: Host = Host(3);
/// Leaves the lost region several seconds to archive its last events.
pub const LOSS_TIME: Duration = Duration::from_secs(20);
/// Ends a few seconds after [`LOSS_TIME`], when the region has noticed its loss.
pub const FAULT_DURATION: Duration = Duration::from_secs(12);
/// The only node of the first region that gets new definitions in time.
const INFORMED_HOST: Host = Host(0);
const LATE_HOSTS: [Host; 2] = [Host(1), Host(2)];
/// Long enough for a failover, or for a build to read the history.
pub(super) const HEAD_START: Duration = Duration::from_secs(5);
/// Long enough for the informed node to write its barriers. If it also wrote totals of the new view,
/// it would drop the secondaries that cannot read them, and its shards could not fail over.
const BARRIER_TIME: Duration = Duration::from_millis(500);
const WRITES_PER_BURST: u32 = 12;
const EVENTS_PER_WRITE: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

impl StreamClients {
    /// Begins when the first definitions have this revision, and returns after the last build.
    pub(super) async fn run_script(&self, revision: u64) -> Result<()> {
        self.wait_for_builds(revision).await?;
        let hosts = self.remaining_hosts();
        self.send_burst(&hosts).await;
        let revision = match self.operation {
            StreamOperation::Correction => {
                // The first burst is not archived yet, and the second one follows the cut.
                let revision = self.make_change(Change::CorrectFilter).await?;
                self.send_burst(&hosts).await;
                revision
            }
            StreamOperation::Loads => {
                let [first, second] = overlapping_loads();
                self.make_change(first).await?;
                let revision = self.make_change(second).await?;
                self.wait_for_builds(revision).await?;
                self.send_burst(&hosts).await;
                // The loads were patched in, and a new view needs a whole build.
                self.make_change(Change::AddView).await?
            }
            StreamOperation::Erasure => {
                ensure!(!self.has_ids, "the ledger cannot check an erasure of events with ids");
                self.send_burst(&hosts).await;
                // Otherwise the archiver blanks the user's events, and the build need not.
                sleep(self.operation.archive_interval() + PAUSE).await;
                self.erase_user().await?;
                self.make_change(Change::AddLastView).await?
            }
            StreamOperation::LateDefinitions => self.add_view_with_late_hosts(&[]).await?,
            StreamOperation::Failover => {
                self.add_view_with_late_hosts(&[HostFault::Crash(INFORMED_HOST)]).await?
            }
            StreamOperation::LostShards => self.lose_shards().await?,
            StreamOperation::LostHistory => self.lose_region().await?,
            StreamOperation::IdRoutes => self.repeat_on_all_routes().await.map(|()| revision)?,
            StreamOperation::IdRivals => self.accept_in_two_regions().await?,
            StreamOperation::IdBuild => self.accept_rivals_during_build().await?,
            StreamOperation::IdLateRival => self.delay_winners().await?,
            StreamOperation::IdCutoff => self.outlast_max_late().await.map(|()| revision)?,
            StreamOperation::IdAdded => self.add_id_and_replay().await?,
            StreamOperation::Builds | StreamOperation::DataLoss | StreamOperation::RegionLoss => {
                unreachable!("runs with random faults have no script")
            }
        };
        self.wait_for_builds(revision).await?;
        // Unlike the final check, this one is not repeated until the totals are right.
        self.check_lookup(self.pick_safe_region(), &[], &[]).await;
        Ok(())
    }

    /// Primaries that have not heard of a build append events long after it has begun. If the
    /// informed node crashes, they also take over partitions that already have its barrier.
    async fn add_view_with_late_hosts(&self, faults: &[HostFault]) -> Result<u64> {
        self.hold_definitions(true);
        let revision = self.make_change(Change::AddView).await?;
        sleep(BARRIER_TIME).await;
        self.inject(faults);
        sleep(HEAD_START).await;
        self.send_burst(&LATE_HOSTS).await;
        self.hold_definitions(false);
        self.recover_from(faults);
        Ok(revision)
    }

    /// The history gets events and Kafka offsets that no shard of any region has after the loss.
    async fn lose_shards(&self) -> Result<u64> {
        self.check_totals().await;
        let others = (0..HOST_COUNT).map(Host).filter(|host| *host != LOST_HOST);
        let isolation: Vec<_> = others.map(|host| HostFault::Partition(LOST_HOST, host)).collect();
        self.inject(&isolation);
        let isolated = self.send_burst(&[LOST_HOST]).await;
        if self.has_ids {
            // A client fails over with some of its events.
            let repeated = &isolated[..isolated.len() / 2];
            self.write_copies(INFORMED_HOST, repeated, Likeness::Equal, Outcome::Stored).await?;
        }
        sleep_until(to_wall_micros(LOSS_TIME)).await;
        let loss = [HostFault::LoseStore(LOST_HOST)];
        self.inject(&loss);
        sleep(PAUSE).await;
        self.recover_from(&isolation);
        self.recover_from(&loss);
        self.accept_loss().await?;
        let revision = self.make_change(Change::AddView).await?;
        if self.has_ids {
            self.wait_for_builds(revision).await?;
            self.wait_until_exchanged().await?;
            for host in [LOST_HOST, INFORMED_HOST] {
                self.write_copies(host, &isolated, Likeness::Equal, Outcome::Duplicate).await?;
            }
        }
        Ok(revision)
    }

    async fn lose_region(&self) -> Result<u64> {
        // Events that other regions have served must survive.
        self.check_totals().await;
        sleep_until(to_wall_micros(LOSS_TIME)).await;
        self.inject(&[HostFault::Crash(LOST_HOST)]);
        self.accept_loss().await?;
        self.make_change(Change::AddView).await
    }

    /// Sends writes through these gateways, and records to their regions' topics. No write waits
    /// for an earlier one, which a fault may block. Returns the new events of the writes.
    pub(super) async fn send_burst(&self, hosts: &[Host]) -> Vec<EventNumber> {
        let send = |index: u32| async move {
            sleep(WRITE_INTERVAL * index).await;
            let host = hosts[index as usize % hosts.len()];
            let region = region_of_host(host);
            let times = [(); EVENTS_PER_WRITE].map(|()| self.draw_event_time());
            let events =
                times.map(|time| self.ledger.lock().add_event(Sender::Client, region, time));
            self.publish_event(region, index % PARTITIONS).await;
            let request = self.build_write(STREAM, &events);
            let write = async {
                if let Ok(response) = self.write(host, request, &events).await {
                    self.check_lookup(region, &response.token, &events).await;
                }
            };
            // The hosts of a region are adjacent, so this one is often in another region.
            let rival = hosts[(index as usize + hosts.len() / 2) % hosts.len()];
            join(write, self.send_random_copies(rival)).await;
            events
        };
        join_all((0..WRITES_PER_BURST).map(send)).await.concat()
    }

    fn hold_definitions(&self, are_held: bool) {
        for host in LATE_HOSTS {
            self.definition_holds[host.0].send_replace(are_held);
        }
    }

    pub(super) fn inject(&self, faults: &[HostFault]) {
        self.due_faults.lock().extend_from_slice(faults);
    }

    pub(super) fn recover_from(&self, faults: &[HostFault]) {
        self.due_faults.lock().extend(faults.iter().copied().map(HostFault::recovery));
    }
}
