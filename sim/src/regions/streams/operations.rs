//! What the operator does to the stream while its events flow.

use super::{
    CALL_TIMEOUT, ID_FIELD, STREAM, StreamClients, StreamOperation, build_key_column, call,
    connect,
    ledger::{Change, ERASED_USER, Sender},
};
use crate::{
    conflicts::{PROJECT, REGIONS},
    faults::Host,
    regions::{
        LOAD_AFTER_FAULTS,
        events::{SECOND, accept_loss},
    },
    shared_history::wall_micros,
};
use anyhow::{Result, ensure};
use futures::future::try_join3;
use std::{cell::Cell, ops::Range, time::Duration};
use tokio::time::sleep;
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
    registry_service_client::RegistryServiceClient,
};

const DEFINITIONS: &str = "
project: regions
entities:
  - { name: user, keys: [{ name: user_id, type: int64 }] }
  - { name: item, keys: [{ name: item_id, type: int64 }] }
sources:
  - { name: events_a, topic: events_a, region: a }
  - { name: events_b, topic: events_b, region: b }
  - { name: events_c, topic: events_c, region: c }
";
const STREAM_AND_VIEWS: &str = "
streams:
  - name: activity
    sources: [events_a, events_b, events_c]
    event_time: { field: at, unit: us }
    fields:
      - { name: user_id, type: int64 }
      - { name: item_id, type: int64 }
      - { name: kind, type: int64 }
      - { name: amount, type: int64 }
views:
  - name: users
    entity: user
    stream: activity
    features: [{ name: total, aggregate: sum, of: amount, window: 30d }]
  - name: items
    entity: item
    stream: activity
    features:
      - { name: total, aggregate: sum, of: amount, window: 30d }
      - { name: filtered, aggregate: sum, of: amount, window: 30d, where: { kind: 0 } }
";
const ADDED_VIEW: &str = "
  - name: added
    entity: user
    stream: activity
    features:
      - { name: total, aggregate: sum, of: amount, window: 90d }
      - { name: amounts, aggregate: count_distinct, of: amount, n: 8, window: 30d }
      - { name: median, aggregate: percentile, of: amount, p: 0.5, window: 30d }
";
/// Its filter selects only [`ERASED_USER`].
const LAST_VIEW: &str = "
  - name: latest
    entity: item
    stream: activity
    features:
      - { name: total, aggregate: sum, of: amount, window: 30d }
      - name: of_erased_user
        aggregate: sum
        of: amount
        window: 30d
        where: { user_id: { '>': 2, '<=': 3 } }
";
/// A stored view, whose rows a node cannot apply before it has this definition.
const UNRELATED_VIEW: &str = "
  - name: notes
    entity: user
    features: [{ name: value, type: int64 }]
";
const DAY: u64 = 86_400 * SECOND;
const EVENTS_PER_LOAD: usize = 24;
/// The time limit of calls that wait for the object store or for other regions.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(15);

impl StreamClients {
    /// Returns when the faults have ended and all gateways serve all changes.
    pub(super) async fn run_operations(&self) -> Result<()> {
        sleep_until(self.fault_period.start).await;
        let erase = async {
            // The ledger cannot check an erasure of events with ids.
            if self.has_ids {
                return Ok(());
            }
            sleep_until(self.draw(self.fault_period.clone())).await;
            self.erase_user().await
        };
        try_join3(self.make_changes(), erase, self.accept_loss()).await?;
        let revision = self.make_change(Change::AddLastView).await?;
        sleep_until(self.fault_period.end).await;
        self.wait_for_builds(revision).await
    }

    pub(super) async fn wait_for_builds(&self, revision: u64) -> Result<()> {
        for host in self.remaining_hosts() {
            self.retry("a build", async || check_builds(host, revision).await).await?;
        }
        Ok(())
    }

    /// Makes the changes in a random order. Most of them arrive during the build of an earlier one.
    async fn make_changes(&self) -> Result<()> {
        let mut changes = vec![Change::AddView, Change::CorrectFilter];
        changes.extend(overlapping_loads());
        let max_pause = (self.fault_period.end - self.fault_period.start) / changes.len() as u64;
        while !changes.is_empty() {
            sleep(Duration::from_micros(self.draw(0..max_pause))).await;
            let index = self.draw(0..changes.len() as u64) as usize;
            self.make_change(changes.swap_remove(index)).await?;
        }
        Ok(())
    }

