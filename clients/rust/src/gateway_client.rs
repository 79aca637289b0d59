//! A client of one or more gateways. A call goes to one gateway after the other until one answers,
//! and the next call begins with that one.
//!
//! The client decides which errors let it try the next gateway. The caller decides whether to
//! repeat a write later, because only the caller knows its request id and how long it can wait.

use super::{
    gateway_address::GatewayAddress,
    gateway_error::{ClientSetupError, GatewayError},
    tls::{self, GatewayTlsConnector, TlsOptions},
    token_source::TokenSource,
};
use proto::reason::{CallerAction, ErrorReason};
use std::{
    error::Error as _,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tonic::{
    Code, Request, Response, Status,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};
use wire::{BULK_CLASS, CLASS_HEADER};

/// How long opening a connection may take. After that the client tries the next gateway.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an open connection is pinged, and how long the reply may take. A call on a connection
/// to an unresponsive machine then fails early.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long after the deadline the client gives up. The channel ends a call whose response does not
/// begin in time; this timeout ends a call whose response does not end.
const DEADLINE_MARGIN: Duration = Duration::from_millis(200);

/// Connections to one or more gateways.
#[derive(Debug)]
pub struct GatewayClient {
    connections: Vec<GatewayConnection>,
    preferred: AtomicUsize,
    token: Option<TokenSource>,
    class: Option<&'static str>,
}

#[derive(Debug, Clone)]
struct GatewayConnection {
    address: GatewayAddress,
    channel: Channel,
    /// The TLS connector. `None` if the gateway is called without TLS.
    tls: Option<GatewayTlsConnector>,
}

/// Why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// A gateway refused the call.
    #[error(transparent)]
    Refused(#[from] GatewayError),
    /// No gateway could be reached.
    #[error(
        "no gateway answers at {addresses}: {cause}; start one with `atoll serve --single`, or name one with --gateway HOST:PORT"
    )]
    Unreachable {
        /// All addresses that were tried.
        addresses: String,
        /// The error of the last connection.
        cause: String,
    },
}

impl ClientError {
    /// Whether the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(error) => {
                matches!(error.action(), CallerAction::Retry | CallerAction::FailOver)
            }
            Self::Unreachable { .. } => true,
        }
    }

    /// The reason that the gateway gave.
    pub fn reason(&self) -> Option<ErrorReason> {
        match self {
            Self::Refused(error) => error.known_reason(),
            Self::Unreachable { .. } => None,
        }
    }
}

impl GatewayClient {
    /// Prepares connections, which the first call opens. Needs a tokio runtime.
    pub fn new(
        addresses: &[GatewayAddress],
        token: Option<&str>,
    ) -> Result<Self, ClientSetupError> {
        Self::with_tls(addresses, token, &TlsOptions::default())
    }

    /// Prepares connections like [`Self::new`], and also supports gateways with `https://`.
    pub fn with_tls(
        addresses: &[GatewayAddress],
        token: Option<&str>,
        tls_options: &TlsOptions,
    ) -> Result<Self, ClientSetupError> {
        if addresses.is_empty() {
            return Err(ClientSetupError::NoGateway);
        }
        let token = token.map(TokenSource::fixed).transpose()?;
        let client = Self {
            connections: addresses
                .iter()
                .map(|address| new_connection(address, tls_options))
                .collect::<Result<_, _>>()?,
            preferred: AtomicUsize::new(0),
            token: None,
            class: None,
        };
        client.with_token_source(token)
    }

    /// Takes the token of each call from `source`.
    pub fn with_token_source(self, source: Option<TokenSource>) -> Result<Self, ClientSetupError> {
        let mut addresses = self.connections.iter().map(|connection| &connection.address);
        if source.is_some()
            && let Some(address) = addresses.find(|address| address.would_expose_token())
        {
            return Err(ClientSetupError::TokenWithoutTls(address.clone()));
        }
        Ok(Self { token: source, ..self })
    }

    /// Returns a client of the same gateways whose calls have a lower priority than others.
    pub fn with_bulk_priority(&self) -> Self {
        Self {
            connections: self.connections.clone(),
            preferred: AtomicUsize::new(self.preferred.load(Ordering::Relaxed)),
            token: self.token.clone(),
            class: Some(BULK_CLASS),
        }
    }

    /// Returns a client of only the gateway that has answered last.
    pub fn without_failover(&self) -> Self {
        Self {
            connections: vec![self.connections[self.preferred.load(Ordering::Relaxed)].clone()],
            preferred: AtomicUsize::new(0),
            token: self.token.clone(),
            class: self.class,
        }
    }

    /// Whether there is more than one gateway.
    pub fn has_several(&self) -> bool {
        self.connections.len() > 1
    }

    /// The gateway that the next call tries first.
    pub fn preferred_address(&self) -> &GatewayAddress {
        &self.connections[self.preferred.load(Ordering::Relaxed)].address
    }

