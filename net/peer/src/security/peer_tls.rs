//! TLS for connections between nodes. Both sides present certificates from the cluster's authority.
//!
//! It works over any connection: TCP, or that of the simulator. In an insecure cluster connections
//! use no TLS, and a peer's claimed id is trusted.

use super::{
    gossip_socket::{GossipAuthentication, GossipKeys},
    node_identity::NodeIdentity,
    removed_nodes::RemovedNodeSet,
    tls_error::{OwnCertificate, explain_tls_error, is_unknown_authority_alert},
};
use futures::future::BoxFuture;
use net::{
    network::Connection,
    tls::{CredentialsError, certificates, credentials_error, provider},
};
use parking_lot::RwLock;
use proto::{
    environment::Clock,
    id::{ClusterId, NodeId},
    injected_bug::BugInjection,
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::{
        CertificateDer, PrivateKeyDer, ServerName, UnixTime,
        pem::{Error as PemError, PemObject},
    },
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    time_provider::TimeProvider,
    version::TLS13,
};
use std::{
    fmt, io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The timeout of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// After a rotation, each connection is closed this much later than the previous one. If all broke at
/// once, a lookup would find no replica.
const CLOSE_SPACING: Duration = Duration::from_millis(250);

/// The last connection is closed within this many spacings.
const CLOSE_SLOTS: u64 = 80;

/// The first byte of every TLS connection. No plain connection between nodes starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The TLS state of this node's connections, and the nodes that it refuses. Clones share both.
#[derive(Clone, Default)]
pub struct PeerSecurity {
    state: Arc<RwLock<PeerSecurityState>>,
    removed_nodes: RemovedNodeSet,
    process_runs: super::ProcessRunTable,
    gossip_keys: GossipKeys,
    trust: Arc<TrustChanges>,
}

/// What the rotation of the authority has changed for this node.
#[derive(Default)]
struct TrustChanges {
    authorities: RwLock<Vec<CertificateDer<'static>>>,
    rotation_step: AtomicU64,
    /// Changes when one of `authorities` is dropped.
    dropped: watch::Sender<()>,
    closed_count: AtomicU64,
    /// Notified when another node does not know the authority of this node's certificate.
    refused: Notify,
}

impl fmt::Debug for PeerSecurity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Security")
    }
}

#[derive(Clone, Default)]
enum PeerSecurityState {
    /// No TLS, in an insecure cluster.
    #[default]
    Insecure,
    /// The node has no certificate yet. It knows which authority to trust.
    Trusting(OutboundTls),
    /// The node has a certificate.
    Member(OutboundTls, TlsAcceptor, CertificateExpiry),
}

/// When the node's certificate expires, and the clock that tells whether it has.
#[derive(Clone)]
struct CertificateExpiry {
    at_millis: u64,
    clock: Arc<dyn Clock>,
}

#[derive(Clone)]
struct OutboundTls {
    cluster: ClusterId,
    connector: TlsConnector,
    name: ServerName<'static>,
}

/// How the other side of a connection has authenticated itself.
#[derive(Debug)]
pub enum PeerProof {
    /// Authentication is not required: its claimed id is trusted.
    NotRequired,
    /// It presented no certificate.
    Missing,
    /// It presented a certificate from the authority.
    Certificate(ClusterId, CertificateDer<'static>),
}

impl PeerProof {
    /// The node whose certificate the other side presented.
    pub fn certified_node(&self) -> Option<NodeId> {
        match self {
            Self::NotRequired | Self::Missing => None,
            Self::Certificate(_, certificate) => super::certified_node(certificate),
        }
    }

