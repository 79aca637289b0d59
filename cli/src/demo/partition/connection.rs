//! A connection to another region, which delays bytes while one of the two regions is isolated.

use super::RegionPath;
use futures::future::BoxFuture;
use net::network::Connection;
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub struct CrossRegionConnection {
    inner: Box<dyn Connection>,
    path: RegionPath,
    // One barrier for each direction, because two tasks may wait at the same time.
    reading: PartitionBarrier,
    writing: PartitionBarrier,
}

impl CrossRegionConnection {
    pub fn new(inner: Box<dyn Connection>, path: RegionPath) -> Self {
        Self { inner, path, reading: PartitionBarrier(None), writing: PartitionBarrier(None) }
    }
}

/// Is pending while the path is blocked.
struct PartitionBarrier(Option<BoxFuture<'static, io::Result<()>>>);

impl PartitionBarrier {
    fn poll(&mut self, path: &RegionPath, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.is_none() && path.is_open() {
            return Poll::Ready(Ok(()));
        }
        let until_open = self.0.get_or_insert_with(|| path.wait_until_open());
        let result = ready!(until_open.as_mut().poll(context));
        self.0 = None;
        Poll::Ready(result)
    }
}

impl AsyncRead for CrossRegionConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        ready!(this.reading.poll(&this.path, context))?;
        Pin::new(&mut this.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for CrossRegionConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(this.writing.poll(&this.path, context))?;
        Pin::new(&mut this.inner).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        ready!(this.writing.poll(&this.path, context))?;
        Pin::new(&mut this.inner).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{NetworkPartitions, RegionPartitions},
        *,
    };
    use crate::demo::members::DemoRegion;
    use std::collections::BTreeMap;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    const PEER_PORT: u16 = 6582;

    fn partitioned_path() -> (NetworkPartitions, RegionPath) {
        let partitions = NetworkPartitions::new(BTreeMap::from([(PEER_PORT, DemoRegion::Us)]));
        let region_partitions =
            RegionPartitions { region: DemoRegion::Eu, partitions: partitions.clone() };
        let path = region_partitions.path_to(PEER_PORT).expect("us is another region");
        (partitions, path)
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_wait_while_a_region_is_isolated_and_arrive_afterwards() {
        let (partitions, path) = partitioned_path();
        let (local, mut remote) = duplex(64);
        let mut here = CrossRegionConnection::new(Box::new(local), path);
        let mut bytes = [0; 3];
        here.write_all(b"one").await.unwrap();
        remote.read_exact(&mut bytes).await.unwrap();

        // The result is the same for either end of the connection.
        for region in [DemoRegion::Eu, DemoRegion::Us] {
            partitions.isolate(region);
            remote.write_all(b"two").await.unwrap();
            assert!(futures::poll!(std::pin::pin!(here.read(&mut bytes))).is_pending());
            assert!(futures::poll!(std::pin::pin!(here.write(b"x"))).is_pending());
            partitions.heal(region);
            here.read_exact(&mut bytes).await.unwrap();
            assert_eq!(&bytes, b"two");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_times_out_if_the_region_stays_isolated() {
        let (partitions, path) = partitioned_path();
        let (here, _there) = duplex(64);
        let mut here = CrossRegionConnection::new(Box::new(here), path);
        partitions.isolate(DemoRegion::Us);
        let read = here.read(&mut [0; 3]).await;
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn traffic_within_a_region_and_from_clients_is_never_blocked() {
        let (partitions, _) = partitioned_path();
        let region_partitions = RegionPartitions { region: DemoRegion::Us, partitions };
        assert!(region_partitions.path_to(PEER_PORT).is_none());
        assert!(region_partitions.path_to(6580).is_none());
    }
}