    /// Sends `message` with `send` to one gateway after the other, until one answers. `deadline`
    /// limits each attempt.
    pub async fn call<Q, A, F>(
        &self,
        message: Q,
        deadline: Duration,
        send: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last_error = None;
        for attempt in 0..self.connections.len() {
            let index = (first + attempt) % self.connections.len();
            // A connection that has reached its maximum age can close just before a call. The channel then opens another.
            let mut may_resend = true;
            let result = loop {
                let request = self.build_request(message.clone(), deadline).await?;
                let response = send(self.connections[index].channel.clone(), request);
                match tokio::time::timeout(deadline + DEADLINE_MARGIN, response).await {
                    Ok(Err(status)) if may_resend && was_closed_before_sending(&status) => {
                        may_resend = false;
                    }
                    Ok(result) => break result,
                    Err(_) => break Err(deadline_exceeded(deadline)),
                }
            };
            match result {
                Ok(response) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(response.into_inner());
                }
                Err(status) => {
                    let status = map_channel_timeout(status, deadline);
                    let error = self.client_error(&status, &self.connections[index]).await;
                    if !allows_next_gateway(&error) {
                        return Err(error);
                    }
                    last_error = Some(more_useful_error(last_error, error));
                }
            }
        }
        Err(last_error.expect("there is at least one gateway"))
    }

    async fn build_request<Q>(
        &self,
        message: Q,
        deadline: Duration,
    ) -> Result<Request<Q>, GatewayError> {
        let mut request = Request::new(message);
        request.set_timeout(deadline);
        if let Some(token) = &self.token {
            let header = token.header().await.map_err(|error| {
                GatewayError::from_status(&Status::unauthenticated(format!("{error:#}")))
            })?;
            request.metadata_mut().insert("authorization", header);
        }
        if let Some(class) = self.class {
            let class = MetadataValue::from_static(class);
            request.metadata_mut().insert(CLASS_HEADER, class);
        }
        Ok(request)
    }

    async fn client_error(&self, status: &Status, connection: &GatewayConnection) -> ClientError {
        let needs_tls = connection.gateway_expects_tls(status).await;
        if !needs_tls && !was_closed_before_sending(status) && !is_transport_error(status) {
            return GatewayError::from_status(status).into();
        }
        let addresses: Vec<String> =
            self.connections.iter().map(|each| each.address.to_string()).collect();
        ClientError::Unreachable {
            addresses: addresses.join(", "),
            cause: if needs_tls {
                format!(
                    "the gateway uses TLS; write its address as https://{}",
                    connection.address.authority()
                )
            } else {
                connection.failure_cause(status).await
            },
        }
    }
}

fn new_connection(
    address: &GatewayAddress,
    tls_options: &TlsOptions,
) -> Result<GatewayConnection, ClientSetupError> {
    let endpoint = Endpoint::from_shared(address.uri()).map_err(|error| {
        ClientSetupError::Address { address: address.clone(), cause: error.to_string() }
    })?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(16 << 20);
    let tls =
        if address.is_tls() { Some(GatewayTlsConnector::new(address, tls_options)?) } else { None };
    let channel = match &tls {
        Some(connector) => endpoint.connect_with_connector_lazy(connector.tower_connector()),
        None => endpoint.connect_lazy(),
    };
    Ok(GatewayConnection { address: address.clone(), channel, tls })
}

impl GatewayConnection {
    /// Returns why the connection failed.
    async fn failure_cause(&self, status: &Status) -> String {
        let reason = match &self.tls {
            Some(connector) => connector.close_reason().await,
            None => None,
        };
        reason.unwrap_or_else(|| root_cause(status))
    }

    /// Whether the call failed because the gateway expects TLS. Such a failure has many forms, so
    /// this asks the gateway itself, if the error comes from this side of the connection.
    async fn gateway_expects_tls(&self, status: &Status) -> bool {
        let is_local_error = status.source().is_some() || was_closed_before_sending(status);
        self.tls.is_none() && is_local_error && tls::answers_with_tls(&self.address).await
    }
}

/// Another gateway is tried if this one is unreachable or advises so. Any other error ends the
/// call.
fn allows_next_gateway(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Refused(gateway_error) => gateway_error.action() == CallerAction::FailOver,
    }
}

/// Prefers the error of a gateway that answered over that of an unreachable one, because it helps
/// the user more.
fn more_useful_error(error: Option<ClientError>, new: ClientError) -> ClientError {
    match (error, new) {
        (Some(error @ ClientError::Refused(_)), ClientError::Unreachable { .. }) => error,
        (_, new) => new,
    }
}

/// The channel reports its own timeout as a cancellation. This turns it into an exceeded deadline.
fn map_channel_timeout(status: Status, deadline: Duration) -> Status {
    if status.code() == Code::Cancelled && status.message() == "Timeout expired" {
        deadline_exceeded(deadline)
    } else {
        status
    }
}

