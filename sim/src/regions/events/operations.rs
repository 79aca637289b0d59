//! What operators do to the aggregate view while its events flow: loads, and one further operation.

use super::{AT_THE_END, BACKFILL, DEFINITIONS, EventFeed, PAUSE, SECOND, SentEvent};
use crate::{
    conflicts::{
        ConflictWorkload, PROJECT, REGIONS,
        calls::{RegionGateways, build_view_rows},
    },
    faults::Host,
    random::Random,
    regions::{
        MultiRegionScenario, faults::DataLoss, gateway_address, hosts_in_region,
        streams::check_builds,
    },
    shared_history::{self, wall_micros},
};
use anyhow::{Result, ensure};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Code, transport::Channel};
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
const PAST_AGES: Range<u64> = 25 * 86_400..28 * 86_400;
/// In seconds. No load covers this age, so only the view's `since` keeps such an event out.
const HIDDEN_AGE: u64 = 29 * 86_400;
const ROWS_PER_REQUEST: usize = 12;
/// The pause before each load. The second load is sent during the faults.
const LOAD_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];
/// Completing a load waits for the object store and for other regions.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(15);

/// What happens to the aggregate view besides the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum EventOperation {
    /// New windows are built from the history, whose object store has faults too.
    NewWindows,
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
    /// Carries out the operation. Meanwhile the past events are loaded, if the run has loads.
    pub async fn run_operations(
        self: Arc<Self>,
        workload: Arc<ConflictWorkload>,
        scenario: MultiRegionScenario,
    ) -> Result<()> {
        let mut random = workload.random_for("loads");
        self.send_event_before_since(&workload, &mut random).await?;
        let operate = async {
            sleep(OPERATION_DELAY).await;
            match self.operation {
                Some(EventOperation::NewWindows) => {
                    apply(format!("{DEFINITIONS}{NEW_FEATURES}")).await?;
                }
                Some(EventOperation::DataLoss) => {
                    accept_loss(DataLoss::from_seed(scenario.seed).region, || {
                        workload.is_load_over()
                    })
                    .await?;
                }
                Some(EventOperation::Move) => self.move_source().await?,
                Some(EventOperation::Delete | EventOperation::Skew) | None => {}
            }
            anyhow::Ok(())
        };
        if !scenario.has_loads() {
            return operate.await;
        }
        let load = async { Ok(self.load_past_events(&workload, &mut random).await) };
        let ((), revision) = Box::pin(futures::future::try_join(operate, load)).await?;
        // The totals do not show whether the build of a repeated load is served yet.
        while check_builds(Host(0), revision).await.is_err() {
            sleep(PAUSE).await;
        }
        // If the first such event was counted, the builds have taken it out again.
        self.send_event_before_since(&workload, &mut random).await
    }

    /// The event is not recorded, so any lookup that counts it is a violation.
    async fn send_event_before_since(
        &self,
        workload: &ConflictWorkload,
        random: &mut Random,
    ) -> Result<()> {
        let time = wall_micros() - HIDDEN_AGE * SECOND;
        let event = SentEvent { key: 0, time, ..self.new_event(BACKFILL, workload, random) };
        let request = build_write("events", &[event], workload.next_request_id(random));
        // A fault may make the write fail.
        drop(RegionGateways::connect(workload)?.write(0, &request).await);
        Ok(())
    }

    /// Loads the same events twice, and returns the revision of the second load.
    async fn load_past_events(&self, workload: &ConflictWorkload, random: &mut Random) -> u64 {
        let now = wall_micros();
        let times = now - PAST_AGES.end * SECOND..now - PAST_AGES.start * SECOND;
        let events = [(); PAST_EVENTS].map(|()| SentEvent {
            time: random.next_in(times.clone()),
            amount: random.next_in(1..1_000_000).cast_signed(),
            accepted: Some((0, AT_THE_END)),
            ..self.new_event(BACKFILL, workload, random)
        });
        self.state.lock().events.extend(events);
        let mut revision = 0;
        for delay in LOAD_DELAYS {
            sleep(delay).await;
            revision = loop {
                if let Ok(revision) = send_load(&events, &times, workload, random).await {
                    break revision;
                }
                sleep(5 * PAUSE).await;
            };
            self.state.lock().coverage.backfills += 1;
        }
        revision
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
            EventOperation::NewWindows | EventOperation::Delete | EventOperation::Skew => None,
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
        // The protocol must also be right for readers that run during the loss.
        keep_sources_running: true,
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

/// Returns the revision of a new load. Abandons the load at the first request that fails.
async fn send_load(
    events: &[SentEvent],
    times: &Range<u64>,
    workload: &ConflictWorkload,
    random: &mut Random,
) -> Result<u64> {
    let mut admin = connect(Host(0))?;
    let mut gateways = RegionGateways::connect(workload)?;
    let period = Some(v1::EventPeriod {
        start_us: times.start.cast_signed(),
        end_us: times.end.cast_signed(),
    });
    let request = v1::BeginLoadRequest { project: PROJECT.into(), stream: "events".into(), period };
    let target = timeout(CALL_TIMEOUT, admin.begin_load(request)).await??.into_inner().target;
    for events in events.chunks(ROWS_PER_REQUEST) {
        let request = build_write(&format!("{target}.1"), events, workload.next_request_id(random));
        let response = gateways.write(0, &request).await?;
        ensure!(response.accepted == events.len() as u64, "{response:?}");
    }
    let request = v1::CompleteLoadRequest {
        project: PROJECT.into(),
        target,
        period,
        parts: vec![v1::LoadedPart { part: 1, events: events.len() as u64 }],
        ..Default::default()
    };
    loop {
        match timeout(COMPLETION_TIMEOUT, admin.complete_load(request.clone())).await? {
            // A repeated call continues the check of the load.
            Err(status) if status.code() == Code::DeadlineExceeded => {}
            result => return Ok(result?.into_inner().revision),
        }
        sleep(PAUSE).await;
    }
}

fn build_write(target: &str, events: &[SentEvent], request_id: Vec<u8>) -> v1::WriteRequest {
    let column = |name, value: fn(&SentEvent) -> i64| {
        let to_row = |event: &SentEvent| (event.key, value(event), event.time.cast_signed());
        build_view_rows(target, &[name], &events.iter().map(to_row).collect::<Vec<_>>())
    };
    let mut write = column("sender", |event| event.sender as i64);
    write.features.extend(column("amount", |event| event.amount).features);
    v1::WriteRequest {
        project: PROJECT.into(),
        request_id: request_id.into(),
        writes: vec![write],
        ..v1::WriteRequest::default()
    }
}
