//! A job replaces a view night after night, and undoes some nights. Each response must have all rows of one night, and
//! none of another. Another view of the same lookup must stay available.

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
views:
  - { name: sales, entity: item, features: [{ name: night, type: int64 }] }
  - { name: stock, entity: item, features: [{ name: count, type: int64 }] }
";
const PROJECT: &str = "nightly";
const VIEW: &str = "sales";
const REPLACED_FEATURE: &str = "sales:night";
const OTHER_FEATURE: &str = "stock:count";
/// Like the deadline of a model server, this is shorter than a failover.
const SHORT_DEADLINE: Duration = Duration::from_millis(50);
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
        let request = v1::CompleteReplacementRequest {
            project: PROJECT.into(),
            target,
            allow_smaller: true,
            ..Default::default()
        };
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
        let gateway = connect(&mut random)?;
        check_other_view(&workload, &gateway).await;
        look_up_night(&workload, gateway).await;
        workload.pause(PAUSE).await;
    }
    Ok(())
}

/// Reports a view that is available alone, but not together with the replaced one. A fault can begin or end between two
/// lookups, so that must happen several times in a row.
async fn check_other_view(workload: &ConflictWorkload, gateway: &Channel) {
    for _ in 0..3 {
        let Some(together) =
            look_up(gateway, &[REPLACED_FEATURE, OTHER_FEATURE], Some(SHORT_DEADLINE)).await
        else {
            return;
        };
        check_night(workload, &together);
        if is_column_available(&together, 1) {
            return;
        }
        let alone = look_up(gateway, &[OTHER_FEATURE], Some(SHORT_DEADLINE / 2)).await;
        if !alone.is_some_and(|response| is_column_available(&response, 0)) {
            return;
        }
    }
    workload.report_violation(
        "a view is unavailable only because the same lookup reads a replaced view".into(),
    );
}

fn is_column_available(response: &v1::LookupResponse, column: usize) -> bool {
    (0..KEYS as usize).all(|row| calls::decode_value(response, column, row).is_some())
}

/// Returns `None` if some value is unavailable.
async fn look_up_night(workload: &ConflictWorkload, gateway: Channel) -> Option<i64> {
    let response = look_up(&gateway, &[REPLACED_FEATURE], None).await?;
    let night = check_night(workload, &response);
    is_column_available(&response, 0).then_some(night)
}

/// Returns the night in the first column, and reports available values that do not belong to it.
fn check_night(workload: &ConflictWorkload, response: &v1::LookupResponse) -> i64 {
    let values: Vec<_> = (0..KEYS)
        .filter_map(|key| Some((key, calls::decode_value(response, 0, key as usize)?)))
        .collect();
    let night = values.iter().find_map(|(_, value)| *value).unwrap_or(0);
    if values.iter().any(|(key, value)| *value != keys_of(night).contains(key).then_some(night)) {
        workload.report_violation(format!(
            "region {} returned rows of no single night: {values:?}",
            response.region
        ));
    }
    night
}

async fn look_up(
    gateway: &Channel,
    features: &[&str],
    deadline: Option<Duration>,
) -> Option<v1::LookupResponse> {
    let names = features.iter().map(|name| (*name).to_owned()).collect();
    let mut request = tonic::Request::new(v1::LookupRequest {
        project: PROJECT.into(),
        select: Some(Select::Features(v1::Features { names })),
        rows: vec![calls::build_key_column((0..KEYS).collect())],
        on_unavailable: v1::OnUnavailable::Serve.into(),
        ..Default::default()
    });
    if let Some(deadline) = deadline {
        request.set_timeout(deadline);
    }
    let response =
        timeout(CALL_TIMEOUT, FeatureServiceClient::new(gateway.clone()).lookup(request)).await;
    Some(response.ok()?.ok()?.into_inner())
}
