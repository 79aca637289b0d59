//! What operators do to the aggregate view while its events flow: a backfill, and one further operation.

use super::{AT_THE_END, BACKFILL, DEFINITIONS, EventFeed, PAUSE, SECOND, SentEvent};
use crate::{
    conflicts::{
        ConflictWorkload, PROJECT, REGIONS,
        calls::{RegionGateways, build_view_rows},
    },
    faults::Host,
    random::Random,
    regions::{faults::DataLoss, gateway_address, hosts_in_region},
    shared_history::{self, wall_micros},
};
use anyhow::{Result, ensure};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use wire::v1::{self, admin_service_client::AdminServiceClient};

/// They follow the features of [`DEFINITIONS`].
const NEW_FEATURES: &str = "      - { name: sum_6h, aggregate: sum, of: amount, window: 6h }
      - { name: sum_90d, aggregate: sum, of: amount, window: 90d }
";
/// The region that is evacuated, and whose source moves to the first region.
const MOVED_REGION: usize = 1;
const OPERATION_DELAY: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PAST_EVENTS: usize = 30;
/// In seconds. These events precede the view's `since`, and are in its longest window.
const PAST_AGES: Range<u64> = 25 * 86_400..29 * 86_400;
/// The backfill also has so many events of the topics, which it must reject.
const OVERLAPPING_EVENTS: usize = 4;
const ROWS_PER_REQUEST: usize = 12;
const FINGERPRINT: u32 = 1;

/// What happens to the aggregate view besides the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum EventOperation {
    /// New windows are filled from the history, whose object store has faults too.
    Fill,
    /// A region loses all replicas of some shards, and continues without their data.
    DataLoss,
    /// A region is evacuated, its source moves to another one, and it rejoins.
    Move,
    /// The deletion of a key is dated only a second ahead, so that its later events count again.
    Delete,
    /// The clocks of a region are ahead, and `max_offset` allows that. So its tiles reach gateways whose time is earlier.
    Skew,
}

fn connect(host: Host) -> Result<AdminServiceClient<Channel>> {
    Ok(AdminServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?))
}

impl EventFeed {
    /// Carries out the operation. Meanwhile the backfill is sent again and again, and once more after it.
    pub async fn run_operations(
        self: Arc<Self>,
        workload: Arc<ConflictWorkload>,
        seed: u64,
    ) -> Result<()> {
        let operate = async {
            sleep(OPERATION_DELAY).await;
            match self.operation {
                Some(EventOperation::Fill) => apply(format!("{DEFINITIONS}{NEW_FEATURES}")).await?,
                Some(EventOperation::DataLoss) => {
                    accept_loss(DataLoss::from_seed(seed).region, || workload.is_load_over())
                        .await?;
                }
                Some(EventOperation::Move) => self.move_source().await?,
                Some(EventOperation::Delete | EventOperation::Skew) | None => {}
            }
            self.state.lock().is_operation_done = true;
            Ok(())
        };
        let backfill = async {
            let mut random = workload.random_for("backfill");
            sleep(OPERATION_DELAY / 2).await;
            let rows = self.add_past_events(&workload, &mut random);
            loop {
                let is_last = self.state.lock().is_operation_done;
                let is_complete = send_backfill(&rows, &workload, &mut random).await.is_ok();
                self.state.lock().coverage.backfills += usize::from(is_complete);
                if is_complete && is_last {
                    return Ok(());
                }
                sleep(5 * PAUSE).await;
            }
        };
        futures::future::try_join(operate, backfill).await.map(drop)
    }

    /// Returns the rows of the backfill.
    fn add_past_events(&self, workload: &ConflictWorkload, random: &mut Random) -> Vec<SentEvent> {
        let new_event = |_| SentEvent {
            time: wall_micros() - random.next_in(PAST_AGES) * SECOND,
            amount: random.next_in(1..1_000_000).cast_signed(),
            accepted: Some((0, AT_THE_END)),
            ..self.new_event(BACKFILL, workload, random)
        };
        let mut rows: Vec<_> = (0..PAST_EVENTS).map(new_event).collect();
        let events = &mut self.state.lock().events;
        events.extend(&rows);
        rows.extend(
            events.iter().filter(|event| event.sender < REGIONS.len()).take(OVERLAPPING_EVENTS),
        );
        rows
    }

