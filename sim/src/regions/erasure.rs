//! Erases people while other clients keep replaying their old rows and pairs in all regions. In the end, no region may
//! have a row of a person whose erasure was confirmed, and all regions must agree about everybody else.
//! Some people return after a lift, and all regions must have their new rows.

use super::{HOST_COUNT, gateway_address, region_of_host};
use crate::{
    conflicts::{ConflictWorkload, REGIONS, calls},
    faults::Host,
    random::Random,
    shared_history,
};
use anyhow::{Context, ensure};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};
use tonic::{Request, transport::Channel};
use wire::v1::{
    self, admin_service_client::AdminServiceClient, feature_service_client::FeatureServiceClient,
    lookup_request::Select,
};

pub const DEFINITIONS: &str = "
project: erasure
entities:
  - { name: person, keys: [{ name: id, type: int64 }] }
  - { name: pair, keys: [{ name: id, type: int64 }, { name: topic, type: int64 }], part_of: person }
  - name: spread_pair
    keys: [{ name: id, type: int64 }, { name: topic, type: int64 }]
    shard_by: [id, topic]
    part_of: person
views:
  - { name: profile, entity: person, features: [{ name: value, type: int64 }] }
  - { name: interest, entity: pair, features: [{ name: value, type: int64 }] }
  - { name: rating, entity: spread_pair, features: [{ name: value, type: int64 }] }
";
const PROJECT: &str = "erasure";
/// A replay has the person who is being erased, the next one, and this many earlier ones.
const REPLAYED_PEOPLE: i64 = 6;
const REPLAY_PAUSE: Duration = Duration::from_millis(400);
const ERASURE_PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// This person is in every replay, and is never erased.
const BYSTANDER: i64 = -1;
/// The value of the rows that a person gets after a lift.
const NEW_VALUE: i64 = -7;
const LIFT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Erasures {
    /// People are erased in the order of their ids.
    next_person: AtomicI64,
    /// The people whose erasure enough regions have confirmed.
    confirmed: Mutex<BTreeSet<i64>>,
    /// The people for whom new rows were sent, and whether all of those were accepted.
    returned: Mutex<BTreeMap<i64, bool>>,
    needed_regions: usize,
}

impl Erasures {
    /// An erasure must hold once so many regions have confirmed it. One is enough, unless a region can lose its data.
    pub fn new(needed_regions: usize) -> Self {
        Self { needed_regions, ..Self::default() }
    }

    pub async fn run_replays(
        self: Arc<Self>,
        workload: Arc<ConflictWorkload>,
    ) -> anyhow::Result<()> {
        let mut random = workload.random_for("replays");
        let event_time = shared_history::wall_micros() as i64;
        while !workload.is_load_over() {
            let next = self.next_person.load(Ordering::Relaxed);
            let people = ((next - REPLAYED_PEOPLE).max(0)..=next + 1).chain([BYSTANDER]);
            let rows: Vec<_> = people.map(|person| (person, person, event_time)).collect();
            let request = build_write(&rows);
            // Other clients check that writes succeed.
            let _ = connect(any_host(&mut random))?.write(with_timeout(request)).await;
            workload.pause(REPLAY_PAUSE).await;
        }
        Ok(())
    }

    pub async fn run_erasures(
        self: Arc<Self>,
        workload: Arc<ConflictWorkload>,
    ) -> anyhow::Result<()> {
        futures::try_join!(self.erase_people(&workload), self.lift_erasures(&workload))?;
        Ok(())
    }

    /// Lifts the latest erasure of an odd id, and writes that person's new rows through any region.
    async fn lift_erasures(&self, workload: &ConflictWorkload) -> anyhow::Result<()> {
        let mut random = workload.random_for("lifts");
        // A region that can lose its data can lose the new rows too.
        while self.needed_regions <= 1 && !workload.is_load_over() {
            workload.pause(ERASURE_PAUSE).await;
            let latest = self.confirmed.lock().iter().copied().rfind(|person| person % 2 == 1);
            let Some(person) = latest.filter(|person| !self.returned.lock().contains_key(person))
            else {
                continue;
            };
            let mut request = Request::new(v1::LiftErasureRequest {
                project: PROJECT.into(),
                entity: "person".into(),
                keys: vec![calls::build_key_column(vec![person])],
            });
            request.set_timeout(LIFT_TIMEOUT);
            let channel = shared_history::gateway_channel(&gateway_address(any_host(&mut random)))?;
            let Ok(lift) = AdminServiceClient::new(channel).lift_erasure(request).await else {
                continue;
            };
            let after = lift.into_inner().accepted_after_us.context("the erasure was forgotten")?;
            let request = with_timeout(build_write(&[(person, NEW_VALUE, after + 1)]));
            self.returned.lock().insert(person, false);
            if let Ok(response) = connect(any_host(&mut random))?.write(request).await {
                let response = response.into_inner();
                ensure!(response.erased == 0, "person {person} is blocked after the lift");
                self.returned.lock().insert(person, response.accepted == 3);
            }
        }
        Ok(())
    }

