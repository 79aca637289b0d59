//! Erases people while other clients keep replaying their old rows and pairs in all regions. In the end, no region may
//! have a row of a person whose erasure was confirmed, and all regions must agree about everybody else.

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
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};
use tonic::{Request, transport::Channel};
use wire::v1::{self, feature_service_client::FeatureServiceClient, lookup_request::Select};

pub const DEFINITIONS: &str = "
project: erasure
entities:
  - { name: person, keys: [{ name: id, type: int64 }] }
  - { name: pair, keys: [{ name: id, type: int64 }, { name: topic, type: int64 }], part_of: person }
views:
  - { name: profile, entity: person, features: [{ name: value, type: int64 }] }
  - { name: interest, entity: pair, features: [{ name: value, type: int64 }] }
";
const PROJECT: &str = "erasure";
/// A replay has the person who is being erased, the next one, and this many earlier ones.
const REPLAYED_PEOPLE: i64 = 6;
const REPLAY_PAUSE: Duration = Duration::from_millis(400);
const ERASURE_PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// This person is in every replay, and is never erased.
const BYSTANDER: i64 = -1;

#[derive(Default)]
pub struct Erasures {
    /// People are erased in the order of their ids.
    next_person: AtomicI64,
    /// The people whose erasure enough regions have confirmed.
    confirmed: Mutex<BTreeSet<i64>>,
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
            let mut pairs = calls::build_view_rows("interest", &["value"], &rows);
            pairs.keys.push(topic_column(rows.len()));
            let writes = vec![calls::build_view_rows("profile", &["value"], &rows), pairs];
            let request =
                v1::WriteRequest { project: PROJECT.into(), writes, ..Default::default() };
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
            let regions = receipt.map(|receipt| receipt.into_inner().regions).unwrap_or_default();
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
        let mut first_rows = None;
        for host in (0..HOST_COUNT).map(Host) {
            let region = REGIONS[region_of_host(host)];
            let names = vec!["profile:value".into(), "interest:value".into()];
            let request = v1::LookupRequest {
                project: PROJECT.into(),
                select: Some(Select::Features(v1::Features { names })),
                rows: vec![calls::build_key_column(people.clone()), topic_column(people.len())],
                ..Default::default()
            };
            let response = connect(host)?.lookup(with_timeout(request)).await?.into_inner();
            let rows = calls::decode_values(&response).context("rows of people are unavailable")?;
            ensure!(
                rows[0] == [Some(BYSTANDER); 2],
                "region {region} has lost a person who was not erased"
            );
            for (person, row) in people.iter().zip(&rows) {
                ensure!(
                    !confirmed.contains(person) || *row == [None; 2],
                    "region {region} has {row:?} of person {person}, who was erased"
                );
            }
            ensure!(
                *first_rows.get_or_insert_with(|| rows.clone()) == rows,
                "regions disagree on who is erased"
            );
        }
        Ok(())
    }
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
