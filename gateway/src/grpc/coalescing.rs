//! Sends small responses together, and pauses reads from a connection whose calls are rejected.
//!
//! The HTTP/2 library writes to the socket after each call that it accepts, and reads whenever data
//! is available. When thousands of calls are rejected, the system calls for each of them cost more
//! than everything else.

use super::inline_lookup::InlineLookup;
use bytes::{Buf as _, BytesMut};
use parking_lot::Mutex;
use std::{
    future::{Future, poll_fn},
    io::{self, IoSlice},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// The maximum size of the buffer before writes wait. A lookup of 50 rows with 58 features has a
/// response of 25 kB, which HTTP/2 sends in four frames: they fit, so they take one system call.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a connection is not read after one of its calls was rejected.
const READ_PAUSE: Duration = Duration::from_millis(1);
/// How many slices one write can have. HTTP/2 writes a header and a body.
const MAX_SLICES: usize = 8;

/// Wraps a connection so that its small writes are buffered, and returns the sender that flushes
/// the buffer.
pub(super) fn coalesce<C>(
    connection: C,
    flag: &RejectionFlag,
) -> (CoalescingConnection<C>, CoalescingSender<C>) {
    let buffer = Arc::new(Mutex::new(ConnectionBuffer {
        connection,
        bytes: BytesMut::new(),
        read_pause: ReadPause {
            flag: flag.clone(),
            until: None,
        },
    }));
    (
        CoalescingConnection(Arc::clone(&buffer)),
        CoalescingSender(buffer),
    )
}

/// The connection that the HTTP/2 library uses. Only [`CoalescingSender::drive`] sends its data,
/// unless the buffer is full.
pub(super) struct CoalescingConnection<C>(Arc<Mutex<ConnectionBuffer<C>>>);

/// Sends the data that a [`CoalescingConnection`] has buffered.
pub(super) struct CoalescingSender<C>(Arc<Mutex<ConnectionBuffer<C>>>);

/// One task polls both ends, so the lock is never contended.
struct ConnectionBuffer<C> {
    connection: C,
    bytes: BytesMut,
    read_pause: ReadPause,
}

/// Whether a call of the connection was rejected since the last read.
#[derive(Clone, Default)]
pub(super) struct RejectionFlag(Arc<AtomicBool>);

impl RejectionFlag {
    /// Records that a call was rejected.
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Delays reads from the connection after a rejection.
struct ReadPause {
    flag: RejectionFlag,
    until: Option<Pin<Box<Sleep>>>,
}

impl ReadPause {
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.flag.0.swap(false, Ordering::Relaxed) {
            self.until = Some(Box::pin(sleep(READ_PAUSE)));
        }
        if let Some(until) = &mut self.until {
            ready!(until.as_mut().poll(context));
            self.until = None;
        }
        Poll::Ready(())
    }
}

impl<C: AsyncWrite + Unpin> CoalescingSender<C> {
    /// Runs `connection_future`, the future that uses the [`CoalescingConnection`]. Whenever that future
    /// waits, the last lookup is answered, and the buffered data is sent.
    pub(super) async fn drive<F: Future>(
        self,
        connection_future: F,
        inline_lookup: &InlineLookup,
    ) -> io::Result<F::Output> {
        let mut connection_future = pin!(connection_future);
        poll_fn(|context| {
            if let Poll::Ready(output) = connection_future.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            // After a lookup, the connection has its response to buffer.
            if inline_lookup.run()
                && let Poll::Ready(output) = connection_future.as_mut().poll(context)
            {
                return Poll::Ready(Ok(output));
            }
            if inline_lookup.is_waiting() {
                context.waker().wake_by_ref();
            }
            match self.0.lock().poll_send(context) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
            }
        })
        .await
    }
}

