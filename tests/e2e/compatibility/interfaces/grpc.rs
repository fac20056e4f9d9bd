//! Describes the public gRPC API, as its reflection service reports the `.proto` files: all methods, and every message
//! and enum that they use.

use std::collections::{BTreeMap, BTreeSet};

use ctl::local::peer::Peer;
use pinfold_tests::cluster::TIMEOUT;
use prost::Message as _;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use super::Facts;

/// The facts about a message or an enum, and the types of its fields.
#[derive(Default)]
struct Type {
    facts: Vec<String>,
    uses: Vec<String>,
}

pub async fn describe(peer: &Peer) -> Facts {
    let MessageResponse::ListServicesResponse(list) = ask(peer, MessageRequest::ListServices(String::new())).await
    else {
        panic!("no list of services");
    };
    let (mut facts, mut left) = (Facts::new(), Vec::new());
    for name in list.service.into_iter().map(|service| service.name).filter(|name| name.starts_with("pinfold.")) {
        let file = file_with(peer, &name).await;
        let service = file.service.iter().find(|service| format!("{}.{}", file.package(), service.name()) == name);
        for method in &service.expect("the service is in its file").method {
            let mut side = |is_stream: bool, message: &str| {
                left.push(message[1..].to_owned());
                format!("({}{})", if is_stream { "stream " } else { "" }, &message[1..])
            };
            let input = side(method.client_streaming(), method.input_type());
            let output = side(method.server_streaming(), method.output_type());
            facts.insert(format!("grpc {name}/{} {input} returns {output}", method.name()));
        }
    }
    let (mut types, mut seen) = (BTreeMap::new(), BTreeSet::new());
    while let Some(name) = left.pop() {
        if !seen.insert(name.clone()) {
            continue;
        }
        if !types.contains_key(&name) {
            let file = file_with(peer, &name).await;
            add_types(&mut types, file.package(), &file.message_type, &file.enum_type);
        }
        facts.extend(types[&name].facts.iter().map(|fact| format!("grpc {name}: {fact}")));
        left.extend(types[&name].uses.iter().cloned());
    }
    facts
}

fn add_types(
    types: &mut BTreeMap<String, Type>,
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
) {
    for own in enums {
        let facts = own.value.iter().map(|value| format!("{} = {}", value.name(), value.number())).collect();
        types.insert(format!("{scope}.{}", own.name()), Type { facts, uses: Vec::new() });
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        add_types(types, &name, &message.nested_type, &message.enum_type);
        types.insert(name, fields(message));
    }
}

fn fields(message: &DescriptorProto) -> Type {
    let mut described = Type::default();
    for field in &message.field {
        let label = match field.oneof_index {
            Some(_) if field.proto3_optional() => "optional ".to_owned(),
            Some(index) => format!("oneof {} ", message.oneof_decl[index as usize].name()),
            None if field.label() == Label::Repeated => "repeated ".to_owned(),
            None => String::new(),
        };
        let named = field.type_name().strip_prefix('.').map(str::to_owned);
        let kind = named.clone().unwrap_or_else(|| format!("{:?}", field.r#type()).to_lowercase());
        described.facts.push(format!("{label}{kind} {} = {}", field.name(), field.number()));
        described.uses.extend(named);
    }
    described
}

async fn file_with(peer: &Peer, symbol: &str) -> FileDescriptorProto {
    match ask(peer, MessageRequest::FileContainingSymbol(symbol.to_owned())).await {
        MessageResponse::FileDescriptorResponse(files) => {
            FileDescriptorProto::decode(files.file_descriptor_proto[0].as_slice()).unwrap()
        }
        other => panic!("{symbol}: {other:?}"),
    }
}

async fn ask(peer: &Peer, question: MessageRequest) -> MessageResponse {
    let mut client = ServerReflectionClient::new(peer.channel_with_deadline(TIMEOUT).unwrap());
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let mut replies = client.server_reflection_info(futures::stream::iter([request])).await.unwrap().into_inner();
    let reply = tokio::time::timeout(TIMEOUT, replies.message()).await.expect("a reply in time");
    reply.unwrap().and_then(|reply| reply.message_response).expect("a reply")
}
