//! TLS for clients. The listener returns connections only after their handshake, and its
//! certificates can be replaced while it runs.
//!
//! While a node waits for its certificate, it accepts connections without TLS, and answers only
//! that it is not ready.

use super::peer_tls::{CertificateClock, disable_session_resumption};
use async_trait::async_trait;
use net::{
    connection_limits::ConnectionTasks,
    network::{Connection, Listener, accept_next},
    tls::{CredentialsError, certificates, credentials_error, provider},
};
use parking_lot::RwLock;
use proto::environment::Clock;
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{PrivateKeyDer, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_rustls::TlsAcceptor;

/// The timeout of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const QUEUED_CONNECTIONS: usize = 64;

pub type ServerTlsError = CredentialsError;

/// The credentials of a server, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerTlsIdentity {
    /// The certificate and its chain.
    pub certificate: String,
    /// The private key.
    pub key: String,
    /// If set, clients must present a certificate from one of these authorities.
    pub client_authorities: Option<String>,
}

/// The acceptor for new connections, or none while the node waits for its certificate. Clones share
/// it.
#[derive(Clone, Default)]
pub struct SharedTlsAcceptor(Arc<RwLock<Option<TlsAcceptor>>>);

impl ServerTlsIdentity {
    /// Creates an acceptor. `protocols` are the ALPN protocols in order of preference. The validity
    /// of client certificates is checked by `clock`.
    pub fn acceptor(
        &self,
        protocols: &[&[u8]],
        clock: &Arc<dyn Clock>,
    ) -> Result<TlsAcceptor, ServerTlsError> {
        let chain = certificates(&self.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes());
        let key = key.map_err(credentials_error("read the key of TLS for clients"))?;
        let time = Arc::new(CertificateClock(Arc::clone(clock)));
        let builder = ServerConfig::builder_with_details(provider(), time)
            .with_safe_default_protocol_versions()
            .map_err(credentials_error("set TLS up"))?;
        let builder = match &self.client_authorities {
            None => builder.with_no_client_auth(),
            Some(pem) => builder.with_client_cert_verifier(client_verifier(pem)?),
        };
        let mut config = builder
            .with_single_cert(chain, key)
            .map_err(credentials_error("use the certificate with its key"))?;
        disable_session_resumption(&mut config);
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

fn client_verifier(pem: &str) -> Result<Arc<dyn ClientCertVerifier>, ServerTlsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(pem)? {
        roots.add(authority).map_err(credentials_error("use tls.client_ca_file"))?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    verifier.build().map_err(credentials_error("use tls.client_ca_file"))
}

impl SharedTlsAcceptor {
    /// Uses `acceptor` for new connections.
    pub fn replace(&self, acceptor: TlsAcceptor) {
        *self.0.write() = Some(acceptor);
    }

    fn acceptor(&self) -> Option<TlsAcceptor> {
        self.0.read().clone()
    }
}

pub struct TlsListener {
    address: SocketAddr,
    acceptor: SharedTlsAcceptor,
    accepted: mpsc::Receiver<HandshakenConnection>,
}

/// A connection after its handshake.
struct HandshakenConnection {
    connection: Box<dyn Connection>,
    from: SocketAddr,
    has_tls: bool,
}

impl TlsListener {
    /// Wraps `listener` with TLS. `max_handshakes` is the maximum number of concurrent handshakes.
    pub fn new(
        listener: Box<dyn Listener>,
        acceptor: SharedTlsAcceptor,
        max_handshakes: usize,
    ) -> io::Result<Self> {
        let address = listener.address()?;
        let (sender, accepted) = mpsc::channel(QUEUED_CONNECTIONS);
        let handshakes = ConnectionTasks::new(max_handshakes);
        tokio::spawn(accept_connections(listener, acceptor.clone(), handshakes, sender));
        Ok(Self { address, acceptor, accepted })
    }
}

/// Accepts connections. Each handshake runs in a task of its own, so that a slow client does not
/// delay others.
async fn accept_connections(
    mut listener: Box<dyn Listener>,
    shared_tls_acceptor: SharedTlsAcceptor,
    handshakes: ConnectionTasks,
    sender: mpsc::Sender<HandshakenConnection>,
) {
    loop {
        let (connection, from) = tokio::select! {
            accepted = accept_next(&mut *listener) => accepted,
            () = sender.closed() => return,
        };
        let Some(slot) = handshakes.reserve() else {
            continue;
        };
        let acceptor = shared_tls_acceptor.acceptor();
        let sender = sender.clone();
        slot.spawn(|_| async move {
            if let Some(accepted) = complete_handshake(acceptor, connection, from).await {
                let _ = sender.send(accepted).await;
            }
        });
    }
}

async fn complete_handshake(
    acceptor: Option<TlsAcceptor>,
    connection: Box<dyn Connection>,
    from: SocketAddr,
) -> Option<HandshakenConnection> {
    let (connection, has_tls): (Box<dyn Connection>, bool) = match acceptor {
        None => (connection, false),
        Some(acceptor) => match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(connection)).await {
            Ok(Ok(stream)) => (Box::new(stream), true),
            Ok(Err(error)) => {
                tracing::debug!(%from, %error, "a client's handshake failed");
                return None;
            }
            Err(_) => {
                tracing::debug!(%from, "a client's handshake took too long");
                return None;
            }
        },
    };
    Some(HandshakenConnection { connection, from, has_tls })
}

#[async_trait]
impl Listener for TlsListener {
    async fn accept(&mut self) -> io::Result<(Box<dyn Connection>, SocketAddr)> {
        loop {
            let next = self.accepted.recv().await;
            let accepted = next.ok_or(io::ErrorKind::ConnectionAborted)?;
            // Drops a connection without TLS that was accepted before the node received its
            // certificate.
            if accepted.has_tls || self.acceptor.acceptor().is_none() {
                return Ok((accepted.connection, accepted.from));
            }
        }
    }

    fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}
