//! TLS for clients, with the certificate that the settings name or the node's own certificate from
//! the cluster's authority. Changed files are loaded while the node runs, so that a renewal needs
//! no restart.
//!
//! Until a node has a certificate from the authority, it serves clients without TLS. It then only
//! answers that it is waiting to join.

use crate::{
    config::{NodeConfig, TlsSection},
    start_error::StartError,
    storage::NodeStorage,
};
use anyhow::anyhow;
use net::network::Listener;
use peer::security::{
    CredentialsError, NodeIdentity, ServerTlsIdentity, SharedTlsAcceptor, TlsListener,
};
use proto::environment::Clock;
use runtime::workers::{Workers, record_error};
use std::{
    fs, io,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::sleep;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const GRPC_PROTOCOLS: &[&[u8]] = &[b"h2"];
const HTTP_PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];

/// The TLS configuration of the gRPC and HTTP listeners.
pub struct GatewayTls {
    tls: TlsSection,
    clock: Arc<dyn Clock>,
    grpc: SharedTlsAcceptor,
    http: SharedTlsAcceptor,
    /// The maximum number of concurrent handshakes of each listener.
    max_handshakes: usize,
}

impl GatewayTls {
    /// Creates the configuration that the settings describe; `None` if they have no `[tls]`.
    pub fn new(
        settings: &NodeConfig,
        storage: &dyn NodeStorage,
        clock: &Arc<dyn Clock>,
        max_handshakes: usize,
    ) -> Result<Option<Self>, StartError> {
        let Some(tls) = settings.tls.clone() else {
            return Ok(None);
        };
        let gateway_tls = Self {
            tls,
            clock: Arc::clone(clock),
            grpc: SharedTlsAcceptor::default(),
            http: SharedTlsAcceptor::default(),
            max_handshakes,
        };
        if names_files(&gateway_tls.tls)? || NodeIdentity::load(storage)?.is_some() {
            gateway_tls.use_identity(&load_identity(&gateway_tls.tls, storage)?)?;
        }
        Ok(Some(gateway_tls))
    }

    /// Adds TLS to the gRPC listener.
    pub fn wrap_grpc_listener(&self, listener: Box<dyn Listener>) -> io::Result<Box<dyn Listener>> {
        self.wrap_listener(listener, &self.grpc)
    }

    /// Adds TLS to the HTTP listener.
    pub fn wrap_http_listener(&self, listener: Box<dyn Listener>) -> io::Result<Box<dyn Listener>> {
        self.wrap_listener(listener, &self.http)
    }

    fn wrap_listener(
        &self,
        listener: Box<dyn Listener>,
        acceptor: &SharedTlsAcceptor,
    ) -> io::Result<Box<dyn Listener>> {
        let listener = TlsListener::new(listener, acceptor.clone(), self.max_handshakes)?;
        Ok(Box::new(listener))
    }

    /// Uses a certificate for both listeners or, on an error, for neither.
    fn use_identity(&self, identity: &ServerTlsIdentity) -> Result<(), CredentialsError> {
        let grpc = identity.acceptor(GRPC_PROTOCOLS, &self.clock)?;
        let http = identity.acceptor(HTTP_PROTOCOLS, &self.clock)?;
        self.grpc.replace(grpc);
        self.http.replace(http);
        Ok(())
    }

    /// Loads the certificate once the node belongs to a cluster, and follows its changes from then
    /// on.
    pub fn watch_certificates(
        self,
        storage: &Arc<dyn NodeStorage>,
        workers: &Workers,
    ) -> Result<(), StartError> {
        let identity = load_identity(&self.tls, &**storage)?;
        self.use_identity(&identity)?;
        workers.spawn_consumer(
            "client-certificate",
            self.follow_changes(Arc::downgrade(storage), identity),
        );
        Ok(())
    }

    async fn follow_changes(self, storage: Weak<dyn NodeStorage>, mut identity: ServerTlsIdentity) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(storage) = storage.upgrade() else {
                return;
            };
            let newer = match load_identity(&self.tls, &*storage) {
                Ok(newer) if newer == identity => continue,
                Ok(newer) => newer,
                Err(error) => {
                    record_error(&error);
                    tracing::error!(%error, "the new TLS certificate for clients cannot be loaded; the previous one stays in use");
                    continue;
                }
            };
            match self.use_identity(&newer) {
                Ok(()) => {
                    identity = newer;
                    tracing::info!("a new TLS certificate for clients is in use");
                }
                Err(error) => {
                    record_error(&error);
                    tracing::error!(%error, "the new TLS certificate for clients cannot be used; the previous one stays in use");
                }
            }
        }
    }
}

/// Whether the settings name certificate files, instead of relying on the cluster's authority.
fn names_files(tls: &TlsSection) -> Result<bool, StartError> {
    match (&tls.certificate_file, &tls.key_file) {
        (Some(_), Some(_)) => Ok(true),
        (None, None) => Ok(false),
        _ => {
            let message = "give both tls.certificate_file and tls.key_file, or neither for a certificate of the cluster's authority";
            Err(StartError::Setting(anyhow!(message)))
        }
    }
}

fn load_identity(
    tls: &TlsSection,
    storage: &dyn NodeStorage,
) -> Result<ServerTlsIdentity, StartError> {
    let read_file = |path: &Path| {
        let operation = format!("read {} of [tls]", path.display());
        fs::read_to_string(path).map_err(crate::start_error::io(operation))
    };
    let ca = tls.client_ca_file.as_deref();
    let client_authorities = ca.map(read_file).transpose()?;
    let (certificate, key) = match (&tls.certificate_file, &tls.key_file) {
        (Some(certificate), Some(key)) => (read_file(certificate)?, read_file(key)?),
        _ => load_own_certificate(storage)?,
    };
    Ok(ServerTlsIdentity { certificate, key, client_authorities })
}

fn load_own_certificate(storage: &dyn NodeStorage) -> Result<(String, String), StartError> {
    let loaded: Result<_, CredentialsError> = NodeIdentity::load(storage);
    let identity = loaded?.ok_or_else(|| {
        let message = "[tls] names no files, and the cluster is open, so it has no authority that could issue a certificate; \
                       set tls.certificate_file and tls.key_file";
        StartError::Setting(anyhow!(message))
    })?;
    Ok((identity.credentials.certificate, identity.key))
}
