//! Adds up the load of all regions while the demo runs, and passes each second to the throttle.

use super::{
    embedded_cluster::RegionClient,
    load_meter::{CountsByRegion, LoadCounts},
    members::DemoRegion,
    throttle::Throttle,
};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval};

/// The counts since the start of the demo.
#[derive(Default)]
pub struct LoadMonitor {
    counts: Mutex<CountsByRegion>,
}

impl LoadMonitor {
    /// Collects the counts each second, and lets `throttle` adapt the load to them.
    pub async fn watch_load(&self, region_clients: &[RegionClient], throttle: &Throttle) {
        let mut seconds = interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        seconds.tick().await;
        loop {
            seconds.tick().await;
            let mut all_regions = LoadCounts::default();
            for region_client in region_clients {
                let counts = region_client.meter.take();
                self.add(region_client.region, &counts);
                all_regions.add(&counts);
            }
            throttle.adjust(&all_regions);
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

    /// The sum of all counts, including those that are not collected yet.
    pub fn total(&self, region_clients: &[RegionClient]) -> LoadCounts {
        let mut total = LoadCounts::default();
        self.counts().values().for_each(|counts| total.add(counts));
        region_clients.iter().for_each(|region_client| total.add(&region_client.meter.take()));
        total
    }

    fn add(&self, region: DemoRegion, counts: &LoadCounts) {
        self.counts().entry(region).or_default().add(counts);
    }

    fn counts(&self) -> MutexGuard<'_, CountsByRegion> {
        // Every statement leaves the counts consistent, so a poisoned lock does no harm.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