    /// Whether the other side may claim to be `node`.
    pub fn proves_node(&self, node: NodeId) -> bool {
        match self {
            Self::NotRequired => true,
            Self::Missing => false,
            Self::Certificate(cluster, certificate) => {
                let name = ServerName::try_from(super::node_name(*cluster, node));
                let end_entity = webpki::EndEntityCert::try_from(certificate);
                match (name, end_entity) {
                    (Ok(name), Ok(end_entity)) => {
                        end_entity.verify_is_valid_for_subject_name(&name).is_ok()
                    }
                    _ => false,
                }
            }
        }
    }
}

/// The TLS credentials of a node on links between regions.
pub(super) enum LinkTlsIdentity {
    /// None: the cluster is insecure, or the node does not belong to one yet.
    None,
    Certificate {
        /// For links that other nodes open.
        server: Arc<ServerConfig>,
        /// For links that this node opens.
        client: Arc<ClientConfig>,
        /// The name that the other end's certificate must have.
        name: String,
    },
}

pub enum AcceptedPeerConnection {
    /// The connection is as secure as the cluster requires.
    Secured(Box<dyn Connection>, PeerProof),
    /// The connection uses no TLS, but the cluster requires it.
    Plain(Box<dyn Connection>),
}

/// Checks the validity of certificates by the node's clock.
pub(super) struct CertificateClock(pub(super) Arc<dyn Clock>);

impl fmt::Debug for CertificateClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Time")
    }
}

impl TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        let micros = self.0.now().wall_micros;
        Some(UnixTime::since_unix_epoch(Duration::from_micros(micros)))
    }
}

impl PeerSecurity {
    /// The state of a node without credentials.
    pub fn new(injected_bug: BugInjection) -> Self {
        let mut security = Self::default();
        security.process_runs.inject_bug(injected_bug);
        security
    }

    /// Refuses second processes of nodes, and tells whether this process is one.
    pub const fn process_runs(&self) -> &super::ProcessRunTable {
        &self.process_runs
    }

    pub const fn removed_nodes(&self) -> &RemovedNodeSet {
        &self.removed_nodes
    }

    /// Whether this node has a certificate.
    pub fn has_certificate(&self) -> bool {
        matches!(&*self.state.read(), PeerSecurityState::Member(..))
    }

    /// When this node's certificate expires, in milliseconds since 1970; `None` if it has none.
    pub fn certificate_expiry_millis(&self) -> Option<u64> {
        match &*self.state.read() {
            PeerSecurityState::Insecure | PeerSecurityState::Trusting(_) => None,
            PeerSecurityState::Member(_, _, expiry) => Some(expiry.at_millis),
        }
    }

    /// Explains a TLS error of a connection to another node, if it is one.
    pub fn explain_error(&self, error: io::Error) -> io::Error {
        let own_certificate = match &*self.state.read() {
            PeerSecurityState::Member(_, _, expiry)
                if expiry.clock.now().wall_millis() < expiry.at_millis =>
            {
                OwnCertificate::Valid
            }
            PeerSecurityState::Insecure
            | PeerSecurityState::Trusting(_)
            | PeerSecurityState::Member(..) => OwnCertificate::MissingOrExpired,
        };
        if is_unknown_authority_alert(&error) {
            self.trust.refused.notify_waiters();
        }
        explain_tls_error(error, own_certificate)
    }

    /// Waits until another node refuses this node's certificate, as after a rotation that it missed.
    pub async fn wait_until_authority_refused(&self) {
        self.trust.refused.notified().await;
    }

