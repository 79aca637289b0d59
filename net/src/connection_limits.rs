//! Limits the connections of a listener: their number, the time until their first bytes, and the
//! time for which their peer may not read. Each connection has a task of its own.
//!
//! Somebody who opens connections and sends nothing must not keep others out. So at the limit, a new
//! connection replaces the oldest one on which no request has arrived.
//!
//! An HTTP/1 client that sends a request and never reads would keep its connection and its response
//! for ever: unlike HTTP/2, HTTP/1 has no pings that detect it. So a write has a timeout.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    task::AbortHandle,
    time::{Sleep, sleep},
};

/// The maximum number of connections of a listener for clients. Each needs some tens of KiB, and an
/// attacker can keep many slow ones open at little cost.
pub const MAX_CONNECTIONS: usize = 4_096;

/// The tasks of a listener's connections.
pub struct ConnectionTasks {
    max_count: usize,
    table: Arc<Mutex<ConnectionTable>>,
}

#[derive(Default)]
struct ConnectionTable {
    /// The number of slots that exist.
    count: usize,
    /// The tasks of connections without a request, by number, so the oldest is the first.
    unused: BTreeMap<u64, AbortHandle>,
    last_number: u64,
}

/// The place of one connection within the limit.
pub struct ConnectionSlot {
    number: u64,
    is_used: AtomicBool,
    table: Arc<Mutex<ConnectionTable>>,
}

impl ConnectionTasks {
    /// `max_count` is the maximum number of connections.
    pub fn new(max_count: usize) -> Self {
        Self { max_count, table: Arc::default() }
    }

    /// Returns a slot for a new connection. At the limit, it closes the oldest connection without a
    /// request; `None` if there is none.
    pub fn reserve(&self) -> Option<ConnectionSlot> {
        let mut table = self.table.lock();
        let replaced =
            if table.count < self.max_count { None } else { Some(table.unused.pop_first()?) };
        table.count += 1;
        table.last_number += 1;
        let number = table.last_number;
        drop(table);
        if let Some((_, task)) = replaced {
            tracing::debug!("closed the oldest connection without a request: there are too many");
            task.abort();
        }
        Some(ConnectionSlot {
            number,
            is_used: AtomicBool::new(false),
            table: Arc::clone(&self.table),
        })
    }
}

impl ConnectionSlot {
    /// Starts the task of the connection, which must close when the future is dropped.
    pub fn spawn<F>(self, serve: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let slot = Arc::new(self);
        let serving = serve(Arc::clone(&slot));
        let task_slot = Arc::clone(&slot);
        let task = tokio::spawn(async move {
            serving.await;
            drop(task_slot);
        });
        let mut table = slot.table.lock();
        if !slot.is_used.load(Ordering::Acquire) {
            table.unused.insert(slot.number, task.abort_handle());
        }
        drop(table);
    }

    /// Records that a request has arrived. The connection is not replaced from now on.
    pub fn mark_used(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Release);
            self.table.lock().unused.remove(&self.number);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        table.count -= 1;
        table.unused.remove(&self.number);
    }
}

/// How long a connection may take to send its first bytes.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many bytes, the version of HTTP is known.
const VERSION_BYTES: usize = 24;
/// The maximum length of the start of a connection that is read in advance.
const START_BYTES: usize = 1 << 10;

/// A connection that must show its version of HTTP within [`OPEN_TIMEOUT`]. The HTTP servers' own
/// timeout for request headers starts only then.
pub struct OpenTimeoutConnection<C> {
    connection: C,
    read_bytes: usize,
    deadline: Pin<Box<Sleep>>,
    /// Bytes that were read in advance. The next reads return them.
    start: Vec<u8>,
}

impl<C> OpenTimeoutConnection<C> {
    /// Wraps a connection that was just accepted.
    pub fn new(connection: C) -> Self {
        Self {
            connection,
            read_bytes: 0,
            deadline: Box::pin(sleep(OPEN_TIMEOUT)),
            start: Vec::new(),
        }
    }
}

