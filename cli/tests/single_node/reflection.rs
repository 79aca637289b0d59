//! A generic gRPC client without the schema of Atoll. It reads the services and messages from the
//! server by reflection.

use super::dynamic_messages;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor,
    prost::{Message as _, bytes::Buf},
    prost_types::FileDescriptorProto,
};
use serde_json::Value as Json;
use test_harness::single_node::SingleNode;
use tokio::runtime::{Builder, Runtime};
use tonic::{
    Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};
use tonic_types::StatusExt as _;

const SERVICE: &str = "atoll.v1.FeatureService";
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// A client of one node.
pub struct ReflectionClient {
    runtime: Runtime,
    channel: Channel,
    pool: DescriptorPool,
    service: &'static str,
}

impl ReflectionClient {
    /// Connects to a node and reads the schema of its feature service.
    pub fn connect(node: &SingleNode) -> Self {
        Self::connect_to_service(node.grpc_port(), SERVICE)
    }

    /// Connects to a port and reads the schema of a service.
    pub fn connect_to_service(port: u16, service: &'static str) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let (channel, pool) = runtime.block_on(async {
            let channel = endpoint.connect().await.unwrap();
            let pool = read_schema(&channel, service).await;
            (channel, pool)
        });
        Self { runtime, channel, pool, service }
    }

    /// Calls a method. The JSON object contains the fields of the request.
    pub fn call(&self, method: &str, request: &Json) -> Result<DynamicMessage, Status> {
        let service = self.pool.get_service_by_name(self.service).unwrap();
        let method = service.methods().find(|candidate| candidate.name() == method).unwrap();
        let path: PathAndQuery = format!("/{}/{}", self.service, method.name()).parse().unwrap();
        let request = dynamic_messages::parse_message(method.input(), request);
        let mut client = Grpc::new(self.channel.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        self.runtime.block_on(async {
            client.ready().await.unwrap();
            let response = client
                .unary(tonic::Request::new(request), path, DynamicCodec(method.output()))
                .await;
            response.map(tonic::Response::into_inner)
        })
    }

    /// Calls a method that must succeed, and returns the response as JSON.
    #[track_caller]
    pub fn call_json(&self, method: &str, request: &Json) -> Json {
        dynamic_messages::message_to_json(&self.call(method, request).unwrap())
    }

    /// Calls a method that must be refused, and checks the code, reason and message.
    #[track_caller]
    pub fn expect_refusal(
        &self,
        method: &str,
        request: &Json,
        code: tonic::Code,
        reason: &str,
        words: &[&str],
    ) {
        let status = self.call(method, request).expect_err("the call is refused");
        let info =
            status.get_details_error_info().unwrap_or_else(|| panic!("no reason in {status:?}"));
        assert_eq!(
            (status.code(), info.reason.as_str(), info.domain.as_str()),
            (code, reason, "atoll"),
            "{status:?}"
        );
        let message = status.message();
        assert!(
            words.iter().all(|word| message.contains(word)),
            "not all of {words:?} in {message:?}"
        );
    }
}

/// Reads the descriptors of the service: its file and, recursively, the files that it imports.
async fn read_schema(channel: &Channel, name: &str) -> DescriptorPool {
    let services =
        send_reflection_request(channel, MessageRequest::ListServices(String::new())).await;
    let MessageResponse::ListServicesResponse(services) = services else { panic!("{services:?}") };
    assert!(services.service.iter().any(|service| service.name == name), "{services:?}");
    let mut files: Vec<FileDescriptorProto> = Vec::new();
    let mut requests = vec![MessageRequest::FileContainingSymbol(name.to_owned())];
    while let Some(request) = requests.pop() {
        let response = send_reflection_request(channel, request).await;
        let MessageResponse::FileDescriptorResponse(descriptors) = response else {
            panic!("{response:?}")
        };
        for bytes in descriptors.file_descriptor_proto {
            let file = FileDescriptorProto::decode(bytes.as_slice()).unwrap();
            if !files.iter().any(|known_file| known_file.name == file.name) {
                requests
                    .extend(file.dependency.iter().cloned().map(MessageRequest::FileByFilename));
                files.push(file);
            }
        }
    }
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_protos(files).unwrap();
    pool
}

async fn send_reflection_request(channel: &Channel, request: MessageRequest) -> MessageResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(request) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let mut responses =
        client.server_reflection_info(tokio_stream::iter([request])).await.unwrap().into_inner();
    responses.message().await.unwrap().unwrap().message_response.unwrap()
}

/// Encodes and decodes messages by their descriptors. The field is the descriptor of the response.
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self(self.0.clone())
    }

    fn decoder(&mut self) -> Self {
        Self(self.0.clone())
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(
        &mut self,
        message: DynamicMessage,
        target: &mut EncodeBuf<'_>,
    ) -> Result<(), Status> {
        message.encode(target).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        let bytes = source.copy_to_bytes(source.remaining());
        let message = DynamicMessage::decode(self.0.clone(), bytes);
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}
