//! The `grpc.health.v1` service. It reports "serving" while the process can accept traffic.

use crate::{ClientTraffic, Readiness};
use futures::{StreamExt, stream::BoxStream};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status, async_trait};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server,
};

/// The services that a client can check; the empty name is the entire server.
const SERVICES: [&str; 4] =
    ["", FEATURE_SERVICE, "atoll.v1.RegistryService", "atoll.v1.AdminService"];

/// Answers health checks.
pub struct GrpcHealthHandler {
    readiness: watch::Receiver<Readiness>,
    client_traffic: ClientTraffic,
}

impl GrpcHealthHandler {
    /// Reports `readiness`. The feature service is never reported as serving if clients' lookups
    /// and writes are refused.
    pub fn new(readiness: &watch::Receiver<Readiness>, client_traffic: ClientTraffic) -> Self {
        Self { readiness: readiness.clone(), client_traffic }
    }
}

/// The service that only gateways provide.
const FEATURE_SERVICE: &str = "atoll.v1.FeatureService";

fn new_response(readiness: &Readiness, location: ServiceLocation) -> HealthCheckResponse {
    let status = match (readiness.check(), location) {
        (Ok(()), ServiceLocation::Local) => ServingStatus::Serving,
        (Ok(()), ServiceLocation::Remote) | (Err(_), _) => ServingStatus::NotServing,
    };
    HealthCheckResponse { status: status.into() }
}

/// Whether this process provides a service.
#[derive(Clone, Copy)]
enum ServiceLocation {
    Local,
    Remote,
}

impl GrpcHealthHandler {
    fn locate_service(&self, service: &str) -> ServiceLocation {
        match self.client_traffic {
            ClientTraffic::Refused if service == FEATURE_SERVICE => ServiceLocation::Remote,
            ClientTraffic::Refused | ClientTraffic::Accepted => ServiceLocation::Local,
        }
    }
}

#[async_trait]
impl health_server::Health for GrpcHealthHandler {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        if !SERVICES.contains(&service.as_str()) {
            return Err(Status::not_found(format!("there is no service {service:?}")));
        }
        let location = self.locate_service(service);
        Ok(Response::new(new_response(&self.readiness.borrow(), location)))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.get_ref().service.as_str();
        let known = SERVICES.contains(&service);
        let location = self.locate_service(service);
        let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
        let responses = WatchStream::new(self.readiness.clone()).map(move |readiness| {
            Ok(if known { new_response(&readiness, location) } else { unknown })
        });
        Ok(Response::new(responses.boxed()))
    }
}
