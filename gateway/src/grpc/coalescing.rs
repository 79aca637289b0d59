//! Sends the frames of several responses together, and pauses reads from a connection whose calls
//! are rejected.
//!
//! The HTTP/2 library writes to the socket after each frame, and reads whenever data is available.
//! When thousands of calls are rejected, the system calls for each of them cost more than everything
//! else.

use super::{lookup::InlineRunner, own_wakes::poll_until_quiet};
use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::{
    collections::VecDeque,
    future::Future,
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
/// response of 25 kB, so five of them take one system call.
const BUFFER_BYTES: usize = 128 << 10;
/// How long a connection is not read after one of its calls was rejected.
const READ_PAUSE: Duration = Duration::from_millis(1);
/// The interval of pings on an idle connection, and the time that the client has to answer one.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);

/// How long a client whose socket was full may send nothing. By then it has missed a ping, and the
/// HTTP/2 library wants to close the connection, but only after the client has read all data.
const SILENCE_LIMIT: Duration = Duration::from_secs(2 * PING_INTERVAL.as_secs() + 5);
/// How many slices one system call can write.
const MAX_SLICES: usize = 32;
/// Smaller parts of a response are copied to the buffer.
const MIN_SHARED_BYTES: usize = 2 << 10;
/// The number of chunks that [`ResponseChunks`] remembers.
const MAX_RESPONSE_CHUNKS: usize = 16;

/// Wraps a connection so that its writes are buffered, and returns the sender that flushes
/// the buffer.
pub(super) fn coalesce<C>(
    connection: C,
    flag: &RejectionFlag,
    chunks: &ResponseChunks,
) -> (CoalescingConnection<C>, CoalescingSender<C>) {
    let buffer = Arc::new(Mutex::new(ConnectionBuffer {
        connection,
        pieces: VecDeque::new(),
        last_piece: BytesMut::new(),
        length: 0,
        chunks: chunks.clone(),
        silence_timer: None,
        read_pause: ReadPause { flag: flag.clone(), until: None },
    }));
    (CoalescingConnection(Arc::clone(&buffer)), CoalescingSender(buffer))
}

/// The connection that the HTTP/2 library uses. Only [`CoalescingSender::drive`] sends its data,
/// unless the buffer is full.
pub(super) struct CoalescingConnection<C>(Arc<Mutex<ConnectionBuffer<C>>>);

/// Sends the data that a [`CoalescingConnection`] has buffered.
pub(super) struct CoalescingSender<C>(Arc<Mutex<ConnectionBuffer<C>>>);

/// One task polls both ends, so the lock is never contended.
struct ConnectionBuffer<C> {
    connection: C,
    pieces: VecDeque<Bytes>,
    /// The bytes after `pieces`, to which copies are appended.
    last_piece: BytesMut,
    /// The size of all pieces.
    length: usize,
    chunks: ResponseChunks,
    /// Runs from when the socket is full until the client sends something.
    silence_timer: Option<Pin<Box<Sleep>>>,
    read_pause: ReadPause,
}

/// The chunks of responses that the HTTP/2 library has received last. It writes them as plain
/// slices, and with this list the buffer can refer to them instead of copying them. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ResponseChunks(Arc<Mutex<Vec<Bytes>>>);

impl ResponseChunks {
    pub(super) fn add(&self, chunk: &Bytes) {
        let mut chunks = self.0.lock();
        if chunk.len() >= MIN_SHARED_BYTES && chunks.len() < MAX_RESPONSE_CHUNKS {
            chunks.push(chunk.clone());
        }
    }

    /// Returns `slice` as a part of its chunk.
    fn find(&self, slice: &[u8]) -> Option<Bytes> {
        if slice.len() < MIN_SHARED_BYTES {
            return None;
        }
        let chunks = self.0.lock();
        let inner = slice.as_ptr_range();
        let chunk = chunks.iter().find(|chunk| {
            let outer = chunk.as_ptr_range();
            outer.start <= inner.start && inner.end <= outer.end
        });
        chunk.map(|chunk| chunk.slice_ref(slice))
    }

    fn clear(&self) {
        self.0.lock().clear();
    }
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
    /// waits, its inline lookups are answered, and the buffered data is sent.
    pub(super) async fn drive<F: Future>(
        self,
        connection_future: F,
        mut inline_lookups: InlineRunner<'_>,
    ) -> io::Result<F::Output> {
        let mut connection_future = pin!(connection_future);
        poll_until_quiet(|context| {
            if let Poll::Ready(output) = connection_future.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            // After lookups, the connection has their responses to buffer.
            if inline_lookups.run(context)
                && let Poll::Ready(output) = connection_future.as_mut().poll(context)
            {
                return Poll::Ready(Ok(output));
            }
            inline_lookups.wake_for_next(context);
            let mut buffer = self.0.lock();
            buffer.chunks.clear();
            if buffer.poll_send(context)?.is_pending() && buffer.silence_timer.is_none() {
                buffer.silence_timer = Some(Box::pin(sleep(SILENCE_LIMIT)));
            }
            let timer = buffer.silence_timer.as_mut();
            let silence = timer.map_or(Poll::Pending, |timer| timer.as_mut().poll(context));
            silence.map(|()| Err(io::ErrorKind::TimedOut.into()))
        })
        .await
    }
}

impl<C: AsyncWrite + Unpin> ConnectionBuffer<C> {
    /// Sends all buffered data. Then it frees the buffer, because most connections are idle.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.length > 0 {
            let slices: SmallVec<_, MAX_SLICES> = self
                .pieces
                .iter()
                .map(|piece| &**piece)
                .chain([&*self.last_piece])
                .take(MAX_SLICES)
                .map(IoSlice::new)
                .collect();
            let sent = Pin::new(&mut self.connection).poll_write_vectored(context, &slices);
            drop(slices);
            match sent? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(sent) => self.advance(sent),
                Poll::Pending => {
                    self.copy_pieces();
                    return Poll::Pending;
                }
            }
        }
        self.last_piece = BytesMut::new();
        // TLS accepts data that the socket does not, and keeps it until the next write or flush.
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn advance(&mut self, mut sent: usize) {
        self.length -= sent;
        while let Some(piece) = self.pieces.pop_front_if(|piece| piece.len() <= sent) {
            sent -= piece.len();
        }
        match self.pieces.front_mut() {
            Some(piece) => piece.advance(sent),
            None => self.last_piece.advance(sent),
        }
    }

    /// Replaces all pieces by a copy. A piece keeps its whole response in memory, which a client that
    /// does not read must not be able to do.
    fn copy_pieces(&mut self) {
        if !self.pieces.is_empty() {
            let mut copy = BytesMut::with_capacity(self.length);
            copy.extend(self.pieces.drain(..));
            copy.extend_from_slice(&self.last_piece);
            self.last_piece = copy;
        }
    }

    /// Buffers as much of `slices` as fits. If the buffer is full, it is sent first.
    fn poll_buffer(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.length == BUFFER_BYTES {
            ready!(self.poll_send(context))?;
        }
        let length_before = self.length;
        for slice in slices {
            let slice = &slice[..slice.len().min(BUFFER_BYTES - self.length)];
            self.length += slice.len();
            let Some(piece) = self.chunks.find(slice) else {
                if self.last_piece.capacity() == 0 {
                    self.last_piece.reserve(MIN_SHARED_BYTES / 2);
                }
                self.last_piece.extend_from_slice(slice);
                continue;
            };
            if !self.last_piece.is_empty() {
                self.pieces.push_back(self.last_piece.split().freeze());
            }
            self.pieces.push_back(piece);
        }
        Poll::Ready(Ok(self.length - length_before))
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
        let result = ready!(Pin::new(&mut connection_buffer.connection).poll_read(context, buffer));
        connection_buffer.silence_timer = None;
        Poll::Ready(result)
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
    use crate::grpc::lookup::InlineLookups;
    use datapath::admission::StartLimiter;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex},
        task::yield_now,
        time::{sleep, timeout},
    };

    fn wrap<C>(connection: C) -> (CoalescingConnection<C>, CoalescingSender<C>) {
        coalesce(connection, &RejectionFlag::default(), &ResponseChunks::default())
    }

    async fn drive<F: Future>(
        sender: CoalescingSender<impl AsyncWrite + Unpin>,
        future: F,
    ) -> io::Result<F::Output> {
        let lookups = InlineLookups::default();
        let limiter = StartLimiter::default();
        sender.drive(future, InlineRunner::new(&lookups, &limiter)).await
    }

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
        let (mut connection, sender) = wrap(writes.clone());
        let connection_future = async move {
            for response in ["no", "yes"] {
                connection.write_all(response.as_bytes()).await?;
                connection.flush().await?;
            }
            yield_now().await;
            connection.write_all(b"later").await?;
            connection.shutdown().await
        };
        let connection_result = drive(sender, connection_future);
        connection_result.await.unwrap().unwrap();
        assert_eq!(*writes.0.lock(), [&b"noyes"[..], b"later"]);
    }

    #[tokio::test(start_paused = true)]
    async fn all_bytes_arrive_in_order_over_a_small_buffer() {
        let (ours, mut theirs) = duplex(100);
        let (mut connection, sender) = wrap(ours);
        let sizes = [1, 90, BUFFER_BYTES, 7, BUFFER_BYTES * 3, 0, 200, BUFFER_BYTES - 1];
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
        let writing = drive(sender, connection_future);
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
    async fn response_is_not_copied_until_the_client_stops_reading() {
        let (ours, mut theirs) = duplex(5_000);
        let chunks = ResponseChunks::default();
        let (mut connection, sender) = coalesce(ours, &RejectionFlag::default(), &chunks);
        let response: Bytes = (0..251).cycle().take(30_000).collect();
        let mut expected = Vec::new();
        chunks.add(&response);
        for frame in response.chunks(4_000) {
            for slice in [&b"header"[..], frame] {
                connection.write_all(slice).await.unwrap();
                expected.extend_from_slice(slice);
            }
        }
        chunks.clear();
        assert!(!response.is_unique(), "the buffer refers to the response");
        let reading = async {
            sleep(Duration::from_secs(1)).await;
            assert!(response.is_unique(), "the socket is full");
            let mut read = vec![0; expected.len()];
            theirs.read_exact(&mut read).await.unwrap();
            read
        };
        let (sent, read) = tokio::join!(drive(sender, sleep(Duration::from_secs(2))), reading);
        sent.unwrap();
        assert!(read == expected, "the bytes arrive in order");
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_a_layer_such_as_tls_has_buffered_are_sent() {
        let (ours, mut theirs) = duplex(100);
        let (mut connection, sender) = wrap(BufWriter::new(ours));
        connection.write_all(&[7; 1_000]).await.unwrap();
        let mut read = [0; 1_000];
        let reading = timeout(Duration::from_secs(1), theirs.read_exact(&mut read));
        let (sent, read) = tokio::join!(drive(sender, sleep(Duration::from_secs(2))), reading);
        sent.unwrap();
        read.expect("all data is sent").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_reads_slowly_is_disconnected_unless_it_sends_something() {
        for answers_pings in [false, true] {
            let (ours, mut theirs) = duplex(100);
            let (mut connection, sender) = wrap(ours);
            let connection_future = async move {
                connection.write_all(&[7; 100_000]).await.unwrap();
                while connection.read_u8().await.is_ok() {}
            };
            let reading = async move {
                for _ in 0..10 {
                    theirs.read_u8().await.unwrap();
                    if answers_pings {
                        theirs.write_u8(1).await.unwrap();
                    }
                    sleep(PING_INTERVAL).await;
                }
            };
            tokio::select! {
                result = drive(sender, connection_future) => {
                    assert!(!answers_pings, "{result:?}");
                    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
                }
                () = reading => assert!(answers_pings, "the connection is still open"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_pause_after_a_rejected_call() {
        let (ours, mut theirs) = duplex(100);
        let flag = RejectionFlag::default();
        let (mut connection, _) = coalesce(ours, &flag, &ResponseChunks::default());
        theirs.write_all(b"123").await.unwrap();
        let reads_at_once = async |connection: &mut CoalescingConnection<_>| {
            timeout(Duration::ZERO, connection.read_u8()).await.is_ok()
        };
        assert!(reads_at_once(&mut connection).await, "no call was rejected");
        flag.set();
        assert!(!reads_at_once(&mut connection).await, "the pause is not over");
        assert_eq!(connection.read_u8().await.unwrap(), b'2');
        assert!(reads_at_once(&mut connection).await, "one pause for each rejection");
    }

    #[tokio::test]
    async fn conversation_ends_with_its_connection() {
        let (ours, theirs) = duplex(100);
        drop(theirs);
        let (mut connection, sender) = wrap(ours);
        let connection_future = async move {
            connection.write_all(b"to nobody").await.unwrap();
            std::future::pending::<()>().await;
        };
        let connection_result = drive(sender, connection_future);
        assert_eq!(connection_result.await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
