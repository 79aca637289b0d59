//! Shows the load of each second while the demo runs, and sums it up. A terminal gets a live screen,
//! and anything else one line each second.

use super::{
    display::{self, RegionSecond},
    embedded_cluster::{RegionClient, STATUS_DEADLINE},
    load_meter::{CountsByRegion, LoadCounts},
    members::DemoRegion,
    screen::{self, NORMAL_ACTIVITY, ScreenExample, ScreenFrame},
    throttle::Throttle,
};
use anstream::println;
use futures::future::join_all;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval};
use wire::v1;

/// The counts since the start of the demo, and their display.
pub struct LoadMonitor {
    counts: Mutex<CountsByRegion>,
    /// What happens now, in words.
    activity: Mutex<String>,
    /// The part of the terminal that is drawn again each second. Hidden without a terminal.
    screen: ProgressBar,
    example: ScreenExample,
}

impl LoadMonitor {
    pub fn new(example: ScreenExample) -> Self {
        let style = ProgressStyle::with_template("{msg}").expect("the template is valid");
        Self {
            counts: Mutex::default(),
            activity: Mutex::new(NORMAL_ACTIVITY.to_owned()),
            screen: ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout())
                .with_style(style),
            example,
        }
    }

    /// Whether the output is a live screen.
    pub fn has_screen(&self) -> bool {
        !self.screen.is_hidden()
    }

    /// Says what happens from now on.
    pub fn announce(&self, activity: String) {
        if !self.has_screen() {
            println!("--- {activity} ---");
        }
        *lock(&self.activity) = activity;
    }

    /// Prints the report of an outage that has ended, above the screen.
    pub fn report(&self, text: &str) {
        self.screen.suspend(|| println!("{text}"));
        NORMAL_ACTIVITY.clone_into(&mut lock(&self.activity));
    }

    /// Removes the screen from the terminal.
    pub fn close_screen(&self) {
        self.screen.finish_and_clear();
    }

    /// Shows the load each second, and lets `throttle` adapt it.
    pub async fn watch_load(&self, region_clients: &[RegionClient], throttle: &Throttle) {
        let started = Instant::now();
        let mut seconds = interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        seconds.tick().await;
        let mut was_busy = false;
        loop {
            seconds.tick().await;
            let second =
                join_all(region_clients.iter().map(|client| self.collect_second(client))).await;
            let mut all_regions = LoadCounts::default();
            second.iter().for_each(|region| all_regions.add(&region.counts));
            throttle.adjust(&all_regions);
            if self.has_screen() {
                let lookup = self.example.look_up(&region_clients[0]).await;
                self.screen.set_message(self.example.render(&ScreenFrame {
                    elapsed: started.elapsed(),
                    activity: &lock(&self.activity),
                    regions: &second,
                    lookup: &lookup,
                    load_per_core: screen::read_load_per_core(),
                }));
            } else {
                let busy_note = screen::format_busy_note(screen::read_load_per_core());
                if let Some(note) = busy_note.as_ref().filter(|_| !was_busy) {
                    println!("--- {note} ---");
                }
                was_busy = busy_note.is_some();
                println!("{}", display::format_second(started.elapsed(), &second));
            }
        }
    }

    /// Returns the counts so far and resets them. The caller adds them back with [`Self::restore`].
    pub fn take(&self) -> CountsByRegion {
        std::mem::take(&mut *self.counts())
    }

    /// Adds counts that [`Self::take`] returned.
    pub fn restore(&self, counts: &CountsByRegion) {
        for (region, counts) in counts {
            self.add(*region, counts);
        }
    }

    /// The sum of all counts, including those that are not printed yet.
    pub fn total(&self, region_clients: &[RegionClient]) -> LoadCounts {
        let mut total = LoadCounts::default();
        self.counts().values().for_each(|counts| total.add(counts));
        region_clients.iter().for_each(|region_client| total.add(&region_client.meter.take()));
        total
    }

    async fn collect_second(&self, region_client: &RegionClient) -> RegionSecond {
        let counts = region_client.meter.take();
        // The demo can end during the next call, and its summary must include these counts.
        self.add(region_client.region, &counts);
        let status = region_client.gateways.status(v1::StatusRequest {}, STATUS_DEADLINE);
        RegionSecond { region: region_client.region, counts, status: status.await.ok() }
    }

    fn add(&self, region: DemoRegion, counts: &LoadCounts) {
        self.counts().entry(region).or_default().add(counts);
    }

    fn counts(&self) -> MutexGuard<'_, CountsByRegion> {
        lock(&self.counts)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every statement leaves the values consistent, so a poisoned lock does no harm.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
