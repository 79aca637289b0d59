//! TLS to a gateway. The certificate of the gateway must be signed by a CA that the caller trusts,
//! and contain the name or address that the caller uses.

use super::{gateway_address::GatewayAddress, gateway_error::ClientSetupError};
use hyper_util::rt::TokioIo;
use net::tls::{ClientCertificate, client_config, client_config_without_roots};
use rustls::pki_types::ServerName;
use std::{fmt, future::Future, io, pin::Pin, sync::Arc, time::Duration};
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::Uri;
use tower::{Service, service_fn};

/// How long a gateway may take for a handshake, or to say why it closed a connection.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

type ConnectFuture = Pin<Box<dyn Future<Output = io::Result<GatewayTlsStream>> + Send>>;
type GatewayTlsStream = TokioIo<TlsStream<TcpStream>>;

/// The certificates for calls to gateways with `https://`.
#[derive(Clone, Default)]
pub struct TlsOptions {
    /// CA certificates that verify the gateways, as PEM.
    pub authorities: Option<String>,
    /// The certificate for gateways that require one.
    pub client_certificate: Option<ClientCertificate>,
}

/// Opens connections to one gateway.
#[derive(Clone)]
pub(super) struct GatewayTlsConnector {
    connector: TlsConnector,
    name: ServerName<'static>,
    authority: String,
}

impl fmt::Debug for GatewayTlsConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GatewayTlsConnector").field(&self.authority).finish()
    }
}

impl GatewayTlsConnector {
    /// Creates a connector to `address`.
    pub(super) fn new(
        address: &GatewayAddress,
        options: &TlsOptions,
    ) -> Result<Self, ClientSetupError> {
        let authorities = options.authorities.as_deref();
        let authorities =
            authorities.ok_or_else(|| ClientSetupError::NoAuthorities(address.clone()))?;
        let config = client_config(authorities, options.client_certificate.as_ref())?;
        let name = ServerName::try_from(address.host().to_owned());
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            name: name.map_err(|error| ClientSetupError::Address {
                address: address.clone(),
                cause: error.to_string(),
            })?,
            authority: address.authority().to_owned(),
        })
    }

    async fn open(self) -> io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(self.authority).await?;
        stream.set_nodelay(true)?;
        self.connector.connect(self.name, stream).await
    }

    /// Returns the connector in the form that the channel needs.
    pub(super) fn tower_connector(
        &self,
    ) -> impl Service<Uri, Response = GatewayTlsStream, Error = io::Error, Future = ConnectFuture>
    + Send
    + Clone
    + 'static
    + use<> {
        let tls_connector = self.clone();
        service_fn(move |_: Uri| -> ConnectFuture {
            let tls_connector = tls_connector.clone();
            Box::pin(async move { Ok(TokioIo::new(tls_connector.open().await?)) })
        })
    }

    /// Returns why the gateway closes connections. With TLS 1.3 a gateway refuses a certificate
    /// only after the handshake, and the channel then reports only a closed connection.
    pub(super) async fn close_reason(&self) -> Option<String> {
        let first_byte = async {
            let mut stream = self.clone().open().await?;
            stream.read_u8().await
        };
        let read_result = timeout(PROBE_TIMEOUT, first_byte).await.ok()?;
        read_result.err().map(|error| error.to_string())
    }
}

/// Whether `address` answers with TLS. The probe trusts no CA and sends no data.
pub(super) async fn answers_with_tls(address: &GatewayAddress) -> bool {
    let name = ServerName::try_from(address.host().to_owned());
    let (Ok(name), Ok(config)) = (name, client_config_without_roots()) else {
        return false;
    };
    let probe = GatewayTlsConnector {
        connector: TlsConnector::from(Arc::new(config)),
        name,
        authority: address.authority().to_owned(),
    };
    match timeout(PROBE_TIMEOUT, probe.open()).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => {
            let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
            matches!(
                tls_error,
                Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
            )
        }
        Err(_) => false,
    }
}
