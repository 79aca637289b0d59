//! Upgrades a cluster from the format of release 0.2.0 while two views with inline events are in
//! use. The conversion keeps their totals, so a build follows, which shows what was imported.

use super::{
    CALL_TIMEOUT, STREAM, StreamClients, build_key_column, call, connect,
    ledger::{Change, ERASED_USER, EventNumber, Sender},
    operations::{LONG_CALL_TIMEOUT, sleep_until},
};
use crate::{
    conflicts::{PROJECT, REGIONS},
    regions::events::SECOND,
    shared_history::wall_micros,
};
use anyhow::{Result, ensure};
use futures::future::{join_all, try_join};
use proto::request::RequestId;
use std::ops::Range;
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
};

/// The views share their sources, which may thus feed an old and a converted view at once.
pub const INLINE_VIEWS: &str = "
views:
  - name: users
    entity: user
    events:
      sources: [events_a, events_b, events_c]
      event_time: { field: at, unit: us }
      fields: [{ name: kind, type: int64 }, { name: amount, type: int64 }]
    features:
      - { name: total, aggregate: sum, of: amount, window: 30d }
      - { name: filtered, aggregate: sum, of: amount, window: 30d, where: { kind: 0 } }
  - name: items
    entity: item
    events:
      sources: [events_a, events_b, events_c]
      event_time: { field: at, unit: us }
      fields: [{ name: kind, type: int64 }, { name: amount, type: int64 }]
    features:
      - { name: total, aggregate: sum, of: amount, window: 30d }
      - { name: filtered, aggregate: sum, of: amount, window: 30d, where: { kind: 0 } }
";
/// In the order of their keys in [`EventNumber::FIELDS`].
const VIEW_NAMES: [&str; 2] = ["users", "items"];
/// How long a slow client waits before its next attempt, in microseconds.
const RETRY_DELAYS: Range<u64> = 2 * SECOND..8 * SECOND;
/// The views get events for at least this many microseconds before the upgrade.
const MIN_TIME_IN_OLD_FORMAT: u64 = 2 * SECOND;

/// A request that keeps its id through all attempts.
struct DelayedWrite {
    region: usize,
    request: v1::WriteRequest,
    events: [EventNumber; 1],
}

impl StreamClients {
    /// Returns when the faults have ended and all gateways serve totals from the imported events.
    pub(super) async fn run_upgrade(&self) -> Result<()> {
        let slow_writers = join_all((0..REGIONS.len()).map(|region| self.run_slow_writer(region)));
        let old_writes = self.begin_delayed_writes(0).await;
        tokio::select! {
            biased;
            _ = slow_writers => return Ok(()),
            result = try_join(self.convert_views(), self.delete_user()) => result?,
        };
        // The old path is closed by now. An event that it still took would not be imported.
        self.send_delayed_writes(&old_writes).await;
        let revision = self.make_change(Change::CorrectFilter).await?;
        sleep_until(self.fault_period.end).await;
        self.wait_for_builds(revision).await?;
        // Unlike the final check, this one is not repeated until the totals are right.
        self.check_lookup(self.pick_safe_region(), &[], &[]).await;
        Ok(())
    }

    /// The cutover needs all nodes, so only a run that begins early has faults in the later steps.
    async fn convert_views(&self) -> Result<()> {
        let max_delay = (self.fault_period.end - self.fault_period.start) / 3;
        let delay = if self.seed.is_multiple_of(2) { self.draw(0..max_delay) } else { 0 };
        sleep_until(wall_micros() + MIN_TIME_IN_OLD_FORMAT + delay).await;
        let connect_admin =
            || connect(self.pick_host(self.pick_safe_region())).map(AdminServiceClient::new);
        let finalize = async || -> Result<v1::UpgradeStatus> {
            let mut admin = connect_admin()?;
            let request = v1::FinalizeUpgradeRequest::default();
            call(request, LONG_CALL_TIMEOUT, |request| admin.finalize_upgrade(request)).await
        };
        self.retry("finalizing the upgrade", finalize).await?;
        let check_conversions = async || -> Result<()> {
            let mut admin = connect_admin()?;
            let request = v1::DescribeUpgradeRequest::default();
            let status =
                call(request, CALL_TIMEOUT, |request| admin.describe_upgrade(request)).await?;
            let is_final = status.format == status.newest_format;
            ensure!(is_final && status.conversions.is_empty(), "{status:?}");
            Ok(())
        };
        self.retry("the conversion", check_conversions).await
    }

    /// No build may bring the user back, whether the deletion precedes the conversion or not.
    async fn delete_user(&self) -> Result<()> {
        let now = wall_micros();
        sleep_until(self.draw(now..self.fault_period.end.max(now + 1))).await;
        self.ledger.lock().erasure_sent_at = Some(wall_micros());
        let delete = async || -> Result<()> {
            let host = self.pick_host(self.pick_safe_region());
            let mut gateway = FeatureServiceClient::new(connect(host)?);
            let request = v1::DeleteRequest {
                project: PROJECT.into(),
                what: Some(v1::delete_request::What::View(VIEW_NAMES[0].into())),
                keys: vec![build_key_column("user_id", [ERASED_USER])],
                ..Default::default()
            };
            let response = call(request, CALL_TIMEOUT, |request| gateway.delete(request)).await?;
            ensure!(response.accepted == 1, "{response:?}");
            Ok(())
        };
        self.retry("the deletion", delete).await
    }

    /// Always has requests under way, so some of them span each step of the conversion.
    async fn run_slow_writer(&self, region: usize) {
        while self.violation().is_none() {
            let writes = self.begin_delayed_writes(region).await;
            sleep_until(wall_micros() + self.draw(RETRY_DELAYS)).await;
            self.send_delayed_writes(&writes).await;
        }
    }

    /// Returns one request that was sent, and one whose first attempt has reached no gateway.
    async fn begin_delayed_writes(&self, region: usize) -> [DelayedWrite; 2] {
        let writes = [(); 2].map(|()| {
            let time = self.draw_event_time();
            let events = [self.ledger.lock().add_event(Sender::Client, region, time)];
            DelayedWrite { region, request: self.build_write(STREAM, &events), events }
        });
        self.send_delayed_writes(&writes[..1]).await;
        writes
    }

    async fn send_delayed_writes(&self, writes: &[DelayedWrite]) {
        for DelayedWrite { region, request, events } in writes {
            if let Ok(response) = self.write(self.pick_host(*region), request.clone(), events).await
            {
                self.check_lookup(*region, &response.token, events).await;
            }
        }
    }

    /// Turns the rows of a stream into one write for each inline view.
    pub(super) fn build_inline_write(&self, rows: &v1::ViewRows) -> v1::WriteRequest {
        let (keys, fields) = rows.features.split_at(VIEW_NAMES.len());
        let to_write = |(view, key): (&str, &v1::Column)| v1::ViewRows {
            view: view.into(),
            keys: vec![v1::KeyColumn {
                name: key.feature.clone(),
                ints: key.i64.clone(),
                ..v1::KeyColumn::default()
            }],
            features: fields.to_vec(),
            event_times_us: rows.event_times_us.clone(),
        };
        // The id is not dated back as in other runs, because its time selects the write's path.
        let id = RequestId::from_parts(wall_micros() / 1_000, self.random.lock().next_u128());
        v1::WriteRequest {
            project: PROJECT.into(),
            request_id: id.as_bytes().to_vec().into(),
            writes: VIEW_NAMES.into_iter().zip(keys).map(to_write).collect(),
            ..v1::WriteRequest::default()
        }
    }
}
