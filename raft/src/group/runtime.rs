//! The runtime that openraft uses: tasks, time and randomness. In production all of it comes from
//! tokio. In the simulator, time is tokio's paused clock, and randomness comes from a seed.
#![expect(clippy::disallowed_methods, reason = "the only place that uses randomness in production")]

use openraft::{AsyncRuntime, OptionalSend, TokioInstant, TokioRuntime};
use rand::RngCore;
use std::{cell::Cell, future::Future, time::Duration};

/// How much later than configured openraft's ticks come.
const TICK_DELAY: Duration = Duration::from_millis(1_400);
/// How much longer than configured openraft waits for a response. It waits no longer for a vote than
/// the lease, but a vote needs a disk sync, which takes longer on a busy machine. No candidate would
/// win there.
pub(super) const CALL_TIMEOUT_FACTOR: u32 = 4;

thread_local! {
    /// Only set on the simulator's thread, before anything runs on it.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes all groups on this thread use random numbers from `seed`, so that election timeouts are
/// reproducible.
pub fn seed_thread(seed: u64) {
    SEED.set(Some(seed));
}

/// tokio's runtime, with a random number generator that can be seeded.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftRuntime;

/// The thread's random number generator, or the seeded one.
pub struct RaftRng;

impl RngCore for RaftRng {
    fn next_u32(&mut self) -> u32 {
        (self.next_u64() >> 32) as u32
    }

    fn next_u64(&mut self) -> u64 {
        let Some(mut state) = SEED.get() else {
            return rand::thread_rng().next_u64();
        };
        let number = proto::random::split_mix(&mut state);
        SEED.set(Some(state));
        number
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand::Error> {
        self.fill_bytes(bytes);
        Ok(())
    }
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = RaftRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    /// openraft waits with this only between its ticks. They are rare, because `elections` sends
    /// heartbeats and starts elections instead, and an idle node should sleep. What remains for them
    /// is to end the leadership of a member that was removed.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline + TICK_DELAY)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration * CALL_TIMEOUT_FACTOR, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        RaftRng
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: OptionalSend,
    {
        TokioRuntime::oneshot()
    }
}
