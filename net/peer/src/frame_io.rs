//! Reads and writes the frames of a connection. A connection that receives nothing for too long
//! counts as broken.

use super::{
    frame::{Frame, MAX_FRAME_BYTES},
    keepalive::Keepalive,
};
use net::network::Connection;
use std::io;
use tokio::{
    io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf, split},
    sync::mpsc,
};

/// The size of a read buffer. Most frames fit, so that one system call reads a whole frame or
/// several.
const READ_BUFFER_BYTES: usize = 32 << 10;

pub(super) type ConnectionReader = BufReader<ReadHalf<Box<dyn Connection>>>;
pub(super) type ConnectionWriter = WriteHalf<Box<dyn Connection>>;

/// Splits a connection, so that frames can be read and written at the same time.
pub(super) fn split_connection(
    connection: Box<dyn Connection>,
) -> (ConnectionReader, ConnectionWriter) {
    let (reader, writer) = split(connection);
    (BufReader::with_capacity(READ_BUFFER_BYTES, reader), writer)
}

/// Reads the next frame of a connection that is not paused. Fails if the other end is silent for too long.
pub(super) async fn read_frame(reader: &mut ConnectionReader) -> io::Result<Frame> {
    read_frame_limited(reader, MAX_FRAME_BYTES, &Keepalive::default()).await
}

/// Like [`read_frame`], but with another size limit, and for any connection.
pub(super) async fn read_frame_limited(
    reader: &mut ConnectionReader,
    max_bytes: usize,
    keepalive: &Keepalive,
) -> io::Result<Frame> {
    tokio::select! {
        biased;
        frame = Frame::read(reader, max_bytes) => frame,
        () = keepalive.wait_for_failure() => {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the other node sent nothing for too long"))
        }
    }
}

/// Writes queued frames, several at once if possible. `next_frame` gets each of them, or `None` if a ping is due,
/// and returns the frame to write.
pub(super) async fn write_queued_frames(
    writer: ConnectionWriter,
    queue: &mut mpsc::Receiver<Frame>,
    keepalive: &Keepalive,
    next_frame: impl Fn(Option<Frame>) -> Frame,
) -> io::Result<()> {
    let mut buffered_writer = BufWriter::with_capacity(128 << 10, writer);
    loop {
        let mut queued = tokio::select! {
            biased;
            frame = queue.recv() => match frame {
                Some(frame) => Some(frame),
                None => return Ok(()),
            },
            () = keepalive.wait_for_ping() => None,
        };
        loop {
            write(&mut buffered_writer, &next_frame(queued)).await?;
            queued = queue.try_recv().ok();
            if queued.is_none() {
                break;
            }
        }
        buffered_writer.flush().await?;
    }
}

async fn write(writer: &mut BufWriter<ConnectionWriter>, frame: &Frame) -> io::Result<()> {
    writer.write_all(&frame.header()).await?;
    writer.write_all(&frame.payload).await
}

/// Writes and flushes one frame.
pub(super) async fn write_frame(writer: &mut ConnectionWriter, frame: &Frame) -> io::Result<()> {
    writer.write_all(&frame.header()).await?;
    writer.write_all(&frame.payload).await?;
    writer.flush().await
}