    /// Completes soon after an authority that is trusted now is no longer. A connection calls this
    /// before its handshake, and then ends, so that the other node has to prove itself again.
    pub(crate) fn wait_until_distrusted(&self) -> BoxFuture<'static, ()> {
        let mut dropped = self.trust.dropped.subscribe();
        let trust = Arc::clone(&self.trust);
        Box::pin(async move {
            dropped.changed().await.expect("this task owns the sender");
            let slot = trust.closed_count.fetch_add(1, Ordering::Relaxed) % CLOSE_SLOTS;
            sleep(CLOSE_SPACING * slot as u32).await;
        })
    }

    /// The step of the rotation that this node's credentials belong to.
    pub fn rotation_step(&self) -> u64 {
        self.trust.rotation_step.load(Ordering::Relaxed)
    }

    /// How gossip is authenticated. The keys follow those of the node's credentials.
    pub fn gossip_authentication(&self) -> GossipAuthentication {
        if self.has_certificate() {
            GossipAuthentication::Keyed(self.gossip_keys.clone())
        } else {
            GossipAuthentication::Disabled
        }
    }

    /// Whether this node belongs to a secure cluster, or wants to join one, and has no certificate
    /// yet.
    pub fn needs_certificate(&self) -> bool {
        matches!(&*self.state.read(), PeerSecurityState::Trusting(_))
    }

    /// Trusts certificates that `authority` signed for `cluster`. The node itself has no
    /// certificate yet, and accepts no connections until it has one.
    pub fn trust_authority(
        &self,
        cluster: ClusterId,
        authority: &CertificateDer<'static>,
        clock: &Arc<dyn Clock>,
    ) -> Result<(), CredentialsError> {
        let authorities = std::slice::from_ref(authority);
        let config = client_config_builder(authorities, clock)?.with_no_client_auth();
        *self.state.write() = PeerSecurityState::Trusting(OutboundTls::new(cluster, config)?);
        Ok(())
    }

    /// Like [`Self::trust_authority`], with the certificate as PEM.
    pub fn trust_authority_pem(
        &self,
        cluster: ClusterId,
        authority: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<(), CredentialsError> {
        self.trust_authority(cluster, &parse_certificate(authority)?, clock)
    }

    /// Uses `identity` for new connections. Existing ones stay open.
    pub fn use_identity(
        &self,
        identity: &NodeIdentity,
        clock: &Arc<dyn Clock>,
    ) -> Result<(), CredentialsError> {
        let credentials = &identity.credentials;
        let authorities = certificates(&credentials.authority)?;
        let chain = || certificates(&credentials.certificate);
        let key = || PrivateKeyDer::from_pem_slice(identity.key.as_bytes());
        let key = || key().map_err(credentials_error("read the node's key"));
        let outbound = client_config_builder(&authorities, clock)?
            .with_client_auth_cert(chain()?, key()?)
            .map_err(credentials_error("use the node's certificate"))?;
        let roots = Arc::new(roots(&authorities)?);
        // A node without a certificate may connect, because it may ask to join.
        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .allow_unauthenticated()
            .build()
            .map_err(credentials_error("use the authority's certificate"))?;
        let time = Arc::new(CertificateClock(Arc::clone(clock)));
        let mut server_config = ServerConfig::builder_with_details(provider(), time)
            .with_protocol_versions(&[&TLS13])
            .map_err(credentials_error("set TLS up"))?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(chain()?, key()?)
            .map_err(credentials_error("use the node's certificate"))?;
        disable_session_resumption(&mut server_config);
        let acceptor = TlsAcceptor::from(Arc::new(server_config));
        let expiry =
            CertificateExpiry { at_millis: credentials.not_after_millis, clock: Arc::clone(clock) };
        let outbound = OutboundTls::new(credentials.cluster, outbound)?;
        self.gossip_keys.replace(&credentials.gossip, credentials.other_gossip.as_deref())?;
        *self.state.write() = PeerSecurityState::Member(outbound, acceptor, expiry);
        self.trust.rotation_step.store(credentials.rotation_step, Ordering::Relaxed);
        let mut trusted = self.trust.authorities.write();
        if trusted.iter().any(|earlier| !authorities.contains(earlier)) {
            self.trust.dropped.send_replace(());
        }
        *trusted = authorities;
        Ok(())
    }

    pub(super) fn link_identity(&self) -> LinkTlsIdentity {
        match &*self.state.read() {
            PeerSecurityState::Insecure | PeerSecurityState::Trusting(_) => LinkTlsIdentity::None,
            PeerSecurityState::Member(outbound, acceptor, _) => LinkTlsIdentity::Certificate {
                server: Arc::clone(acceptor.config()),
                client: Arc::clone(outbound.connector.config()),
                name: super::cluster_name(outbound.cluster),
            },
        }
    }

    /// Secures a connection that another node opened.
    pub async fn accept(
        &self,
        mut connection: Box<dyn Connection>,
    ) -> io::Result<AcceptedPeerConnection> {
        let state = self.state.read().clone();
        let (outbound, acceptor) = match state {
            PeerSecurityState::Insecure => {
                return Ok(AcceptedPeerConnection::Secured(connection, PeerProof::NotRequired));
            }
            PeerSecurityState::Trusting(_) => {
                let reason = "this node has no certificate yet and accepts no connections";
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
            }
            PeerSecurityState::Member(outbound, acceptor, _) => (outbound, acceptor),
        };
        let first_byte = timeout(HANDSHAKE_TIMEOUT, connection.read_u8()).await??;
        let connection = PrefixedConnection::new(first_byte, connection);
        if first_byte != TLS_HANDSHAKE {
            return Ok(AcceptedPeerConnection::Plain(Box::new(connection)));
        }
        let accepted = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(connection)).await?;
        let stream = accepted.map_err(|error| self.explain_error(error))?;
        let peer_certificate = first_certificate(stream.get_ref().1.peer_certificates());
        let proof = match peer_certificate {
            Some(peer_certificate) => PeerProof::Certificate(outbound.cluster, peer_certificate),
            None => PeerProof::Missing,
        };
        Ok(AcceptedPeerConnection::Secured(Box::new(stream), proof))
    }

    /// Secures a connection that this node opened.
    pub async fn connect(
        &self,
        connection: Box<dyn Connection>,
    ) -> io::Result<(Box<dyn Connection>, PeerProof)> {
        let state = self.state.read().clone();
        let outbound = match state {
            PeerSecurityState::Insecure => return Ok((connection, PeerProof::NotRequired)),
            PeerSecurityState::Trusting(outbound) | PeerSecurityState::Member(outbound, _, _) => {
                outbound
            }
        };
        let connected = outbound.connector.connect(outbound.name.clone(), connection);
        let stream = timeout(HANDSHAKE_TIMEOUT, connected)
            .await?
            .map_err(|error| self.explain_error(error))?;
        let peer_certificate = first_certificate(stream.get_ref().1.peer_certificates());
        let peer_certificate = peer_certificate.ok_or(io::ErrorKind::PermissionDenied)?;
        let proof = PeerProof::Certificate(outbound.cluster, peer_certificate);
        Ok((Box::new(stream), proof))
    }
}

