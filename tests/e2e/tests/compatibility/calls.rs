//! A gRPC client that behaves like one built for an earlier release. It uses that release's protobuf descriptors to
//! fill in requests by field name, and sees only the response fields that existed then.

use std::path::Path;

use baton_system_tests::{WAIT_TIMEOUT, calls::channel};
use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value as Field};
use serde_json::{Map, Value, json};
use tokio_stream::StreamExt as _;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

use crate::installation::RecordedInstallation;

/// A codec that passes messages through as raw bytes.
struct RawBytesCodec;

impl Codec for RawBytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawBytesCodec {
    type Item = Bytes;
    type Error = Status;
    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for RawBytesCodec {
    type Item = Bytes;
    type Error = Status;
    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Calls an operator service method using the protobuf descriptors in `pool`. Returns the gRPC status code and the
/// fields of each response.
pub fn call_method(installation: &RecordedInstallation, pool: &DescriptorPool, method: &str, request: &Value) -> Value {
    let service = pool.get_service_by_name("baton.v1.Operator").expect("every release has the Operator service");
    let method = service.methods().find(|known| known.name() == method).expect("the recorded release has this method");
    let bytes = Bytes::from(build_message(method.input(), request).encode_to_vec());
    let path: PathAndQuery = format!("/baton.v1.Operator/{}", method.name()).parse().expect("a path");
    // Call every method as server-streaming. This also works for unary methods, whose reply looks like a stream of one
    // message.
    let answers = runtime().block_on(async {
        let leader = installation.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
        let identity = installation.cluster.directory().join("operators/operator");
        let mut client = Grpc::new(channel(&installation.cluster, leader, &identity));
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let replies = client.server_streaming(Request::new(bytes), path, RawBytesCodec).await?;
        replies.into_inner().collect::<Result<Vec<Bytes>, Status>>().await
    });
    match answers {
        Ok(replies) => {
            let seen = |reply: Bytes| {
                message_to_json(&DynamicMessage::decode(method.output(), reply).expect("decode the response"))
            };
            json!({ "code": 0, "replies": replies.into_iter().map(seen).collect::<Vec<_>>() })
        }
        Err(status) => json!({ "code": status.code() as i32, "error": status.message() }),
    }
}

fn build_message(descriptor: MessageDescriptor, fields: &Value) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, value) in fields.as_object().expect("fields by name") {
        let field = descriptor.get_field_by_name(name).unwrap_or_else(|| panic!("the release had no field {name}"));
        let value = match (field.kind(), value) {
            (Kind::String, Value::String(text)) => Field::String(text.clone()),
            (Kind::Bool, Value::Bool(yes)) => Field::Bool(*yes),
            (Kind::Uint32, Value::Number(number)) => Field::U32(number.as_u64().expect("positive") as u32),
            other => panic!("a request of the record has {other:?}"),
        };
        message.set_field(&field, value);
    }
    message
}

/// Converts the populated fields of a protobuf message to JSON. A bytes field that holds JSON is parsed too, because
/// clients depend on its contents.
fn message_to_json(message: &DynamicMessage) -> Value {
    let fields = message.fields().map(|(field, value)| {
        let value = match value {
            Field::Bytes(bytes) => serde_json::from_slice(bytes).unwrap_or_else(|_| json!("bytes")),
            Field::String(text) => json!(text),
            other => json!(format!("{other:?}")),
        };
        (field.name().to_owned(), value)
    });
    Value::Object(fields.collect::<Map<_, _>>())
}

/// Fetches the descriptors of all Baton services from the first coordinator by gRPC reflection.
pub fn fetch_descriptors(installation: &RecordedInstallation) -> Result<Vec<u8>, Status> {
    let identity = installation.cluster.directory().join("operators/operator");
    let file = runtime().block_on(reflect(installation, &identity))?;
    Ok(prost_types::FileDescriptorSet { file }.encode_to_vec())
}

async fn reflect(
    installation: &RecordedInstallation,
    identity: &Path,
) -> Result<Vec<prost_types::FileDescriptorProto>, Status> {
    let mut client = ServerReflectionClient::new(channel(&installation.cluster, 0, identity));
    let mut ask = async |query: MessageRequest| {
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(query) };
        let mut answers = client.server_reflection_info(tokio_stream::once(request)).await?.into_inner();
        let answer = answers.message().await?.and_then(|answer| answer.message_response);
        answer.ok_or_else(|| Status::internal("no answer"))
    };
    let MessageResponse::ListServicesResponse(services) = ask(MessageRequest::ListServices(String::new())).await?
    else {
        return Err(Status::internal("no list of services"));
    };
    let mut files = std::collections::BTreeMap::new();
    for service in services.service.into_iter().filter(|service| service.name.starts_with("baton.")) {
        if let MessageResponse::FileDescriptorResponse(found) =
            ask(MessageRequest::FileContainingSymbol(service.name)).await?
        {
            for bytes in found.file_descriptor_proto {
                let file = prost_types::FileDescriptorProto::decode(bytes.as_slice()).expect("a descriptor");
                files.insert(file.name().to_owned(), file);
            }
        }
    }
    Ok(files.into_values().collect())
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// Lists the protobuf fields, enum values and methods that exist in `recorded`, but are missing or different in
/// `current`.
pub fn breaking_changes(recorded: &DescriptorPool, current: &DescriptorPool) -> Vec<String> {
    let mut lines = Vec::new();
    for message in recorded.all_messages().filter(|message| message.full_name().starts_with("baton.")) {
        let current_descriptor = current.get_message_by_name(message.full_name());
        for field in message.fields() {
            let signature = |field: &prost_reflect::FieldDescriptor| {
                let of = field.containing_oneof().map(|of| of.name().to_owned());
                format!(
                    "{} = {} {:?} {:?} {of:?}",
                    field.full_name(),
                    field.number(),
                    field.cardinality(),
                    field.kind()
                )
            };
            let same = current_descriptor
                .as_ref()
                .and_then(|current_descriptor| current_descriptor.get_field_by_name(field.name()));
            compare(signature(&field), same.as_ref().map(signature), &mut lines);
        }
    }
    for kind in recorded.all_enums().filter(|kind| kind.full_name().starts_with("baton.")) {
        let current_descriptor = current.get_enum_by_name(kind.full_name());
        for value in kind.values() {
            let signature =
                |value: &prost_reflect::EnumValueDescriptor| format!("{} = {}", value.full_name(), value.number());
            let same = current_descriptor
                .as_ref()
                .and_then(|current_descriptor| current_descriptor.get_value_by_name(value.name()));
            compare(signature(&value), same.as_ref().map(signature), &mut lines);
        }
    }
    for service in recorded.services() {
        let current_descriptor = current.get_service_by_name(service.full_name());
        for method in service.methods() {
            let signature = |method: &prost_reflect::MethodDescriptor| {
                let streams = (method.is_client_streaming(), method.is_server_streaming());
                let (input_type, answers) = (method.input(), method.output());
                format!("{}: {} -> {} {streams:?}", method.full_name(), input_type.full_name(), answers.full_name())
            };
            let same = current_descriptor
                .as_ref()
                .and_then(|current_descriptor| current_descriptor.methods().find(|same| same.name() == method.name()));
            compare(signature(&method), same.as_ref().map(signature), &mut lines);
        }
    }
    lines
}

fn compare(recorded: String, current: Option<String>, lines: &mut Vec<String>) {
    match current {
        Some(current) if current == recorded => {}
        Some(current) => lines.push(format!("{recorded}; now {current}")),
        None => lines.push(format!("{recorded}; now it is gone")),
    }
}
