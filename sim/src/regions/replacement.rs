//! A job replaces a view night after night, and undoes some nights. Each response must have all rows of one night, and
//! none of another.

use super::{HOST_COUNT, gateway_address};
use crate::{
    conflicts::{ConflictWorkload, calls},
    faults::Host,
    random::Random,
    shared_history,
};
use anyhow::ensure;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
    lookup_request::Select,
};

pub const DEFINITIONS: &str = "
project: nightly
entities: [{ name: item, keys: [{ name: id, type: int64 }] }]
views: [{ name: sales, entity: item, features: [{ name: night, type: int64 }] }]
";
const PROJECT: &str = "nightly";
const VIEW: &str = "sales";
const KEYS: i64 = 24;
const PAUSE: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the longest fault.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(15);

/// Each row has the number of its night. Night 0 is the empty view before the first replacement.
fn keys_of(night: i64) -> Range<i64> {
    if night == 0 { 0..0 } else { night % 8..night % 8 + 16 }
}

fn connect(random: &mut Random) -> anyhow::Result<Channel> {
    let host = Host(random.next_below(HOST_COUNT as u64) as usize);
    Ok(shared_history::gateway_channel(&gateway_address(host))?)
}

/// Counts the switches that were confirmed.
pub async fn run_job(
    workload: Arc<ConflictWorkload>,
    switches: Arc<AtomicUsize>,
) -> anyhow::Result<()> {
    // After a call without an answer, the job does not know which night is served.
    let mut random = workload.random_for("nightly job");
    let mut night = 0;
    let mut served = Some(0);
    while !workload.is_load_over() {
        workload.pause(PAUSE).await;
        let gateway = connect(&mut random)?;
        let previous = served;
        night += 1;
        let Ok(target) = write_night(&gateway, night).await else {
            continue;
        };
        let mut admin = AdminServiceClient::new(gateway.clone());
        let request =
            v1::CompleteReplacementRequest { project: PROJECT.into(), target, allow_smaller: true };
        let mut is_confirmed = matches!(
            timeout(COMPLETE_TIMEOUT, admin.complete_replacement(request)).await,
            Ok(Ok(_))
        );
        served = is_confirmed.then_some(night);
        if is_confirmed && random.next_below(2) == 0 {
            workload.pause(5 * PAUSE).await;
            let request = v1::UndoReplacementRequest {
                project: PROJECT.into(),
                view: VIEW.into(),
                ..Default::default()
            };
            is_confirmed =
                matches!(timeout(CALL_TIMEOUT, admin.undo_replacement(request)).await, Ok(Ok(_)));
            // An undo without an answer may still take effect after any later switch.
            if !is_confirmed {
                return Ok(());
            }
            served = previous;
        }
        switches.fetch_add(is_confirmed.into(), Ordering::Relaxed);
        if let Some((expected, found)) =
            served.zip(look_up_night(&workload, gateway).await).filter(|(one, other)| one != other)
        {
            workload.report_violation(format!(
                "after a switch to night {expected}, its gateway serves night {found}"
            ));
        }
    }
    Ok(())
}

/// Ends an earlier replacement, and returns the target of a new one that has all rows.
async fn write_night(gateway: &Channel, night: i64) -> anyhow::Result<String> {
    let mut admin = AdminServiceClient::new(gateway.clone());
    let request = v1::CancelReplacementRequest { project: PROJECT.into(), view: VIEW.into() };
    drop(timeout(CALL_TIMEOUT, admin.cancel_replacement(request)).await?);
    let request = v1::BeginReplacementRequest {
        project: PROJECT.into(),
        view: VIEW.into(),
        ..Default::default()
    };
    let target =
        timeout(CALL_TIMEOUT, admin.begin_replacement(request)).await??.into_inner().target;
    let now = shared_history::wall_micros().cast_signed();
    let rows: Vec<_> = keys_of(night).map(|key| (key, night, now)).collect();
    let writes = vec![calls::build_view_rows(&target, &["night"], &rows)];
    let request = v1::WriteRequest { project: PROJECT.into(), writes, ..Default::default() };
    let written =
        timeout(CALL_TIMEOUT, FeatureServiceClient::new(gateway.clone()).write(request)).await??;
    ensure!(written.into_inner().accepted as usize == rows.len(), "some rows are missing");
    Ok(target)
}

pub async fn run_reader(workload: Arc<ConflictWorkload>) -> anyhow::Result<()> {
    let mut random = workload.random_for("nightly reader");
    while !workload.is_load_over() {
        look_up_night(&workload, connect(&mut random)?).await;
        workload.pause(PAUSE).await;
    }
    Ok(())
}

/// Returns `None` if some value is unavailable. Reports a response that is not one whole night.
async fn look_up_night(workload: &ConflictWorkload, gateway: Channel) -> Option<i64> {
    let request = v1::LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(v1::Features { names: vec![format!("{VIEW}:night")] })),
        rows: vec![calls::build_key_column((0..KEYS).collect())],
        ..Default::default()
    };
    let response = timeout(CALL_TIMEOUT, FeatureServiceClient::new(gateway).lookup(request))
        .await
        .ok()?
        .ok()?
        .into_inner();
    let values = calls::decode_values(&response)?.concat();
    let night = values.iter().flatten().next().copied().unwrap_or(0);
    if values
        != (0..KEYS).map(|key| keys_of(night).contains(&key).then_some(night)).collect::<Vec<_>>()
    {
        workload.report_violation(format!(
            "region {} returned rows of no single night: {values:?}",
            response.region
        ));
    }
    Some(night)
}