impl OutboundTls {
    fn new(cluster: ClusterId, mut config: ClientConfig) -> Result<Self, CredentialsError> {
        config.resumption = Resumption::disabled();
        let name = ServerName::try_from(super::cluster_name(cluster));
        Ok(Self {
            cluster,
            connector: TlsConnector::from(Arc::new(config)),
            name: name.map_err(credentials_error("name the cluster"))?,
        })
    }
}

/// Disables resumption: a resumed session would not check the client's certificate again, which may
/// have expired.
pub(super) fn disable_session_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

fn first_certificate(chain: Option<&[CertificateDer<'_>]>) -> Option<CertificateDer<'static>> {
    chain?.first().map(|first| first.clone().into_owned())
}

pub(super) fn parse_certificate(pem: &str) -> Result<CertificateDer<'static>, CredentialsError> {
    let read: Result<_, PemError> = CertificateDer::from_pem_slice(pem.as_bytes());
    read.map_err(credentials_error("read a certificate"))
}

fn roots(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, CredentialsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        let added = roots.add(authority.clone());
        added.map_err(credentials_error("use the authority's certificate"))?;
    }
    Ok(roots)
}

type ClientBuilder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn client_config_builder(
    authorities: &[CertificateDer<'static>],
    clock: &Arc<dyn Clock>,
) -> Result<ClientBuilder, CredentialsError> {
    let time = Arc::new(CertificateClock(Arc::clone(clock)));
    let builder = ClientConfig::builder_with_details(provider(), time)
        .with_protocol_versions(&[&TLS13])
        .map_err(credentials_error("set TLS up"))?;
    Ok(builder.with_root_certificates(roots(authorities)?))
}

pub(super) struct PrefixedConnection {
    first_byte: Option<u8>,
    rest: Box<dyn Connection>,
}

impl PrefixedConnection {
    pub(super) fn new(first_byte: u8, rest: Box<dyn Connection>) -> Self {
        Self { first_byte: Some(first_byte), rest }
    }
}

impl AsyncRead for PrefixedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() > 0
            && let Some(first_byte) = self.first_byte.take()
        {
            buffer.put_slice(&[first_byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.rest).poll_read(context, buffer)
    }
}

impl AsyncWrite for PrefixedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.rest).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_shutdown(context)
    }
}