fn deadline_exceeded(deadline: Duration) -> Status {
    Status::deadline_exceeded(format!(
        "no answer within {:.1} s; a write may still have taken effect",
        deadline.as_secs_f64()
    ))
}

/// Whether the connection was closed before the call was sent.
fn was_closed_before_sending(status: &Status) -> bool {
    status.code() == Code::Cancelled && status.message() == "operation was canceled"
}

/// How the error of the h2 library begins if it receives bytes that are not HTTP/2 frames.
const H2_PROTOCOL_ERROR: &str = "h2 protocol error";

/// Whether the client created the status because the connection failed.
fn is_transport_error(status: &Status) -> bool {
    let mut source = status.source();
    // The peer does not speak HTTP/2. Only a status that was created on this side has a source.
    if source.is_some() && status.message().starts_with(H2_PROTOCOL_ERROR) {
        return true;
    }
    while let Some(error) = source {
        if error.is::<tonic::transport::Error>() || error.is::<std::io::Error>() {
            return matches!(status.code(), Code::Unavailable | Code::Unknown);
        }
        source = error.source();
    }
    false
}

fn root_cause(status: &Status) -> String {
    let mut cause = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        cause = error.to_string();
        source = error.source();
    }
    cause
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: Code) -> ClientError {
        GatewayError::from_status(&Status::new(code, "refused")).into()
    }

    fn unreachable() -> ClientError {
        ClientError::Unreachable {
            addresses: "a:1".to_owned(),
            cause: "connection refused".to_owned(),
        }
    }

    #[test]
    fn next_gateway_is_tried_only_where_it_may_succeed() {
        assert!(allows_next_gateway(&unreachable()));
        assert!(allows_next_gateway(&refused(Code::Unavailable)));
        assert!(!allows_next_gateway(&refused(Code::InvalidArgument)));
        assert!(!allows_next_gateway(&refused(Code::DeadlineExceeded)));
    }

    #[test]
    fn gateway_error_is_preferred_over_connection_failure() {
        let error = more_useful_error(Some(refused(Code::Unavailable)), unreachable());
        assert!(matches!(error, ClientError::Refused(_)));
        let error = more_useful_error(Some(unreachable()), refused(Code::Unavailable));
        assert!(matches!(error, ClientError::Refused(_)));
    }

    #[tokio::test]
    async fn unreachable_gateways_are_named_with_a_remedy() {
        // Port 1 of loopback: nothing listens there, and connecting is refused at once.
        let addresses = ["127.0.0.1:1".parse().unwrap(), "[::1]:1".parse().unwrap()];
        let gateways = GatewayClient::new(&addresses, Some("secret")).unwrap();
        let error = gateways
            .call((), Duration::from_secs(5), |channel, request: Request<()>| async move {
                let mut client = wire::v1::admin_service_client::AdminServiceClient::new(channel);
                client.status(request.map(|()| wire::v1::StatusRequest {})).await
            })
            .await
            .unwrap_err();
        assert!(error.is_retryable());
        let message = error.to_string();
        assert!(message.starts_with("no gateway answers at 127.0.0.1:1, [::1]:1: "), "{message}");
        assert!(message.ends_with("name one with --gateway HOST:PORT"), "{message}");
    }

    #[tokio::test]
    async fn silent_gateway_exceeds_the_deadline() {
        // The listener accepts connections and never answers.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string().parse().unwrap();
        let gateways = GatewayClient::new(&[address], None).unwrap();
        let request = wire::v1::StatusRequest {};
        let error = gateways.status(request, Duration::from_millis(50)).await.unwrap_err();
        assert!(error.is_retryable());
        assert_eq!(
            error.to_string(),
            "no answer within 0.1 s; a write may still have taken effect"
        );
    }

    #[test]
    fn a_token_with_a_line_break_is_refused() {
        let address = "127.0.0.1:1".parse().unwrap();
        let error = GatewayClient::new(&[address], Some("a\nb")).unwrap_err();
        assert!(matches!(error, ClientSetupError::Token));
    }

    #[tokio::test]
    async fn token_leaves_the_machine_without_tls_only_if_the_address_says_so() {
        // A client opens no connection before its first call.
        let new_client = |address: &str, token| {
            GatewayClient::new(&["127.0.0.1:1".parse().unwrap(), address.parse().unwrap()], token)
        };
        for address in ["localhost:1", "127.0.0.2:1", "[::1]:1", "http://eu.test:1"] {
            new_client(address, Some("secret")).unwrap();
        }
        for address in ["eu.test:1", "192.0.2.1:1", "localhost.test:1"] {
            new_client(address, None).unwrap();
            let error = new_client(address, Some("secret")).unwrap_err().to_string();
            assert!(error.contains(&format!("write https://{address}")), "{error}");
        }
    }
}