impl<C: AsyncRead + Unpin> OpenTimeoutConnection<C> {
    /// Waits for the first bytes and returns them. Later reads return them too. Call it once, before
    /// any read.
    pub async fn peek_start(&mut self) -> io::Result<&[u8]> {
        let mut start = vec![0; START_BYTES];
        let length = self.read(&mut start).await?;
        start.truncate(length);
        self.start = start;
        Ok(&self.start)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for OpenTimeoutConnection<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.start.is_empty() {
            let length = self.start.len().min(buffer.remaining());
            buffer.put_slice(&self.start[..length]);
            self.start.drain(..length);
            return Poll::Ready(Ok(()));
        }
        let previous_length = buffer.filled().len();
        let polled = Pin::new(&mut self.connection).poll_read(context, buffer);
        if self.read_bytes >= VERSION_BYTES {
            return polled;
        }
        self.read_bytes += buffer.filled().len() - previous_length;
        if polled.is_pending() && self.deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for OpenTimeoutConnection<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}

/// How long a connection may accept no bytes at all. A slow client still accepts some of them,
/// because the system adjusts its send buffer to the client's speed.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection on which every write must make progress within [`WRITE_TIMEOUT`].
pub struct WriteTimeoutConnection<C> {
    connection: C,
    /// The deadline for the next progress, while a write is blocked.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<C> WriteTimeoutConnection<C> {
    /// Wraps a connection that was just accepted.
    pub const fn new(connection: C) -> Self {
        Self { connection, deadline: None }
    }

    /// Passes on the result of a write; an error if writes were blocked for too long.
    fn check_progress<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.deadline = None;
            return polled;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        match deadline.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for WriteTimeoutConnection<C> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_read(context, buffer)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for WriteTimeoutConnection<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.connection).poll_write(context, bytes);
        self.check_progress(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.connection).poll_flush(context);
        self.check_progress(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.connection).poll_shutdown(context);
        self.check_progress(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        self.check_progress(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::{
        io::{AsyncWriteExt as _, duplex},
        sync::oneshot,
        time::timeout,
    };

    /// Opens a connection. The receiver fails when the connection is closed.
    fn open(tasks: &ConnectionTasks, has_request: bool) -> Option<oneshot::Receiver<()>> {
        let (connection, closed) = oneshot::channel::<()>();
        tasks.reserve()?.spawn(|slot| async move {
            if has_request {
                slot.mark_used();
            }
            pending::<()>().await;
            drop(connection);
        });
        Some(closed)
    }

    #[tokio::test]
    async fn new_connection_replaces_the_oldest_one_without_a_request() {
        let tasks = ConnectionTasks::new(3);
        let mut used = open(&tasks, true).unwrap();
        let first = open(&tasks, false).unwrap();
        let mut second = open(&tasks, false).unwrap();
        tokio::task::yield_now().await;
        let mut third = open(&tasks, true).unwrap();
        first.await.unwrap_err();
        assert!(second.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Empty));
        open(&tasks, true).unwrap();
        second.await.unwrap_err();
        tokio::task::yield_now().await;
        assert!(open(&tasks, true).is_none(), "all connections are in use");
        for connection in [&mut used, &mut third] {
            assert_eq!(connection.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        }
    }

    const RESPONSE_BYTES: usize = 1 << 10;

    /// Writes a response through a buffer of 64 bytes to a client that reads one byte in each
    /// interval `read_interval`.
    async fn write_response(read_interval: Duration) -> Result<(), io::ErrorKind> {
        let (ours, mut theirs) = duplex(64);
        let reading = tokio::spawn(async move {
            for _ in 0..RESPONSE_BYTES {
                sleep(read_interval).await;
                let _ = theirs.read_u8().await;
            }
        });
        let mut connection = WriteTimeoutConnection::new(ours);
        let written = connection.write_all(&[7; RESPONSE_BYTES]).await;
        reading.abort();
        written.map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_times_out_and_slow_client_does_not() {
        // A thousand bytes, each after half of the timeout: hours.
        assert_eq!(write_response(WRITE_TIMEOUT / 2).await, Ok(()));
        assert_eq!(write_response(WRITE_TIMEOUT * 2).await, Err(io::ErrorKind::TimedOut));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_does_not_time_out() {
        let (ours, mut theirs) = duplex(64);
        let mut connection = WriteTimeoutConnection::new(ours);
        connection.write_all(b"a response").await.unwrap();
        let silent = timeout(WRITE_TIMEOUT * 10, connection.read_u8());
        assert!(silent.await.is_err(), "the peer sends nothing");
        theirs.write_all(b"x").await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), b'x');
    }
}
