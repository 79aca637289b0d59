//! Creates a gRPC channel over the network of a node's components.

use hyper_util::rt::TokioIo;
use std::{sync::Arc, time::Duration};
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::service_fn;
use transport::network::Network;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often an open connection is probed. A simulated network never resends messages that a
/// partition lost, so only a new connection makes progress.
const KEEP_ALIVE: Duration = Duration::from_millis(300);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates a channel to `host:port`. The first call opens the connection. The channel reconnects
/// whenever the connection breaks.
pub fn create_channel(network: Arc<dyn Network>, address: &str) -> Result<Channel, Error> {
    let address = address.to_owned();
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let connector = service_fn(move |_: Uri| {
        let (network, address) = (Arc::clone(&network), address.clone());
        async move { network.connect(&address).await.map(TokioIo::new) }
    });
    Ok(endpoint.connect_with_connector_lazy(connector))
}
