//! The `FeatureService` of the gRPC API, except `Lookup`.

use super::status::{parse_request_timeout, parse_timeout, to_grpc_code, to_status};
use crate::{
    Gateway,
    access::{AuditNote, Caller},
    erasure_receipt::describe_for_audit_log,
};
use datapath::{
    admission::{AdmissionPermit, PendingRequest, RequestClass},
    api_method::ApiMethod,
    error::ApiError,
    write::rows::count_rows,
};
use futures::{StreamExt, stream::BoxStream};
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming, async_trait};
use wire::packed::{
    DeleteRequest, EraseRequest, EraseResponse, ScanPage, ScanRequest, WriteAck, WriteError,
    WriteRequest, WriteResponse, feature_service_server::FeatureService, write_ack::Outcome,
};

/// Converts between gRPC and the gateway.
pub struct GrpcFeatureHandler {
    gateway: Arc<Gateway>,
}

impl GrpcFeatureHandler {
    pub fn new(gateway: Arc<Gateway>) -> Self {
        Self { gateway }
    }
}

#[async_trait]
impl FeatureService for GrpcFeatureHandler {
    async fn write(
        &self,
        request: Request<WriteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let _pending =
            self.gateway.count_request(ApiMethod::Write, request.get_ref()).map_err(to_status)?;
        let timeout = parse_timeout(request.metadata().as_ref());
        let caller = Caller::from_request(&request);
        let response = self.gateway.write(&caller, request.get_ref(), Vec::new(), timeout).await;
        response.map(Response::new).map_err(to_status)
    }

    type WriteStreamStream = BoxStream<'static, Result<WriteAck, Status>>;

    /// Executes one batch after the other, so that rows with the same key are written in the order
    /// in which they were sent, also in views that are ordered by write time. For parallel writes,
    /// a client opens several streams.
    async fn write_stream(
        &self,
        request: Request<Streaming<WriteRequest>>,
    ) -> Result<Response<Self::WriteStreamStream>, Status> {
        let caller = Caller::from_request(&request);
        let class = RequestClass::for_writes(request.metadata().as_ref());
        let timeout = parse_request_timeout(request.metadata().as_ref());
        let gateway = Arc::clone(&self.gateway);
        let acks = request.into_inner().then(move |batch| {
            let gateway = Arc::clone(&gateway);
            let caller = caller.clone();
            async move {
                let batch = batch?;
                // The token may have expired since the stream was opened.
                gateway.guard().recheck(&caller).map_err(to_status)?;
                Ok(match admit(&gateway, class, &batch).await {
                    Ok(_permits) => {
                        let response = gateway.write(&caller, &batch, Vec::new(), timeout).await;
                        acknowledge(batch, response)
                    }
                    Err(failure) => acknowledge(batch, Err(failure)),
                })
            }
        });
        Ok(Response::new(acks.boxed()))
    }

    type ScanStream = BoxStream<'static, Result<ScanPage, Status>>;

    async fn scan(
        &self,
        request: Request<ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let caller = Caller::from_request(&request);
        let pages = self.gateway.scan(&caller, request.get_ref()).await;
        let pages = pages.map_err(to_status)?;
        Ok(Response::new(pages.map(|page| page.map_err(to_status)).boxed()))
    }

    async fn erase(
        &self,
        request: Request<EraseRequest>,
    ) -> Result<Response<EraseResponse>, Status> {
        let timeout = parse_timeout(request.metadata().as_ref());
        let caller = Caller::from_request(&request);
        let erase_request = request.get_ref();
        let EraseRequest { project, entity, keys, .. } = erase_request;
        let note = describe_for_audit_log(project, entity, count_rows(keys).unwrap_or(0));
        AuditNote::from_request(&request).write(note);
        let receipt = self.gateway.erase(&caller, erase_request, timeout).await;
        receipt.map(Response::new).map_err(to_status)
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let _pending =
            self.gateway.count_request(ApiMethod::Delete, request.get_ref()).map_err(to_status)?;
        let timeout = parse_timeout(request.metadata().as_ref());
        let caller = Caller::from_request(&request);
        let response = self.gateway.delete(&caller, request.get_ref(), Vec::new(), timeout).await;
        response.map(Response::new).map_err(to_status)
    }
}

/// Admits a batch of a stream in the same way as a single write.
async fn admit(
    gateway: &Gateway,
    class: RequestClass,
    batch: &WriteRequest,
) -> Result<(AdmissionPermit, PendingRequest), ApiError> {
    let pending = gateway.count_request(ApiMethod::Write, batch)?;
    let timeout = gateway.settings().default_deadline;
    let permit = gateway.admission().admit(class, timeout).await?;
    permit.check_deadline()?;
    Ok((permit, pending))
}

fn acknowledge(batch: WriteRequest, response: Result<WriteResponse, ApiError>) -> WriteAck {
    match response {
        Ok(response) => WriteAck {
            request_id: response.request_id.clone(),
            outcome: Some(Outcome::Response(response)),
        },
        Err(failure) => WriteAck {
            request_id: batch.request_id,
            outcome: Some(Outcome::Error(new_write_error(failure))),
        },
    }
}

fn new_write_error(failure: ApiError) -> WriteError {
    let retry_after_us =
        failure.retry_after.map(|wait| u64::try_from(wait.as_micros()).unwrap_or(u64::MAX));
    WriteError {
        code: to_grpc_code(failure.reason.code()) as i32,
        reason: failure.reason.as_str().to_owned(),
        field: failure
            .fields
            .into_iter()
            .next()
            .map_or_default(|request_error| request_error.field),
        message: failure.message,
        retry_after_us,
    }
}
