//! Writes rows of a view that resides in one region only, and checks that no connection to another
//! region carried them.

use super::region_of_host;
use crate::{
    conflicts::{ConflictWorkload, REGIONS, calls},
    faults::Host,
    random::Random,
    shared_history,
    simulation::{SearchPattern, TrafficInspector, node},
};
use std::{sync::Arc, time::Duration};
use tonic::{Code, Request, Status};
use wire::v1::{self, feature_service_client::FeatureServiceClient, lookup_request::Select};

/// The views that are defined in addition to those of the workload.
pub const DEFINITIONS: &str = "
project: residency
entities:
  - { name: person, keys: [{ name: id, type: int64 }] }
views:
  - { name: local, entity: person, regions: [a], features: [{ name: marker, type: int64 }] }
  - { name: shared, entity: person, features: [{ name: marker, type: int64 }] }
";
/// The only region that stores the view `local`.
const OWNER_REGION: usize = 0;
/// The views, each with the value in all its rows. These values occur nowhere else, so the traffic
/// can be searched for them.
const VIEW_MARKERS: [(&str, i64); 2] =
    [("local", 0x5ca1_ab1e_0ddb_a115), ("shared", 0x0b57_ac1e_c0a5_7a15)];
const ROWS: u64 = 40;
const ROWS_PER_WRITE: usize = 5;
const PAUSE: Duration = Duration::from_millis(150);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates an inspector that searches the traffic for the markers.
pub fn traffic_inspector() -> TrafficInspector {
    let markers: Vec<SearchPattern> =
        VIEW_MARKERS.iter().map(|(_, marker)| marker.to_le_bytes()).collect();
    TrafficInspector::new(&markers)
}

/// Writes both views in the region that stores them, and sends lookups of the view `local` to the
/// other regions, which must refuse them.
pub async fn run_client(workload: Arc<ConflictWorkload>) -> anyhow::Result<()> {
    let mut random = workload.random_for("homebound");
    while !workload.is_load_over() {
        let host = Host(random.next_below(super::HOST_COUNT as u64) as usize);
        let mut gateway = FeatureServiceClient::new(shared_history::gateway_channel(
            &super::gateway_address(host),
        )?);
        if region_of_host(host) == OWNER_REGION {
            // Other clients check that writes succeed.
            let _ = gateway.write(with_timeout(write_request(&mut random))).await;
        } else {
            let response = gateway.lookup(with_timeout(lookup_request())).await;
            if let Some(error) = find_residency_violation(response.map(drop)) {
                workload.report_violation(format!("{}: {error}", node::node_name(host.0)));
            }
        }
        workload.pause(PAUSE).await;
    }
    Ok(())
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

fn write_request(random: &mut Random) -> v1::WriteRequest {
    let ids: Vec<i64> = (0..ROWS_PER_WRITE).map(|_| random.next_below(ROWS) as i64).collect();
    let build_rows = |(view, marker): (&str, i64)| {
        let rows: Vec<(i64, i64, i64)> =
            ids.iter().map(|id| (*id, marker, wall_micros())).collect();
        calls::build_view_rows(view, &["marker"], &rows)
    };
    v1::WriteRequest {
        project: "residency".into(),
        writes: VIEW_MARKERS.map(build_rows).into(),
        ..v1::WriteRequest::default()
    }
}

fn wall_micros() -> i64 {
    shared_history::wall_micros() as i64
}

fn lookup_request() -> v1::LookupRequest {
    v1::LookupRequest {
        project: "residency".into(),
        select: Some(Select::Features(v1::Features { names: vec!["local:marker".into()] })),
        rows: vec![calls::build_key_column((0..ROWS as i64).collect())],
        on_unavailable: v1::OnUnavailable::Serve.into(),
        ..v1::LookupRequest::default()
    }
}

/// Returns a violation if the region returned the view `local` or rejected the lookup as invalid.
/// Other errors are expected.
fn find_residency_violation(response: Result<(), Status>) -> Option<String> {
    match response {
        Ok(()) => Some("a view was read in a region that does not hold it".into()),
        Err(status) if status.code() == Code::FailedPrecondition => None,
        Err(status) if calls::is_invalid_request(&status) => {
            Some(format!("a valid lookup was rejected: {status}"))
        }
        Err(_) => None,
    }
}

/// Returns the violations in the traffic: values of the view `local` must stay in their region.
pub fn find_leaks(inspector: &TrafficInspector) -> Vec<String> {
    let region_of_name = |host: &str| {
        let mut hosts = (0..super::HOST_COUNT).map(Host);
        hosts.find(|candidate| node::node_name(candidate.0) == host).map(region_of_host)
    };
    let connected_regions = |index: usize| {
        inspector
            .connections_with_pattern(index)
            .into_iter()
            .map(|(from, to)| (region_of_name(&from), region_of_name(&to)))
    };
    let mut violations = Vec::new();
    let owner = Some(OWNER_REGION);
    if let Some((from, to)) = connected_regions(0).find(|ends| *ends != (owner, owner)) {
        let name = |region: Option<usize>| region.map_or("?", |region| REGIONS[region]);
        let from = name(from);
        let to = name(to);
        violations
            .push(format!("rows that must stay in one region were sent between {from} and {to}"));
    }
    // If the inspector found no traffic at all, it would not detect a violation either.
    let has_found_traffic =
        connected_regions(0).count() > 0 && connected_regions(1).any(|(from, to)| from != to);
    if !has_found_traffic {
        violations.push(
            "the traffic inspector found no rows within the owner region or between regions".into(),
        );
    }
    violations
}