    async fn move_source(&self) -> Result<()> {
        // No region's staleness covers a source on its way.
        self.state.lock().moving_source = Some(MOVED_REGION);
        change_region("evacuate", "evacuated").await?;
        let region = |index: usize| format!("region: {} }}", REGIONS[index]);
        apply(DEFINITIONS.replace(&region(MOVED_REGION), &region(0))).await?;
        change_region("rejoin", "active").await
    }

    /// The region that may lose a client's events, or forget its requests.
    pub(super) fn find_unsafe_region(
        operation: Option<EventOperation>,
        seed: u64,
    ) -> Option<usize> {
        match operation? {
            EventOperation::Fill | EventOperation::Delete | EventOperation::Skew => None,
            EventOperation::DataLoss => Some(DataLoss::from_seed(seed).region),
            EventOperation::Move => Some(MOVED_REGION),
        }
    }
}

async fn apply(definitions: String) -> Result<()> {
    Ok(shared_history::apply_definitions(&gateway_address(Host(0)), definitions).await?)
}

async fn change_region(operation: &str, goal: &str) -> Result<()> {
    let mut admin = connect(Host(0))?;
    let name = REGIONS[MOVED_REGION];
    loop {
        let list =
            timeout(CALL_TIMEOUT, admin.list_regions(v1::ListRegionsRequest::default())).await;
        if let Ok(Ok(list)) = list
            && let Some(region) =
                list.into_inner().regions.into_iter().find(|region| region.name == name)
        {
            if region.state == goal {
                return Ok(());
            }
            if region.goal != goal {
                let request = v1::OperateRegionRequest {
                    region: name.into(),
                    operation: operation.into(),
                    ..Default::default()
                };
                drop(timeout(CALL_TIMEOUT, admin.operate_region(request)).await);
            }
        }
        sleep(PAUSE).await;
    }
}

/// Recovers whatever looks lost, also shards whose nodes are only down, until the faults have ended.
pub async fn accept_loss(region: usize, have_faults_ended: impl Fn() -> bool) -> Result<()> {
    let mut admin = connect(hosts_in_region(region).next().expect("a region has hosts"))?;
    let request = v1::RecoverRequest {
        region: REGIONS[region].into(),
        accept_loss_of: "single".into(),
        ..Default::default()
    };
    loop {
        let is_last = have_faults_ended();
        let response = timeout(CALL_TIMEOUT, admin.recover(request.clone())).await;
        if is_last && matches!(response, Ok(Ok(plan)) if plan.get_ref().shards.is_empty()) {
            return Ok(());
        }
        sleep(3 * PAUSE).await;
    }
}

/// Sends all rows from the first, as `atoll load` does. Fails at the first request without a complete answer.
async fn send_backfill(
    rows: &[SentEvent],
    workload: &ConflictWorkload,
    random: &mut Random,
) -> Result<()> {
    let mut admin = connect(Host(0))?;
    let mut gateways = RegionGateways::connect(workload)?;
    let mut record = async |sent_with| -> Result<u64> {
        let request = v1::BackfillEventsRequest {
            project: PROJECT.into(),
            view: "events".into(),
            fingerprint: FINGERPRINT,
            known_after_us: None,
            sent_with,
        };
        Ok(timeout(CALL_TIMEOUT, admin.backfill_events(request)).await??.into_inner().incarnations)
    };
    let incarnations = record(None).await?;
    for (rows, first) in rows.chunks(ROWS_PER_REQUEST).zip((0..).step_by(ROWS_PER_REQUEST)) {
        let column = |name, value: fn(&SentEvent) -> i64| {
            let rows: Vec<_> = rows
                .iter()
                .map(|event| (event.key, value(event), event.time.cast_signed()))
                .collect();
            build_view_rows("events", &[name], &rows)
        };
        let mut write = column("sender", |event| event.sender as i64);
        write.features.extend(column("amount", |event| event.amount).features);
        let offsets = (first..).take(rows.len()).collect();
        let request = v1::WriteRequest {
            project: PROJECT.into(),
            request_id: workload.next_request_id(random).into(),
            writes: vec![write],
            past_events: Some(v1::PastEvents { fingerprint: FINGERPRINT, incarnations, offsets }),
            ..v1::WriteRequest::default()
        };
        let response = gateways.write(0, &request).await?;
        let are_own_faults =
            response.rejected.iter().all(|rejection| rejection.field == "event_time");
        ensure!(response.unknown.is_empty() && are_own_faults, "{response:?}");
    }
    record(Some(incarnations)).await.map(drop)
}
