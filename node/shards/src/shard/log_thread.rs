//! What the log thread owns: the shards, and the region links that follow them. It passes each event
//! to one of them. `shard::runner` runs its loop.

use super::{
    driver::ShardDriver,
    event::{LogThreadEvent, NodeReport},
};
use crate::region_link::{RegionLinkDependencies, RegionLinks};
use proto::environment::ClockReading;
use replication::ReplicaEvent;

/// The state of the log thread; see the module.
pub struct LogThread {
    pub(super) shards: ShardDriver,
    links: RegionLinks,
}

impl LogThread {
    pub fn new(mut shards: ShardDriver, links: RegionLinkDependencies) -> Self {
        let links = RegionLinks::new(links, &mut shards);
        Self { shards, links }
    }

    /// Handles one event, and all that follows from it.
    pub(super) fn handle_event(&mut self, event: LogThreadEvent, now: ClockReading) {
        self.shards.begin_event(now);
        if event.is_activity() {
            self.shards.request_tick();
        }
        self.dispatch(event);
        while let Some((shard, event)) = self.shards.take_primary_event() {
            self.links.handle_primary_event(&mut self.shards, shard, event);
        }
        self.links.send_reports(&self.shards);
        self.shards.finish_event();
    }

    /// It is no error if the receiver of a reply no longer exists.
    fn dispatch(&mut self, event: LogThreadEvent) {
        let Self { shards, links } = self;
        match event {
            LogThreadEvent::Write(write) => shards.admit_write(write),
            LogThreadEvent::Messages { from, messages } => shards.handle_messages(from, messages),
            LogThreadEvent::Configurations(all) => shards.apply_configurations(all),
            LogThreadEvent::Catalog(catalog) => {
                shards.update_catalog(catalog);
                links.update_catalog(shards);
            }
            LogThreadEvent::PeerUp(node) => shards.step_all_replicas(&ReplicaEvent::PeerUp(node)),
            LogThreadEvent::PeerDown(node) => {
                shards.step_all_replicas(&ReplicaEvent::PeerDown(node));
            }
            LogThreadEvent::Written(Ok(batch)) => shards.handle_written_batch(batch),
            LogThreadEvent::Synced(Ok(synced)) => shards.handle_sync(synced),
            LogThreadEvent::Written(Err(error)) | LogThreadEvent::Synced(Err(error)) => {
                shards.handle_disk_error(&error);
            }
            LogThreadEvent::BoundWritten(written) => shards.handle_bound_written(written),
            LogThreadEvent::LogRead(result) => shards.handle_log_read(result),
            LogThreadEvent::NearlyFull(nodes) => shards.disk_space.nearly_full_nodes = nodes,
            LogThreadEvent::StorageQuotas(check) => shards.storage_quotas = check,
            LogThreadEvent::Link(event) => links.handle_event(shards, event),
            LogThreadEvent::Snapshot(event) => shards.handle_snapshot_event(event),
            LogThreadEvent::Tick => {
                links.tick(shards);
                shards.tick();
            }
            LogThreadEvent::Report(reply) => drop(reply.send(self.report())),
            LogThreadEvent::ReplicationStatus(reply) => {
                drop(reply.send(links.replication_status(shards)));
            }
            LogThreadEvent::Stop(reply) => _ = reply.send(()),
        }
    }

    fn report(&self) -> NodeReport {
        let mut report = self.shards.node_report();
        for shard in &mut report.shards {
            shard.links = self.links.link_reports(&self.shards, shard.shard);
            shard.outboxes = self.links.outbox_reports(shard.shard);
        }
        report
    }
}
