//! Calls the API from the same process, as the console does. Each call passes the access check and the audit log of
//! its gRPC method, and has the same handler.

use crate::{
    Gateway,
    access::{AuditLogging, AuditNote, AuditOutcome, Caller, Endpoint, find_endpoint},
    admin::{AdminContext, max_request_bytes},
    http::{lookup::KeyValueBuffer, lookup_response::LookupJsonResponse, values::JsonStyle},
    registry::file_names,
};
use axum::http::HeaderMap;
use datapath::{admission::RequestClass, error::ApiError};
use futures::TryStreamExt as _;
use prost::Message as _;
use proto::{reason::ErrorReason, types::FeatureType, value::TypedValue};
use std::{sync::Arc, time::Duration};
use wire::{admin::AdminCall, packed, v1};

/// A person waits for the calls, so a report goes without a node that takes longer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// A caller of one gateway.
#[derive(Clone)]
pub struct LocalClient {
    gateway: Arc<Gateway>,
    caller: Caller,
}

impl LocalClient {
    /// Identifies the caller by the header `authorization`.
    pub fn new(gateway: &Arc<Gateway>, headers: &HeaderMap) -> Result<Self, ApiError> {
        Ok(Self { gateway: Arc::clone(gateway), caller: gateway.guard().authenticate(headers)? })
    }

    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The gateway's clock, in microseconds since 1970.
    pub fn now_micros(&self) -> i64 {
        self.gateway.guard().wall_millis().cast_signed() * 1_000
    }

    pub fn identity(&self) -> Result<v1::ClusterIdentity, ApiError> {
        self.gateway.cluster().identity()
    }

    /// Fails unless the caller may make this call, in the whole cluster or in some project.
    pub fn check_access<C: AdminCall>(&self) -> Result<(), ApiError> {
        endpoint(C::METHOD.grpc_path).requirement.check(&self.caller)
    }

    /// Makes an administrative call with one response.
    pub async fn call<C: AdminCall>(&self, request: C) -> Result<C::Response, ApiError> {
        let response = self.run(C::METHOD.grpc_path, |note| async move {
            let method = C::METHOD;
            let max_bytes = max_request_bytes(C::METHOD);
            if request.encoded_len() > max_bytes {
                let message = format!("this request may have {max_bytes} bytes; split it");
                return Err(ApiError::new(ErrorReason::TooLarge, message));
            }
            let context =
                AdminContext::new(self.caller.clone(), note).with_peer_timeout(PEER_TIMEOUT);
            let admin = self.gateway.admin();
            let guard = self.gateway.guard();
            let mut responses =
                admin.call(guard, method, context, request.encode_to_vec().into()).await?;
            Ok(responses.try_next().await?.expect("a unary call has one response"))
        });
        Ok(C::Response::decode(response.await?).expect("this process has encoded the response"))
    }

    pub async fn get(&self, request: v1::GetRequest) -> Result<v1::RegistryObject, ApiError> {
        let get = |_| self.gateway.registry().get(&self.caller, request);
        self.run("/atoll.v1.RegistryService/Get", get).await
    }

    pub async fn list(&self, request: v1::ListRequest) -> Result<v1::ListResponse, ApiError> {
        let list = |_| self.gateway.registry().list(&self.caller, request);
        self.run("/atoll.v1.RegistryService/List", list).await
    }

    pub async fn history(
        &self,
        request: v1::HistoryRequest,
    ) -> Result<v1::HistoryResponse, ApiError> {
        let history = |_| self.gateway.registry().history(&self.caller, request);
        self.run("/atoll.v1.RegistryService/History", history).await
    }

    pub async fn plan(&self, request: v1::PlanRequest) -> Result<v1::PlanResponse, ApiError> {
        let plan = |_| self.gateway.registry().plan(&self.caller, request);
        self.run("/atoll.v1.RegistryService/Plan", plan).await
    }

    pub async fn apply(&self, request: v1::ApplyRequest) -> Result<v1::ApplyResponse, ApiError> {
        let apply = |note: AuditNote| {
            note.write(file_names(&request.files));
            self.gateway.registry().apply(&self.caller, request)
        };
        self.run("/atoll.v1.RegistryService/Apply", apply).await
    }

    pub async fn plan_rollback(
        &self,
        request: v1::RollbackRequest,
    ) -> Result<v1::PlanResponse, ApiError> {
        let plan = |_| self.gateway.registry().plan_rollback(request);
        self.run("/atoll.v1.RegistryService/PlanRollback", plan).await
    }

    pub async fn rollback(
        &self,
        request: v1::RollbackRequest,
    ) -> Result<v1::ApplyResponse, ApiError> {
        let rollback = |note: AuditNote| {
            note.write(format!("to revision {}", request.revision));
            self.gateway.registry().rollback(&self.caller, request)
        };
        self.run("/atoll.v1.RegistryService/Rollback", rollback).await
    }

    /// Returns the response in the JSON of `POST /v1/lookup`.
    pub async fn lookup(&self, request: &packed::LookupRequest) -> Result<Vec<u8>, ApiError> {
        let lookup = |_| async {
            let admission = self.gateway.admission();
            let permit = admission.admit(RequestClass::Lookup, PEER_TIMEOUT).await?;
            let lookup = self.gateway.lookup(&self.caller, request, Some(PEER_TIMEOUT));
            let response = admission.run(&permit, lookup).await??.decode();
            LookupJsonResponse { response, style: JsonStyle::Numbers }.to_json()
        };
        self.run("/atoll.v1.FeatureService/Lookup", lookup).await
    }

    async fn run<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        path: &str,
        call: impl FnOnce(AuditNote) -> F,
    ) -> Result<T, ApiError> {
        let endpoint = endpoint(path);
        let entry = (endpoint.audit_logging == AuditLogging::Record)
            .then(|| self.gateway.guard().begin_audit_entry(*endpoint, self.caller.clone()));
        let result = match endpoint.requirement.check(&self.caller) {
            Ok(()) => call(entry.as_ref().map_or_default(|entry| entry.note.clone())).await,
            Err(failure) => Err(failure),
        };
        if let Some(entry) = entry {
            entry.finish(result.as_ref().map_or_else(AuditOutcome::from, |_| AuditOutcome::Done));
        }
        result
    }
}

fn endpoint(path: &str) -> &'static Endpoint {
    find_endpoint(path).expect("each gRPC method has its access")
}

/// The column of a join key or a request feature with one value, which may be null.
pub fn new_key_column(name: &str, ty: FeatureType, value: &TypedValue) -> packed::KeyColumn {
    let mut column = packed::KeyColumn { name: name.to_owned(), ..Default::default() };
    let mut buffer = KeyValueBuffer::default();
    if *value == TypedValue::Null {
        buffer.push_null(ty);
        column.nulls = vec![1].into();
    } else {
        buffer.push(value);
    }
    buffer.write_to(&mut column);
    column
}
