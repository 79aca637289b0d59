//! Serves HTTP connections, with limits on their number and on the time to send a request.

use super::request_body_guard::call_router;
use axum::{Router, serve::Listener};
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use net::connection_limits::{
    ConnectionSlot, ConnectionTasks, OpenTimeoutConnection, WriteTimeoutConnection,
};
use std::{fmt::Debug, future::Future, io, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::{Semaphore, watch},
    time::timeout,
};

/// How long an idle HTTP/1 connection waits for the headers of the next request. AWS's load balancer
/// and nginx keep theirs for 60 seconds, and a request fails if the server closes just then.
pub const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// The interval of pings on an idle HTTP/2 connection, and the time that the client has to answer
/// one.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// The maximum number of concurrent calls on one HTTP/2 connection.
const MAX_CALLS_PER_CONNECTION: u32 = 256;
/// The maximum number of connections beyond the limit that get a response at a time. Others are
/// closed without one.
const MAX_REJECTIONS: usize = 16;
/// How long a connection beyond the limit has to accept its response.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves at most `max_connections` at a time until `shutdown`, then waits for the calls in
/// progress.
pub async fn serve<L>(
    router: Router,
    mut listener: L,
    max_connections: usize,
    idle_timeout: Duration,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()>
where
    L: Listener,
    L::Addr: Debug,
{
    let connections = ConnectionTasks::new(max_connections);
    let free_rejections = Arc::new(Semaphore::new(MAX_REJECTIONS));
    let (stop_sender, stop_receiver) = watch::channel(());
    let mut shutdown = pin!(shutdown);
    loop {
        let (connection, _) = tokio::select! {
            () = &mut shutdown => break,
            accepted = listener.accept() => accepted,
        };
        let Some(slot) = connections.reserve() else {
            if let Ok(permit) = Arc::clone(&free_rejections).try_acquire_owned() {
                tokio::spawn(async move {
                    reject_connection(connection).await;
                    drop(permit);
                });
            }
            continue;
        };
        let router = router.clone();
        let stop_receiver = stop_receiver.clone();
        slot.spawn(|slot| serve_connection(router, connection, slot, idle_timeout, stop_receiver));
    }
    drop((listener, stop_receiver));
    // Each connection holds a receiver. When the last receiver is dropped, all calls are complete.
    let _ = stop_sender.send(());
    stop_sender.closed().await;
    Ok(())
}

async fn serve_connection<C>(
    router: Router,
    connection: C,
    slot: Arc<ConnectionSlot>,
    idle_timeout: Duration,
    mut stop_receiver: watch::Receiver<()>,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(idle_timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL)
        // Calls that have timed out during a stall must not close the connection.
        .max_pending_accept_reset_streams(MAX_CALLS_PER_CONNECTION as usize)
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION);
    let connection =
        TokioIo::new(OpenTimeoutConnection::new(WriteTimeoutConnection::new(connection)));
    let service = service_fn(move |request| {
        slot.mark_used();
        call_router(router.clone(), request)
    });
    let mut serving = pin!(builder.serve_connection(connection, service));
    let result = tokio::select! {
        result = serving.as_mut() => result,
        _ = stop_receiver.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "an HTTP connection ended with an error");
    }
}

/// Tells the client that the connection limit is reached, so that it does not wait.
async fn reject_connection<C: AsyncWrite + Unpin>(mut connection: C) {
    let rejection = async {
        connection.write_all(TOO_MANY_CONNECTIONS).await?;
        connection.shutdown().await
    };
    // If the client does not read the response in time, the connection closes without it.
    let _ = timeout(REJECTION_TIMEOUT, rejection).await;
}

/// The response to a connection beyond the limit. It is sent before any request is read.
const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    content-type: application/json\r\ncontent-length: 135\r\nretry-after: 1\r\nconnection: close\r\n\r\n\
    {\"error\":{\"code\":\"UNAVAILABLE\",\"reason\":\"OVERLOADED\",\"message\":\
    \"this gateway has reached its connection limit; try again\",\"fields\":[]}}";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_to_rejected_connection_is_complete() {
        let text = std::str::from_utf8(TOO_MANY_CONNECTIONS).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        serde_json::from_str::<serde_json::Value>(body).unwrap();
        let length = format!("content-length: {}", body.len());
        assert!(head.contains(&length), "{length} is not in {head:?}");
    }
}
