//! Reads and writes the frames of a connection. A connection that receives nothing for too long
//! counts as broken.

use super::frame::{Frame, FrameKind, MAX_FRAME_BYTES};
use net::network::Connection;
use std::{io, time::Duration};
use tokio::{
    io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf, split},
    sync::mpsc,
    time::timeout,
};

/// An idle connection sends a ping this often.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(400);
/// A connection that receives nothing for this long counts as dead. Some networks drop the packets
/// of a broken connection forever, and only a new connection works again.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_millis(1_600);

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

/// Reads the next frame. Fails if the other end is silent for too long.
pub(super) async fn read_frame(reader: &mut ConnectionReader) -> io::Result<Frame> {
    read_frame_limited(reader, MAX_FRAME_BYTES).await
}

/// Like [`read_frame`], but with another size limit.
pub(super) async fn read_frame_limited(
    reader: &mut ConnectionReader,
    max_bytes: usize,
) -> io::Result<Frame> {
    match timeout(SILENCE_LIMIT, Frame::read(reader, max_bytes)).await {
        Ok(frame) => frame,
        Err(_) => {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the other node sent nothing for too long"))
        }
    }
}

/// Writes queued frames, several at once if possible, and pings while the queue is empty.
pub(super) async fn write_queued_frames(
    writer: ConnectionWriter,
    queue: &mut mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut buffered_writer = BufWriter::with_capacity(128 << 10, writer);
    loop {
        let frame = match timeout(PING_INTERVAL, queue.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(_) => Frame::without_payload(FrameKind::Ping),
        };
        write(&mut buffered_writer, &frame).await?;
        while let Ok(frame) = queue.try_recv() {
            write(&mut buffered_writer, &frame).await?;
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
