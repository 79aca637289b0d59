//! Tests the simulation itself with a small cluster: three hosts that send requests to each other
//! under crashes, pauses and partitions. Two runs of a seed have the same trace, and different
//! seeds have different traces.

use net::network::Network;
use sim::{
    faults::{self, FaultBudget, HostFault},
    random::Random,
    simulation::{
        HostClock, RunTrace, SimNetwork, SimulatedMachine, Simulation, SimulationConfig,
        build_components, check_determinism,
    },
};
use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};

const HOSTS: [&str; 3] = ["a", "b", "c"];
const PORT: u16 = 7000;
const RUN_TIME: Duration = Duration::from_secs(20);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// The state of a host that survives crashes: the number of requests from each peer.
type RequestCounts = Rc<RefCell<HashMap<String, u64>>>;

/// Answers each request with the number of requests from the same peer.
async fn serve(
    name: &'static str,
    network: Arc<dyn Network>,
    counts: RequestCounts,
    trace: RunTrace,
) {
    let any = SocketAddr::from(([0, 0, 0, 0], PORT));
    let mut listener = network.listen(any).await.expect("the port of a new host is free");
    let bound_address = listener.address().expect("a listener knows its address");
    assert_eq!(bound_address, any);
    loop {
        let (mut connection, _) = listener.accept().await.expect("a simulated listener accepts");
        let (counts, trace) = (counts.clone(), trace.clone());
        tokio::task::spawn_local(async move {
            let mut peer = [0; 1];
            while connection.read_exact(&mut peer).await.is_ok() {
                let peer_name = String::from_utf8_lossy(&peer).into_owned();
                let count = {
                    let mut counts = counts.borrow_mut();
                    let count = counts.entry(peer_name.clone()).or_default();
                    *count += 1;
                    *count
                };
                trace.add_event(format_args!("{name} received request {count} from {peer_name}"));
                if connection.write_all(&count.to_le_bytes()).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Sends requests to a peer over one connection until it breaks.
async fn send_requests(
    name: &str,
    peer: &str,
    network: &dyn Network,
    pause: Duration,
    trace: &RunTrace,
) {
    let address = format!("{peer}:{PORT}");
    let Ok(Ok(mut connection)) = timeout(RESPONSE_TIMEOUT, network.connect(&address)).await else {
        trace.add_event(format_args!("{name} cannot reach {peer}"));
        return;
    };
    loop {
        let response = timeout(RESPONSE_TIMEOUT, async {
            connection.write_all(name.as_bytes()).await?;
            connection.read_u64_le().await
        });
        match response.await {
            Ok(Ok(count)) => {
                trace.add_event(format_args!("{name} got response {count} from {peer}"));
            }
            Ok(Err(error)) => {
                return trace.add_event(format_args!(
                    "{name} lost the connection to {peer}: {}",
                    error.kind()
                ));
            }
            Err(_) => {
                return trace.add_event(format_args!("{name} got no response from {peer} in time"));
            }
        }
        sleep(pause).await;
    }
}

/// Runs one host. It serves requests, and sends requests to its peers in the order of a hash map.
async fn run_host(
    name: &'static str,
    seed: u64,
    clock: HostClock,
    counts: RequestCounts,
    trace: RunTrace,
) -> Result<(), Box<dyn std::error::Error>> {
    let node_components =
        build_components(seed, name, &clock, Arc::new(SimulatedMachine::new(seed)));
    let wall_micros = node_components.clock.now().wall_micros;
    trace.add_event(format_args!(
        "{name} starts with id {:x} at {wall_micros}",
        node_components.entropy.id()
    ));
    tokio::task::spawn_local(serve(name, node_components.network.clone(), counts, trace.clone()));
    // The seed must determine the iteration order of hash maps too.
    let peers: HashMap<&str, u64> = HOSTS
        .into_iter()
        .filter(|peer| *peer != name)
        .map(|peer| (peer, node_components.entropy.id()))
        .collect();
    loop {
        #[expect(
            clippy::iter_over_hash_type,
            reason = "the test checks that the seed determines the order"
        )]
        for (peer, pause_seed) in &peers {
            let pause =
                Duration::from_micros(Random::from_seed(*pause_seed).next_in(5_000..50_000));
            let requests = send_requests(name, peer, &*node_components.network, pause, &trace);
            let _ = timeout(Duration::from_secs(1), requests).await;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

fn simulate_cluster(seed: u64, trace: RunTrace) {
    let config = SimulationConfig::from_seed(seed, RUN_TIME + Duration::from_secs(10));
    let mut simulation = Simulation::new(&config, trace.clone());
    let counts: Vec<RequestCounts> = HOSTS.iter().map(|_| RequestCounts::default()).collect();
    for (name, counts) in HOSTS.into_iter().zip(&counts) {
        let (counts, trace, clock) = (counts.clone(), trace.clone(), HostClock::default());
        clock.set_offset_micros(
            Random::for_purpose(seed, name).next_below(1_000_000) as i64 - 500_000,
        );
        simulation.add_host(name, move || {
            run_host(name, seed, clock.clone(), counts.clone(), trace.clone())
        });
    }
    let final_trace = trace.clone();
    simulation.add_client("checker", async move {
        sleep(RUN_TIME).await;
        for name in HOSTS {
            let mut connection = SimNetwork.connect(&format!("{name}:{PORT}")).await?;
            connection.write_all(b"j").await?;
            let count = connection.read_u64_le().await?;
            final_trace
                .add_event(format_args!("{name} returned {count} after all faults were healed"));
        }
        Ok(())
    });
    let healed_at = RUN_TIME - Duration::from_secs(2);
    let budget = FaultBudget {
        max_lost_disks: 1,
        refill_time: Duration::from_secs(2),
        ..FaultBudget::tolerating_one_failure(3, healed_at)
    };
    let schedule = faults::generate(seed, &budget);
    let lose_disk = |fault| {
        if let HostFault::LoseDisk(host) = fault {
            counts[host.0].borrow_mut().clear();
        }
    };
    simulation
        .run(&schedule, lose_disk)
        .unwrap_or_else(|error| panic!("seed {seed}: {error}\n{schedule}"));
}

fn check_traces(seed_count: usize) {
    let mut hashes = BTreeSet::new();
    for seed in (0..).take(seed_count) {
        let hash = check_determinism(seed, simulate_cluster)
            .unwrap_or_else(|mismatch| panic!("{mismatch}"));
        assert!(hash.event_count > 300, "the trace of seed {seed} is too short: {hash}");
        hashes.insert(hash);
    }
    assert_eq!(hashes.len(), seed_count, "every seed has a different trace");
}

/// The short form of the next test.
#[test]
fn first_seeds_have_repeatable_and_different_traces() {
    check_traces(5);
}

#[test]
fn equal_seeds_have_equal_traces_and_different_seeds_do_not() {
    check_traces(50);
}

#[test]
fn faults_affect_hosts_and_are_healed() {
    let mut events = String::new();
    for seed in 0..10 {
        let trace = RunTrace::default();
        sim::run::run_seeded(seed, || simulate_cluster(seed, trace.clone()));
        events += &trace.lines().join("\n");
    }
    for event in ["crash", "restart", "partition", "repair", "pause", "resume", "lose-disk"] {
        assert!(events.contains(&format!(" {event} ")), "no {event} in ten seeds");
    }
    for effect in [
        " got no response ",
        " cannot reach ",
        " lost the connection ",
        "after all faults were healed",
    ] {
        assert!(events.contains(effect), "no event with \"{effect}\" in ten seeds");
    }
}

#[test]
fn first_difference_between_two_traces_is_reported() {
    let calls = std::sync::atomic::AtomicU64::new(0);
    let different_runs = |_, trace: RunTrace| {
        trace.add_event_at(Duration::ZERO, "equal");
        let call = calls.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        trace.add_event_at(Duration::from_micros(5), format_args!("call {call}"));
    };
    let mismatch = check_determinism(3, different_runs).unwrap_err();
    assert_eq!((mismatch.seed, mismatch.event), (3, 1));
    assert_eq!((&mismatch.first[..], &mismatch.second[..]), ("5 call 0", "5 call 1"));
}
