//! Limits how many scans a gateway runs. Each has a few pages and the locations of a shard's rows in
//! memory, and pins segments, for as long as its client takes to read it.
//!
//! Other scans wait in the order of their arrival. A scan whose client has stopped reading is ended
//! when another one needs its place.
//!
//! The limit is fixed. An adaptive one would not work, because a scan's duration depends on its
//! client.

use super::{
    AdmissionController, ConcurrencyStatus,
    memory::{RETRY_DELAY, ResponseContent},
};
use crate::{api_method::ApiMethod, error::ApiError};
use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use proto::reason::ErrorReason;
use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

/// The limit on running scans of a gateway with plenty of memory.
pub const MAX_SCANS: usize = 32;
/// The limit on waiting scans.
const MAX_WAITING: usize = 256;
/// How long a scan may wait. `atoll export` waits 30 s for its first page.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// A scan that was not read for this long may be ended. Clients pause while they upload a file.
const MAX_IDLE_MICROS: u64 = 60_000_000;

/// The running and the waiting scans of a gateway.
pub(super) struct ScanLimiter {
    limit: usize,
    running: Arc<Semaphore>,
    waiting: Semaphore,
    slots: Mutex<Vec<Weak<ScanSlot>>>,
}

/// Holds a running scan; empty once it was ended.
type ScanSlot = Mutex<Option<RunningScan>>;

struct RunningScan {
    content: ResponseContent,
    read_at_micros: u64,
    _permit: OwnedSemaphorePermit,
}

impl ScanLimiter {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            running: Arc::new(Semaphore::new(limit)),
            waiting: Semaphore::new(MAX_WAITING),
            slots: Mutex::default(),
        }
    }

    pub(super) fn status(&self) -> ConcurrencyStatus {
        ConcurrencyStatus {
            limit: self.limit,
            running_calls: self.limit - self.running.available_permits(),
            waiting_calls: MAX_WAITING - self.waiting.available_permits(),
        }
    }

    async fn wait_for_permit(&self, now_micros: u64) -> Option<OwnedSemaphorePermit> {
        if self.running.available_permits() == 0 {
            self.end_idle_scans(now_micros);
        }
        let _waiting = self.waiting.try_acquire().ok()?;
        let permit = Arc::clone(&self.running).acquire_owned();
        timeout(MAX_WAIT, permit).await.ok()?.ok()
    }

    fn end_idle_scans(&self, now_micros: u64) {
        for slot in self.slots.lock().iter().filter_map(Weak::upgrade) {
            // A scan that is locked is being read.
            if let Some(mut scan) = slot.try_lock() {
                scan.take_if(|scan| {
                    now_micros.saturating_sub(scan.read_at_micros) >= MAX_IDLE_MICROS
                });
            }
        }
    }
}

impl AdmissionController {
    /// Admits a scan, after waiting if necessary.
    pub async fn admit_scan(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = self.scans.wait_for_permit(self.now_micros()).await;
        permit.ok_or_else(|| {
            self.rejections.record_rejection(ApiMethod::Other, ErrorReason::Overloaded);
            let message = format!(
                "this gateway already runs {} scans; try again later, use another gateway, or run fewer exports at once",
                self.scans.limit
            );
            ApiError::new(ErrorReason::Overloaded, message).retry_after(RETRY_DELAY)
        })
    }

    /// Holds the permit of a scan until its pages are read, or until the scan is ended.
    pub fn track_scan(self: &Arc<Self>, permit: OwnedSemaphorePermit, pages: Body) -> ScanBody {
        let slot = Arc::new(Mutex::new(Some(RunningScan {
            content: ResponseContent::new(pages),
            read_at_micros: self.now_micros(),
            _permit: permit,
        })));
        let mut slots = self.scans.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        ScanBody { controller: Arc::clone(self), slot }
    }
}

/// The pages of a running scan.
pub struct ScanBody {
    controller: Arc<AdmissionController>,
    slot: Arc<ScanSlot>,
}

impl HttpBody for ScanBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut slot = self.slot.lock();
        let Some(scan) = slot.as_mut() else {
            let message = "the client did not read the scan in time, and the gateway ended it to run another one";
            return Poll::Ready(Some(Err(axum::Error::new(message))));
        };
        scan.read_at_micros = self.controller.now_micros();
        scan.content.next(self.controller.pending_responses(), context)
    }

    fn is_end_stream(&self) -> bool {
        let slot = self.slot.lock();
        slot.as_ref().is_some_and(|scan| scan.content.is_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::{RejectionMetrics, memory::tests::SteppedClock};
    use futures::FutureExt as _;
    use http_body_util::BodyExt as _;
    use proto::environment::Clock;
    use std::{pin::pin, sync::atomic::Ordering};

    async fn start_all_scans(
        clock: &Arc<SteppedClock>,
    ) -> (Arc<AdmissionController>, Vec<ScanBody>) {
        let clock = Arc::clone(clock) as Arc<dyn Clock>;
        let controller = AdmissionController::new(clock, RejectionMetrics::default());
        let mut scans = Vec::new();
        for _ in 0..MAX_SCANS {
            let permit = controller.admit_scan().await.unwrap();
            scans.push(controller.track_scan(permit, Body::from("a page")));
        }
        (controller, scans)
    }

    #[tokio::test(start_paused = true)]
    async fn scan_waits_for_another_to_end_and_is_refused_if_none_does() {
        let (controller, mut scans) = start_all_scans(&Arc::default()).await;
        let refusal = controller.admit_scan().await.unwrap_err();
        assert_eq!(refusal.reason, ErrorReason::Overloaded);
        let mut waiting = pin!(controller.admit_scan());
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(controller.scans.status().waiting_calls, 1);
        scans.pop();
        assert!(waiting.await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn scans_that_nobody_reads_make_space_for_another() {
        let clock = Arc::<SteppedClock>::default();
        let (controller, mut scans) = start_all_scans(&clock).await;
        clock.0.store(MAX_IDLE_MICROS, Ordering::Relaxed);
        assert!(scans[0].frame().await.unwrap().is_ok());
        let _permit = controller.admit_scan().await.unwrap();
        assert_eq!(controller.scans.status().running_calls, 2);
        assert!(scans[0].frame().await.is_none(), "it ends as usual");
        assert!(scans[1].frame().await.unwrap().is_err());
    }
}
