//! Runs the demo: applies the definitions, loads the history, streams events with lookups and
//! outages, and compares all replicas at the end.

use super::{
    definitions::{self, ITEM_SERVICE, PROJECT},
    embedded_cluster::{EmbeddedCluster, RegionClient},
    event_stream::{EventStream, PurchaseTopic},
    example_model,
    history::{self, ExampleKeys, InitialState},
    load_meter::LookupKind,
    load_monitor::LoadMonitor,
    lookups::{self, FastRandom, LookupKeys},
    members::DemoRegion,
    next_steps::{self, NextStepExamples},
    outage::Outage,
    outage_runner,
    shop_views::ShopViews,
    summaries,
    throttle::{LoadRates, Throttle},
    verification,
};
use crate::output::print_paragraph;
use anstream::println;
use anyhow::Context as _;
use client::{
    calls::{CHANGE_DEADLINE, COMMAND_DEADLINE},
    duration,
    gateway_client::GatewayClient,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use wire::v1;

/// The options of a demo run.
#[derive(Debug, Clone)]
pub struct DemoOptions {
    /// The load that the demo sends if the machine keeps up.
    pub rates: LoadRates,
    /// The minimum duration: outages are ended first. `None` runs until the user stops the demo.
    pub duration: Option<Duration>,
    /// Outages to cause, one after the other.
    pub outages: Vec<Outage>,
}

/// Connections per region that make lookups.
const LOOKUP_CONNECTIONS: u32 = 4;
/// Timeout until the definitions are applied and known in all regions. A new cluster needs some
/// time: it is still adding voters, and its leaders may change.
const DEFINITIONS_TIMEOUT: Duration = Duration::from_mins(1);
/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the demo on `cluster` until its duration is over or the user interrupts it. Further
/// interrupts skip the wait for the last calls, and the comparison of the replicas.
pub async fn run<Stopped: Future<Output = ()>>(
    cluster: &EmbeddedCluster,
    options: &DemoOptions,
    initial: InitialState,
    wait_for_interrupt: impl Fn() -> Stopped,
) -> anyhow::Result<()> {
    let region_clients = RegionClient::connect_all(cluster)?;
    apply_definitions(&region_clients).await?;
    add_console_examples(&region_clients[0].gateways).await?;
    let views = ShopViews::new()?;
    let lookup_keys = Arc::new(load_history(&region_clients, &initial, &views).await?);
    print_example_lookup(&region_clients[0], &lookup_keys).await?;
    example_model::register(&region_clients[0].gateways, &lookup_keys).await?;

    let example_keys = initial.example_keys();
    let purchases = PurchaseTopic::create(cluster.topics());
    let throttle = Arc::new(Throttle::new(options.rates));
    let mut tasks =
        start_load(&region_clients, &throttle, initial, views, purchases, &lookup_keys)?;
    let commands = format_commands(cluster, &example_keys, &lookup_keys);
    print_instructions(options, &cluster.layout().console_url(), &commands);
    let started = Instant::now();
    let monitor = LoadMonitor::default();
    let end_of_demo = async {
        outage_runner::run_outages(cluster, &region_clients, &monitor, &options.outages).await?;
        match options.duration {
            Some(duration) => sleep_until(started + duration).await,
            None => std::future::pending().await,
        }
        anyhow::Ok(())
    };
    tokio::select! {
        () = wait_for_interrupt() => {}
        result = end_of_demo => result?,
        () = monitor.watch_load(&region_clients, &throttle) => {}
        Some(result) = tasks.join_next() => result.context("the demo's writes or lookups failed")??,
    }
    let elapsed = started.elapsed();
    throttle.stop();
    // Calls that are still in flight get their result, so that one that hangs counts as failed.
    tokio::select! {
        results = tasks.join_all() => results.into_iter().collect::<anyhow::Result<()>>()?,
        () = wait_for_interrupt() => {}
    }
    let total = monitor.total(&region_clients);
    println!("\n{}", summaries::format_summary(elapsed, &total));
    if let Some(limit) = throttle.describe_limit() {
        println!("{limit}");
    }
    println!();
    let verified = tokio::select! {
        result = verification::verify_replicas(cluster, &region_clients) => result,
        () = wait_for_interrupt() => {
            println!("Interrupted again: the comparison of all replicas was not completed.");
            Ok(())
        }
    };
    verified?;
    verification::check_load(&total, &options.outages)
}

/// Applies the definitions in the first region, and waits until all regions know them.
async fn apply_definitions(region_clients: &[RegionClient]) -> anyhow::Result<()> {
    let request = v1::ApplyRequest { files: definitions::files(), ..Default::default() };
    let deadline = Instant::now() + DEFINITIONS_TIMEOUT;
    let response = loop {
        let applied = region_clients[0].gateways.apply(request.clone(), CHANGE_DEADLINE);
        match applied.await {
            Ok(response) => break response,
            Err(error) if error.is_retryable() && Instant::now() < deadline => {}
            Err(error) => return Err(error).context("cannot apply examples/shop"),
        }
        sleep(RETRY_INTERVAL).await;
    };
    for region_client in region_clients {
        wait_for_revision(region_client, response.revision, deadline).await?;
    }
    println!(
        "Applied examples/shop, with the windows of examples/stream: {} changes, revision {}.",
        response.changes.len(),
        response.revision
    );
    Ok(())
}

/// Adds what the console would otherwise have nothing of: a quota, and a proposal to review.
async fn add_console_examples(gateways: &GatewayClient) -> anyhow::Result<()> {
    let quota =
        v1::Quota { project: PROJECT.into(), stored_rows: Some(1_000_000), ..Default::default() };
    let request = v1::SetQuotaRequest { quota: Some(quota), ..Default::default() };
    gateways.set_quota(request, CHANGE_DEADLINE).await.context("cannot set a quota")?;
    let files = vec![definitions::proposal()];
    let request = v1::PlanRequest { files: files.clone(), ..Default::default() };
    // Somebody may have approved it in an earlier demo with the same data directory.
    if !gateways.plan(request, COMMAND_DEADLINE).await?.changes.is_empty() {
        let reason =
            "Return rates for the next ranking model, and an alert if items stop changing".into();
        let request = v1::CreateProposalRequest { files, reason, ..Default::default() };
        gateways
            .create_proposal(request, CHANGE_DEADLINE)
            .await
            .context("cannot create a proposal")?;
    }
    Ok(())
}

async fn wait_for_revision(
    region_client: &RegionClient,
    revision: u64,
    deadline: Instant,
) -> anyhow::Result<()> {
    loop {
        let request = v1::ListRequest { project: PROJECT.to_owned(), ..Default::default() };
        let listed = region_client.gateways.list(request, COMMAND_DEADLINE).await;
        if listed.is_ok_and(|list| list.revision >= revision) {
            return Ok(());
        }
        let region = region_client.region;
        anyhow::ensure!(
            Instant::now() < deadline,
            "region {region} did not receive the definitions in time"
        );
        sleep(RETRY_INTERVAL).await;
    }
}

/// Loads the history, and prints how many rows that were.
async fn load_history(
    region_clients: &[RegionClient],
    initial: &InitialState,
    views: &ShopViews,
) -> anyhow::Result<LookupKeys> {
    let shares = &initial.shares;
    let items = initial.items();
    let customers: Vec<i64> =
        shares.iter().flat_map(|share| share.shop.customers().keys()).copied().collect();
    print_paragraph(&format!(
        "The sample data covers {} customers and {} items, with {} real transaction lines from \
         an online shop. The transactions start on {}, and their times are shifted to end now. \
         Atoll computes the window features from the last 30 days.",
        customers.len(),
        items.len(),
        initial.lines,
        initial.first_day,
    ));
    if region_clients.len() > 1 {
        print_paragraph(&summaries::customers_per_region(shares));
    }
    let started = Instant::now();
    let (rows, articles) = history::load(region_clients, shares, views).await?;
    let elapsed = duration::format(started.elapsed());
    print_paragraph(&format!(
        "Loaded {rows} rows and events, among them {} articles with 58 features each, in {elapsed}.",
        articles.len(),
    ));
    if let Some(elapsed) = verification::wait_until_replicated(region_clients, Instant::now())
        .await
        .filter(|_| region_clients.len() > 1)
    {
        println!("All rows were readable in every region {} later.", duration::format(elapsed));
    }
    Ok(LookupKeys { customers, items: items.iter().map(ToString::to_string).collect(), articles })
}

/// Makes one lookup and prints its size and duration.
async fn print_example_lookup(
    region_client: &RegionClient,
    lookup_keys: &LookupKeys,
) -> anyhow::Result<()> {
    let mut request = lookup_keys.build_request(LookupKind::Items, 3, &mut FastRandom::new(3));
    request.omit_names = false;
    let started = Instant::now();
    let response = region_client.gateways.lookup(request, COMMAND_DEADLINE).await;
    let response = response.context("the lookup failed")?;
    print_paragraph(&format!(
        "One lookup of {ITEM_SERVICE} in project {PROJECT}: {} features of 1 customer and {} items in {}.",
        response.columns.len(),
        response.row_count,
        duration::format(started.elapsed()),
    ));
    Ok(())
}

/// Starts the event stream and the lookups of every region. The stream of the first region, which
/// reads the topic, also publishes `purchases`.
fn start_load(
    region_clients: &[RegionClient],
    throttle: &Arc<Throttle>,
    initial: InitialState,
    views: ShopViews,
    purchases: PurchaseTopic,
    lookup_keys: &Arc<LookupKeys>,
) -> anyhow::Result<JoinSet<anyhow::Result<()>>> {
    let mut tasks = JoinSet::new();
    let shares = initial.shares;
    let lines: usize = shares.iter().map(|share| share.remaining_lines.len()).sum();
    let views = Arc::new(views);
    let mut purchases = Some(purchases);
    let connections = u32::try_from(region_clients.len()).expect("there are at most three regions")
        * LOOKUP_CONNECTIONS;
    for (region_client, share) in region_clients.iter().zip(shares) {
        // The stream of each region ends at about the same time.
        let fraction = share.remaining_lines.len() as f64 / lines as f64;
        let lines = share.remaining_lines;
        let views = Arc::clone(&views);
        let stream = EventStream::new(share.shop, lines, views, purchases.take());
        let gateways = Arc::clone(&region_client.gateways);
        let meter = Arc::clone(&region_client.meter);
        tasks.spawn(stream.run(gateways, meter, Arc::clone(throttle), fraction));
        for _ in 0..LOOKUP_CONNECTIONS {
            let client = GatewayClient::new(std::slice::from_ref(&region_client.address), None)?;
            let lookup_keys = Arc::clone(lookup_keys);
            let meter = Arc::clone(&region_client.meter);
            let throttle = Arc::clone(throttle);
            let share = 1.0 / f64::from(connections);
            let seed = tasks.len() as u64;
            tasks.spawn(async move {
                lookups::run_lookups(Arc::new(client), lookup_keys, meter, throttle, share, seed)
                    .await;
                Ok(())
            });
        }
    }
    Ok(tasks)
}

/// Returns commands that work while the demo runs.
fn format_commands(
    cluster: &EmbeddedCluster,
    example_keys: &ExampleKeys,
    lookup_keys: &LookupKeys,
) -> String {
    let layout = cluster.layout();
    let gateway = |region: &DemoRegion| (*region, layout.gateway_port(*region));
    let gateways: Vec<(DemoRegion, u16)> = layout.regions().iter().map(gateway).collect();
    let program = std::env::args().next();
    let examples = NextStepExamples {
        program: program.as_deref().unwrap_or("atoll"),
        gateways: &gateways,
        customer: example_keys.customer,
        items: [0, 1].map(|index| example_keys.items.get(index).map_or("", AsRef::as_ref)),
        article: lookup_keys.articles.first().map_or("", String::as_str),
    };
    next_steps::format_commands(&examples)
}

/// Says what the demo does from now on, and what the user can do meanwhile. The console comes last,
/// so that its address stays visible in a small terminal.
fn print_instructions(options: &DemoOptions, console_url: &str, commands: &str) {
    println!("\nCommands to try in another terminal while the demo runs:\n{commands}\n");
    let LoadRates { events, lookups } = options.rates;
    print_paragraph(&format!(
        "The demo is running. It writes up to {events} events per second, far faster than they \
         happened, and makes up to {lookups} lookups per second, each for one customer with 50 \
         items or 50 articles. It sends less if this machine cannot keep up."
    ));
    println!("\nWatch it in the console: {console_url}");
    match options.duration.map(duration::format) {
        Some(duration) if options.outages.is_empty() => println!("It stops after {duration}."),
        Some(duration) => println!("It stops after {duration}, or later if an outage is not over."),
        None => println!("Press Ctrl-C to stop it and see a summary."),
    }
}