    /// Returns a revision that contains the change.
    pub(super) async fn make_change(&self, change: Change) -> Result<u64> {
        if let Change::Load(period) = change {
            return self.load(period).await;
        }
        self.ledger.lock().changes.push(change);
        self.apply_definitions().await
    }

    pub(super) async fn apply_definitions(&self) -> Result<u64> {
        let apply = async || -> Result<u64> {
            let host = self.pick_host(self.pick_safe_region());
            let mut registry = RegistryServiceClient::new(connect(host)?);
            let file = v1::DefinitionFile { name: "stream.yaml".into(), text: self.definitions() };
            let files = vec![file];
            let request = v1::PlanRequest { files: files.clone(), ..Default::default() };
            let plan = call(request, CALL_TIMEOUT, |request| registry.plan(request)).await?;
            // An attempt that a fault has delayed must not take back a later correction.
            let expect_revision = Some(plan.base_revision);
            let request = v1::ApplyRequest { files, expect_revision, ..Default::default() };
            Ok(call(request, CALL_TIMEOUT, |request| registry.apply(request)).await?.revision)
        };
        self.retry("applying the definitions", apply).await
    }

    fn definitions(&self) -> String {
        let mut text = format!("{DEFINITIONS}{STREAM_AND_VIEWS}");
        let ledger = self.ledger.lock();
        if self.has_ids {
            let field = format!("    fields:\n      - {{ name: {ID_FIELD}, type: int64 }}\n");
            text = text.replace("    fields:\n", &field);
        }
        if ledger.has_ids() || ledger.changes.contains(&Change::AddEventId) {
            let max_late = if self.operation == StreamOperation::IdCutoff { "3s" } else { "30d" };
            let settings =
                format!("    event_id: {ID_FIELD}\n    max_late: {max_late}\n    fields:");
            text = text.replace("    fields:", &settings);
        }
        for change in &ledger.changes {
            match change {
                Change::AddUnrelatedView => text.push_str(UNRELATED_VIEW),
                Change::AddView => text.push_str(ADDED_VIEW),
                Change::AddLastView => text.push_str(LAST_VIEW),
                Change::CorrectFilter => text = text.replace("kind: 0", "kind: 1"),
                Change::Load(_) | Change::AddEventId => {}
            }
        }
        let setting = |region: usize| format!("region: {} }}", REGIONS[region]);
        match self.removed_region.get() {
            Some(region) => text.replace(&setting(region), &setting(0)),
            None => text,
        }
    }

    /// Sends each attempt as a part of its own, as Spark does, and abandons at least the first one.
    async fn load(&self, times: Range<u64>) -> Result<u64> {
        let region = self.pick_safe_region();
        let connect_admin = || connect(self.pick_host(region)).map(AdminServiceClient::new);
        let period = Some(v1::EventPeriod {
            start_us: times.start.cast_signed(),
            end_us: times.end.cast_signed(),
        });
        let begin = async || -> Result<v1::BeginLoadResponse> {
            let mut admin = connect_admin()?;
            let request =
                v1::BeginLoadRequest { project: PROJECT.into(), stream: STREAM.into(), period };
            call(request, CALL_TIMEOUT, |request| admin.begin_load(request)).await
        };
        let target = self.retry("beginning a load", begin).await?.target;

        let sender = Sender::Load(self.ledger.lock().changes.len());
        let add_event = |_| self.ledger.lock().add_event(sender, region, self.draw(times.clone()));
        let mut events: Vec<_> = (0..EVENTS_PER_LOAD).map(add_event).collect();
        if self.has_ids {
            events.extend(self.add_copies_to_load(&events, &times));
        }
        let part = Cell::new(0_u64);
        let send = async || -> Result<()> {
            part.set(part.get() + 1);
            let request = self.build_write(&format!("{target}.{}", part.get()), &events);
            self.write(self.pick_host(region), request, &events).await?;
            ensure!(part.get() > 1, "the first part is abandoned");
            Ok(())
        };
        self.retry("writing a load", send).await?;

        {
            let mut ledger = self.ledger.lock();
            let index = ledger.changes.len();
            ledger.loads_sent_at.insert(index, wall_micros());
            ledger.changes.push(Change::Load(times));
        }
        let request = v1::CompleteLoadRequest {
            project: PROJECT.into(),
            target,
            period,
            allow_smaller: true,
            parts: vec![v1::LoadedPart { part: part.get(), events: events.len() as u64 }],
            ..Default::default()
        };
        let complete = async || -> Result<v1::CompleteLoadResponse> {
            let mut admin = connect_admin()?;
            call(request.clone(), LONG_CALL_TIMEOUT, |request| admin.complete_load(request)).await
        };
        let response = self.retry("completing a load", complete).await?;
        self.ledger.lock().coverage.backfills += 1;
        Ok(response.revision)
    }

