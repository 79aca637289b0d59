//! The gRPC server of the gateway: its services, health checks and reflection. The caller provides
//! the connections.

mod admin;
mod coalescing;
mod feature;
mod health;
mod lookup;
mod middleware;
mod own_wakes;
mod registry;
mod server;
mod status;

pub use status::to_status;

pub use server::ConnectionPolicy;

use crate::{ClientTraffic, Gateway, Readiness, access::AccessGuard};
use datapath::admission::AdmissionController;
use middleware::Middleware;
use proto::limits::MESSAGE_BYTES;
use std::{future::Future, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};
use tokio_stream::Stream;
use tonic::service::{Routes, RoutesBuilder};
use wire::{
    packed::feature_service_server::FeatureServiceServer,
    v1::registry_service_server::RegistryServiceServer,
};

/// The gRPC services of a process.
#[derive(Clone)]
pub struct GrpcServices {
    /// Answers lookups. `None` in a process that is not in a cluster yet.
    gateway: Option<Arc<Gateway>>,
    /// Answers all other calls.
    routes: Routes,
}

/// The gateway's services.
pub fn services(gateway: &Arc<Gateway>) -> GrpcServices {
    let features = FeatureServiceServer::new(feature::GrpcFeatureHandler::new(Arc::clone(gateway)))
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES);
    let registry =
        RegistryServiceServer::new(registry::GrpcRegistryHandler::new(Arc::clone(gateway)))
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(MESSAGE_BYTES);
    let mut routes = RoutesBuilder::default();
    routes
        .add_service(features)
        .add_service(registry)
        .add_service(admin::AdminService(Arc::clone(gateway)))
        .add_service(tonic_health::pb::health_server::HealthServer::new(
            health::GrpcHealthHandler::new(gateway.readiness(), gateway.client_traffic()),
        ));
    add_reflection(&mut routes);
    GrpcServices { gateway: Some(Arc::clone(gateway)), routes: routes.routes() }
}

/// The services of a process that is not in a cluster yet: its health check says that it does not
/// serve.
pub fn not_ready_services(readiness: &watch::Receiver<Readiness>) -> GrpcServices {
    let mut routes = RoutesBuilder::default();
    routes.add_service(tonic_health::pb::health_server::HealthServer::new(
        health::GrpcHealthHandler::new(readiness, ClientTraffic::Accepted),
    ));
    add_reflection(&mut routes);
    GrpcServices { gateway: None, routes: routes.routes() }
}

/// Publishes the public protobuf schema, not the variant `wire::packed` that this server decodes
/// with.
fn add_reflection(routes: &mut RoutesBuilder) {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let expectation = "the compiled schema describes itself";
    routes
        .add_service(builder().build_v1().expect(expectation))
        .add_service(builder().build_v1alpha().expect(expectation));
}

/// Serves connections until `shutdown`, then waits for the calls in
/// progress. `guard` checks every call, and `admission` limits lookups and writes.
pub async fn serve<Connection, Fault>(
    mut services: GrpcServices,
    guard: AccessGuard,
    admission: Arc<AdmissionController>,
    connections: impl Stream<Item = Result<Connection, Fault>>,
    policy: ConnectionPolicy,
    shutdown: impl Future<Output = ()>,
) where
    Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let pending = admission.pending_requests().clone();
    let limiter = admission.start_limiter().clone();
    services.routes = services.routes.prepare();
    let service = Middleware::new(services, guard, admission);
    server::serve(service, connections, policy, pending, limiter, shutdown).await;
}