impl<C: AsyncWrite + Unpin> ConnectionBuffer<C> {
    /// Sends all buffered data. Then it frees the buffer, because most connections are idle.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.bytes.is_empty() {
            let sent = ready!(Pin::new(&mut self.connection).poll_write(context, &self.bytes))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.bytes.advance(sent);
        }
        self.bytes = BytesMut::new();
        Poll::Ready(Ok(()))
    }

    /// Buffers `pieces` if there is space. Otherwise it sends the buffer and the `pieces` in one
    /// write.
    fn poll_buffer(
        &mut self,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written: usize = pieces.iter().map(|piece| piece.len()).sum();
        loop {
            let buffered = self.bytes.len();
            if buffered + written <= BUFFER_BYTES {
                if self.bytes.capacity() == 0 {
                    self.bytes.reserve(BUFFER_BYTES);
                }
                for piece in pieces {
                    self.bytes.extend_from_slice(piece);
                }
                return Poll::Ready(Ok(written));
            }
            match ready!(self.poll_send_all(context, pieces))? {
                0 => return Poll::Ready(Ok(0)),
                sent if sent > buffered => {
                    self.bytes.clear();
                    return Poll::Ready(Ok(sent - buffered));
                }
                sent => self.bytes.advance(sent),
            }
        }
    }

    fn poll_send_all(
        &mut self,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let buffered = [IoSlice::new(&self.bytes)];
        let all = buffered
            .iter()
            .chain(pieces)
            .filter(|piece| !piece.is_empty());
        let mut count = 0;
        for (slice, piece) in slices.iter_mut().zip(all) {
            *slice = *piece;
            count += 1;
        }
        Pin::new(&mut self.connection).poll_write_vectored(context, &slices[..count])
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for CoalescingConnection<C> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut connection_buffer = self.0.lock();
        ready!(connection_buffer.read_pause.poll_end(context));
        Pin::new(&mut connection_buffer.connection).poll_read(context, buffer)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for CoalescingConnection<C> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_buffer(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_buffer(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().connection.is_write_vectored()
    }

    /// Does nothing: [`CoalescingSender::drive`] sends all data at once.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffer = self.0.lock();
        ready!(buffer.poll_send(context))?;
        Pin::new(&mut buffer.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        task::yield_now,
        time::{sleep, timeout},
    };

    /// Records the data of each write to a socket.
    #[derive(Clone, Default)]
    struct RecordedWrites(Arc<Mutex<Vec<Vec<u8>>>>);

    impl AsyncWrite for RecordedWrites {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.lock().push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn writes_before_a_wait_are_sent_together() {
        let writes = RecordedWrites::default();
        let (mut connection, sender) = coalesce(writes.clone(), &RejectionFlag::default());
        let connection_future = async move {
            for response in ["no", "yes"] {
                connection.write_all(response.as_bytes()).await?;
                connection.flush().await?;
            }
            yield_now().await;
            connection.write_all(b"later").await?;
            connection.shutdown().await
        };
        let inline_lookup = InlineLookup::default();
        let connection_result = sender.drive(connection_future, &inline_lookup);
        connection_result.await.unwrap().unwrap();
        assert_eq!(*writes.0.lock(), [&b"noyes"[..], b"later"]);
    }

    #[tokio::test(start_paused = true)]
    async fn all_bytes_arrive_in_order_over_a_small_buffer() {
        let (ours, mut theirs) = duplex(100);
        let (mut connection, sender) = coalesce(ours, &RejectionFlag::default());
        let sizes = [
            1,
            90,
            BUFFER_BYTES,
            7,
            BUFFER_BYTES * 3,
            0,
            200,
            BUFFER_BYTES - 1,
        ];
        let all: Vec<u8> = (0..251).cycle().take(sizes.iter().sum()).collect();
        let mut rest = all.clone();
        let connection_future = async move {
            for size in sizes {
                let next = rest.split_off(size);
                connection.write_all(&rest).await?;
                rest = next;
            }
            // The connection is idle but open: all data must be sent nevertheless.
            sleep(Duration::from_secs(1)).await;
            connection.shutdown().await
        };
        let inline_lookup = InlineLookup::default();
        let writing = sender.drive(connection_future, &inline_lookup);
        let reading = async {
            let mut read = vec![0; all.len()];
            let complete = timeout(Duration::from_millis(500), theirs.read_exact(&mut read));
            complete.await.expect("all data is sent").unwrap();
            read
        };
        let (write_result, read) = tokio::join!(writing, reading);
        write_result.unwrap().unwrap();
        assert!(read == all, "the bytes arrive in order");
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pause_after_a_rejected_call() {
        let (ours, mut theirs) = duplex(100);
        let flag = RejectionFlag::default();
        let (mut connection, _) = coalesce(ours, &flag);
        theirs.write_all(b"123").await.unwrap();
        let reads_at_once = async |connection: &mut CoalescingConnection<_>| {
            timeout(Duration::ZERO, connection.read_u8()).await.is_ok()
        };
        assert!(reads_at_once(&mut connection).await, "no call was rejected");
        flag.set();
        assert!(
            !reads_at_once(&mut connection).await,
            "the pause is not over"
        );
        assert_eq!(connection.read_u8().await.unwrap(), b'2');
        assert!(
            reads_at_once(&mut connection).await,
            "one pause for each rejection"
        );
    }

    #[tokio::test]
    async fn conversation_ends_with_its_connection() {
        let (ours, theirs) = duplex(100);
        drop(theirs);
        let (mut connection, sender) = coalesce(ours, &RejectionFlag::default());
        let connection_future = async move {
            connection.write_all(b"to nobody").await.unwrap();
            std::future::pending::<()>().await;
        };
        let inline_lookup = InlineLookup::default();
        let connection_result = sender.drive(connection_future, &inline_lookup);
        assert_eq!(
            connection_result.await.unwrap_err().kind(),
            io::ErrorKind::BrokenPipe
        );
    }
}