    /// An erasure is dated ahead, so it also covers the user's events in the rest of the run.
    pub(super) async fn erase_user(&self) -> Result<()> {
        self.ledger.lock().erasure_sent_at = Some(wall_micros());
        let request = v1::EraseRequest {
            project: PROJECT.into(),
            entity: "user".into(),
            keys: vec![build_key_column("user_id", [ERASED_USER])],
            ..Default::default()
        };
        let erase = async || -> Result<()> {
            let host = self.pick_host(self.pick_safe_region());
            let mut gateway = FeatureServiceClient::new(connect(host)?);
            let receipt =
                call(request.clone(), LONG_CALL_TIMEOUT, |request| gateway.erase(request)).await?;
            let is_confirmed =
                receipt.regions.iter().all(|region| region.unreadable_at_us.is_some());
            ensure!(is_confirmed && receipt.is_archived, "{receipt:?}");
            Ok(())
        };
        self.retry("the erasure", erase).await
    }

    pub(super) async fn accept_loss(&self) -> Result<()> {
        let Some(loss) = self.loss else { return Ok(()) };
        sleep_until(loss.at).await;
        if !loss.is_whole_region {
            let end = self.fault_period.end + LOAD_AFTER_FAULTS.as_micros() as u64;
            return accept_loss(loss.region, || wall_micros() > end).await;
        }
        let name = REGIONS[loss.region];
        let decommission = async || -> Result<()> {
            let mut admin = AdminServiceClient::new(connect(self.pick_host(0))?);
            let request = v1::OperateRegionRequest {
                region: name.into(),
                operation: "decommission".into(),
                accept_loss: true,
                accept_loss_of: "single".into(),
                ..Default::default()
            };
            call(request, CALL_TIMEOUT, |request| admin.operate_region(request)).await?;
            let request = v1::ListRegionsRequest::default();
            let list = call(request, CALL_TIMEOUT, |request| admin.list_regions(request)).await?;
            let region = list.regions.iter().find(|region| region.name == name);
            ensure!(region.is_none_or(|region| region.state == "decommissioned"), "{region:?}");
            Ok(())
        };
        self.retry("decommissioning the lost region", decommission).await?;
        self.removed_region.set(Some(loss.region));
        Ok(())
    }
}

pub(super) fn overlapping_loads() -> [Change; 2] {
    let now = wall_micros();
    [now - 16 * DAY..now - 4 * DAY, now - 10 * DAY..now - DAY].map(Change::Load)
}

/// Fails unless a gateway serves all changes up to a revision.
pub async fn check_builds(host: Host, min_revision: u64) -> Result<()> {
    let mut admin = AdminServiceClient::new(connect(host)?);
    let request =
        v1::ListBuildsRequest { project: PROJECT.into(), min_revision, ..Default::default() };
    let views = call(request, CALL_TIMEOUT, |request| admin.list_builds(request)).await?.views;
    ensure!(views.iter().all(|view| !view.is_building), "host {host} reports {views:?}");
    Ok(())
}

pub(super) async fn sleep_until(micros: u64) {
    sleep(Duration::from_micros(micros.saturating_sub(wall_micros()))).await;
}
