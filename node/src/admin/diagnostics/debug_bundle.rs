//! A node's contribution to a debug bundle: its settings, metrics, recent log and some facts about
//! the process. It has no rows, keys or secrets.

use crate::config::NodeConfig;
use gateway::Gateway;
use proto::environment::Clock;
use runtime::RecentLog;
use std::{
    fmt::Write as _,
    fs,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use wire::v1::DebugFile;

/// Collects the files for a debug bundle.
pub struct DebugBundle {
    settings: String,
    clock: Arc<dyn Clock>,
    started_at: Duration,
    gateway: OnceLock<Weak<Gateway>>,
}

impl DebugBundle {
    /// Creates the collector of a node that has just started. `settings` has paths of secret files,
    /// but no secrets.
    pub fn new(settings: &NodeConfig, clock: &Arc<dyn Clock>) -> Self {
        let settings = toml::to_string(settings);
        Self {
            settings: settings.unwrap_or_else(|error| format!("# {error}\n")),
            clock: Arc::clone(clock),
            started_at: clock.now().monotonic,
            gateway: OnceLock::new(),
        }
    }

    /// Sets the gateway whose metrics the bundle includes.
    pub fn set_gateway(&self, gateway: &Arc<Gateway>) {
        // A process has only one gateway, so it is never replaced.
        let _ = self.gateway.set(Arc::downgrade(gateway));
    }

    /// Returns all files.
    pub fn to_files(&self, node: &str) -> Vec<DebugFile> {
        let gateway = self.gateway.get().and_then(Weak::upgrade);
        let metrics = gateway.and_then(|gateway| gateway.metrics_text().ok());
        let files = [
            ("about.txt", self.about(node)),
            ("settings.toml", self.settings.clone()),
            ("metrics.txt", metrics.unwrap_or_default()),
            ("log.txt", RecentLog::text()),
        ];
        let to_debug_file =
            |(name, text): (&str, String)| DebugFile { name: name.to_owned(), text };
        files.into_iter().map(to_debug_file).collect()
    }

    fn about(&self, node: &str) -> String {
        let now = self.clock.now();
        let uptime = now.monotonic.saturating_sub(self.started_at).as_secs();
        let mut about = format!(
            "node {node}\nversion {}\nwall clock {} ms since 1970 UTC\nup {uptime} s\n",
            env!("CARGO_PKG_VERSION"),
            now.wall_millis()
        );
        let cores = std::thread::available_parallelism();
        let _ = writeln!(about, "cores {}", cores.map_or(0, usize::from));
        // This file exists on Linux only; on other systems the value is empty.
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let _ = write!(about, "kernel {kernel}");
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let fields = ["VmRSS:", "VmHWM:", "Threads:", "FDSize:"];
        for line in status.lines() {
            if fields.iter().any(|name| line.starts_with(name)) {
                let _ = writeln!(about, "{line}");
            }
        }
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        for line in limits.lines().filter(|line| line.starts_with("Max open files")) {
            let _ = writeln!(about, "{line}");
        }
        about
    }
}