    async fn erase_people(&self, workload: &ConflictWorkload) -> anyhow::Result<()> {
        let mut random = workload.random_for("erasures");
        while !workload.is_load_over() {
            let person = self.next_person.load(Ordering::Relaxed);
            let request = v1::EraseRequest {
                project: PROJECT.into(),
                entity: "person".into(),
                keys: vec![calls::build_key_column(vec![person])],
                ..Default::default()
            };
            let receipt = connect(any_host(&mut random))?.erase(with_timeout(request)).await;
            let regions = receipt.map_or_default(|receipt| receipt.into_inner().regions);
            if regions.iter().filter(|region| region.unreadable_at_us.is_some()).count()
                >= self.needed_regions
            {
                self.confirmed.lock().insert(person);
            }
            self.next_person.store(person + 1, Ordering::Relaxed);
            workload.pause(ERASURE_PAUSE).await;
        }
        Ok(())
    }

    /// Checks all regions after the load has ended.
    pub async fn verify(&self) -> anyhow::Result<()> {
        let confirmed = self.confirmed.lock().clone();
        ensure!(!confirmed.is_empty(), "no erasure was confirmed, so none could be checked");
        let people: Vec<_> = (BYSTANDER..=self.next_person.load(Ordering::Relaxed)).collect();
        let returned = self.returned.lock().clone();
        let mut first_rows = None;
        for host in (0..HOST_COUNT).map(Host) {
            let region = REGIONS[region_of_host(host)];
            let names =
                ["profile:value", "interest:value", "rating:value"].map(String::from).into();
            let request = v1::LookupRequest {
                project: PROJECT.into(),
                select: Some(Select::Features(v1::Features { names })),
                rows: vec![calls::build_key_column(people.clone()), topic_column(people.len())],
                ..Default::default()
            };
            let response = connect(host)?.lookup(with_timeout(request)).await?.into_inner();
            let rows = calls::decode_values(&response).context("rows of people are unavailable")?;
            ensure!(
                rows[0] == [Some(BYSTANDER); 3],
                "region {region} has lost a person who was not erased"
            );
            for (person, row) in people.iter().zip(&rows) {
                let is_right = match returned.get(person) {
                    Some(true) => *row == [Some(NEW_VALUE); 3],
                    Some(false) => row.iter().flatten().all(|value| *value == NEW_VALUE),
                    None => !confirmed.contains(person) || *row == [None; 3],
                };
                ensure!(is_right, "region {region} has {row:?} of person {person}, who was erased");
            }
            ensure!(
                *first_rows.get_or_insert_with(|| rows.clone()) == rows,
                "regions disagree on who is erased"
            );
        }
        Ok(())
    }
}

/// Each row has a person, a value and an event time, and goes to all three views.
fn build_write(rows: &[(i64, i64, i64)]) -> v1::WriteRequest {
    let mut writes = vec![calls::build_view_rows("profile", &["value"], rows)];
    for view in ["interest", "rating"] {
        let mut pairs = calls::build_view_rows(view, &["value"], rows);
        pairs.keys.push(topic_column(rows.len()));
        writes.push(pairs);
    }
    v1::WriteRequest { project: PROJECT.into(), writes, ..Default::default() }
}

fn topic_column(rows: usize) -> v1::KeyColumn {
    v1::KeyColumn { name: "topic".into(), ints: vec![1; rows], ..Default::default() }
}

fn any_host(random: &mut Random) -> Host {
    Host(random.next_below(HOST_COUNT as u64) as usize)
}

fn connect(host: Host) -> anyhow::Result<FeatureServiceClient<Channel>> {
    Ok(FeatureServiceClient::new(shared_history::gateway_channel(&gateway_address(host))?))
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}
