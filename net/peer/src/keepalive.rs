//! Decides when a connection sends pings, and when its silence counts as a failure.
//!
//! Both ends of a connection in use send pings. Most connections of a large cluster are unused, and their pings would
//! grow with the square of its nodes. So a caller without open calls sends a *pause* instead of a ping. The called node
//! sends it back, which also proves that all earlier frames have arrived. Both then stay silent until the caller sends
//! another frame, and a failure meanwhile is noticed only after that.
//!
//! Closing unused connections instead would make the next lookup wait for a handshake.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// A connection in use sends a ping when it has sent nothing for this long.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(400);
/// A connection in use counts as dead when it has received nothing for this long. Some networks drop the packets of a
/// broken connection forever, and only a new connection works again.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_millis(1_600);
/// A paused connection sends a frame this often, so that firewalls do not forget it.
pub(super) const PAUSED_PING_INTERVAL: Duration = Duration::from_secs(60);
pub(super) const PAUSED_SILENCE_LIMIT: Duration = Duration::from_secs(130);

/// Whether a connection is paused, as one of its ends knows it.
pub(super) struct Keepalive {
    /// Counts the caller's frames, from 1. The caller itself leaves out its pauses.
    uses: AtomicU64,
    /// The connection is paused while this equals `uses`.
    paused_at_use: AtomicU64,
    resumed: Notify,
}

impl Default for Keepalive {
    fn default() -> Self {
        Self { uses: AtomicU64::new(1), paused_at_use: AtomicU64::new(0), resumed: Notify::new() }
    }
}

impl Keepalive {
    /// The number that a pause has if it is sent now.
    pub(super) fn uses(&self) -> u64 {
        self.uses.load(Ordering::Relaxed)
    }

    /// Records a frame of the caller. It ends a pause.
    pub(super) fn record_use(&self) {
        let was_paused = self.is_paused();
        self.uses.store(self.uses() + 1, Ordering::Relaxed);
        if was_paused {
            self.resumed.notify_waiters();
        }
    }

    /// Pauses the connection, unless it was used since [`Self::uses`] returned this number.
    pub(super) fn pause(&self, uses: u64) {
        self.paused_at_use.store(uses, Ordering::Relaxed);
    }

    fn is_paused(&self) -> bool {
        self.paused_at_use.load(Ordering::Relaxed) == self.uses()
    }

    /// Completes when a ping is due, unless a frame is sent first.
    pub(super) async fn wait_for_ping(&self) {
        self.wait(PING_INTERVAL, PAUSED_PING_INTERVAL).await;
    }

    /// Completes when the connection counts as dead, unless a frame arrives first.
    pub(super) async fn wait_for_failure(&self) {
        self.wait(SILENCE_LIMIT, PAUSED_SILENCE_LIMIT).await;
    }

    /// One task reads and writes a connection, so its state changes only while this waits.
    async fn wait(&self, in_use: Duration, paused: Duration) {
        loop {
            if self.is_paused() && timeout(paused, self.resumed.notified()).await.is_err() {
                return;
            }
            sleep(in_use).await;
            if !self.is_paused() {
                return;
            }
        }
    }
}
