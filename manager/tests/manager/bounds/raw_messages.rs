//! Raw protobuf messages: their fields according to the descriptors, values over a bound, and calls that send them.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::model::{ServiceId, TaskId};
use goat_proto::v1::health_check::Probe;
use goat_proto::v1::{
    Constraint, Device, HealthCheck, HttpProbe, ImageInfo, LabeledContainer, Mount, Port, ServiceChange, ServiceFile,
    ServiceSpec, TaskOrigin, TaskReport, Ulimit,
};
use http::uri::PathAndQuery;
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

use super::bound::Bound;

const PACKAGE: &str = ".goat.v1.";

/// A valid spec.
pub fn spec() -> ServiceSpec {
    ServiceSpec {
        name: "web".into(),
        driver: "process".into(),
        command: vec!["sleep".into()],
        replicas: 0,
        ..ServiceSpec::default()
    }
}

/// The compiled message descriptors by name.
pub struct Schema {
    messages: BTreeMap<String, DescriptorProto>,
    /// Pairs of service and input message.
    calls: Vec<(String, String)>,
}

fn short(name: &str) -> &str {
    name.strip_prefix(PACKAGE).unwrap_or(name)
}

fn is_repeated(field: &FieldDescriptorProto) -> bool {
    field.label() == Label::Repeated
}

fn is_growing(field: &FieldDescriptorProto) -> bool {
    is_repeated(field) || matches!(field.r#type(), Type::String | Type::Bytes)
}

impl Schema {
    pub fn read() -> Self {
        let files = FileDescriptorSet::decode(goat_proto::DESCRIPTORS).expect("the descriptors are valid").file;
        let files: Vec<_> = files.into_iter().filter(|file| file.package() == "goat.v1").collect();
        let services = files.iter().flat_map(|file| &file.service);
        let call = |service: &prost_types::ServiceDescriptorProto| {
            let inputs = service.method.iter().map(|method| short(method.input_type()).to_owned());
            inputs.map(|input| (service.name().to_owned(), input)).collect::<Vec<_>>()
        };
        let calls = services.flat_map(call).collect();
        let messages = files.into_iter().flat_map(|file| file.message_type);
        Self { calls, messages: messages.map(|message| (message.name().to_owned(), message)).collect() }
    }

    /// All texts, lists and maps of all messages, as `Message.field`.
    pub fn growing_fields(&self) -> BTreeSet<String> {
        let of = |message: &DescriptorProto| {
            let fields = message.field.iter().filter(|field| is_growing(field));
            fields.map(|field| format!("{}.{}", message.name(), field.name())).collect::<Vec<_>>()
        };
        self.messages.values().flat_map(of).collect()
    }

    /// The input messages of the selected services, and all messages that they contain.
    pub fn inputs(&self, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut left: Vec<String> =
            self.calls.iter().filter(|(service, _)| is_selected(service)).map(|(_, input)| input.clone()).collect();
        while let Some(name) = left.pop() {
            let Some(message) = self.messages.get(&name) else { continue };
            if found.insert(name) {
                left.extend(message.field.iter().map(|field| short(field.type_name()).to_owned()));
            }
        }
        found
    }

    /// The messages of the set that are direct inputs of calls.
    pub fn roots<'a>(&'a self, of: &'a BTreeSet<String>) -> impl Iterator<Item = &'a str> {
        let is_root = |name: &&String| self.calls.iter().any(|(_, input)| input == *name);
        of.iter().filter(is_root).map(String::as_str)
    }

    /// For each text, list and map in a message: its name, and bytes that put it over its bound when they are appended
    /// to the message.
    pub fn over_bound(&self, message: &str, bounds: &BTreeMap<String, Bound>) -> Vec<(String, Vec<u8>)> {
        let mut found = Vec::new();
        for field in &self.messages[message].field {
            let name = format!("{message}.{}", field.name());
            let inner = short(field.type_name());
            let is_map = is_repeated(field) && inner.ends_with("Entry");
            if is_growing(field) {
                let bound = bounds.get(name.as_str()).unwrap_or_else(|| panic!("{name} has no bound"));
                if let Some(limit) = bound.refused_over() {
                    found.push((name, oversized(field, is_map, *bound, limit)));
                }
            }
            if self.messages.contains_key(inner) {
                for (name, bytes) in self.over_bound(inner, bounds) {
                    let base =
                        if is_repeated(field) || inner == "HealthCheck" { valid_element(inner) } else { Vec::new() };
                    found.push((name, delimited(field.number(), &[base, bytes].concat())));
                }
            }
        }
        found
    }
}

fn oversized(field: &FieldDescriptorProto, is_map: bool, bound: Bound, limit: usize) -> Vec<u8> {
    let number = field.number();
    let is_counted = matches!(bound, Bound::MaxCount(_));
    if is_map {
        let entry = |key: String, value: &[u8]| {
            delimited(number, &[delimited(1, key.as_bytes()), delimited(2, value)].concat())
        };
        return if is_counted {
            (0..=limit).flat_map(|key| entry(format!("k{key}"), b"")).collect()
        } else {
            entry("key".into(), &vec![b'a'; limit + 1])
        };
    }
    match field.r#type() {
        Type::String | Type::Bytes if !(is_repeated(field) && is_counted) => delimited(number, &vec![b'a'; limit + 1]),
        Type::String | Type::Bytes => (0..=limit).flat_map(|_| delimited(number, b"a")).collect(),
        _ => {
            let one = delimited(number, &valid_element(short(field.type_name())));
            let count = if is_counted { limit + 1 } else { limit / one.len() + 1 };
            one.repeat(count)
        }
    }
}

/// A valid element of a list, to which an oversized field is added.
fn valid_element(message: &str) -> Vec<u8> {
    let (task, service) = (TaskId::from_bits(1).to_string(), ServiceId::from_bits(1).to_string());
    match message {
        "TaskReport" => {
            TaskReport { task_id: task, state: "running".into(), at_ms: 1, ..TaskReport::default() }.encode_to_vec()
        }
        "HealthCheck" => {
            let probe = Some(Probe::Http(HttpProbe { port: 80, ..HttpProbe::default() }));
            HealthCheck { probe, ..HealthCheck::default() }.encode_to_vec()
        }
        "TaskOrigin" => TaskOrigin { task_id: task, service_id: service, ..TaskOrigin::default() }.encode_to_vec(),
        "ServiceChange" => ServiceChange { id: service, seen_version: 0, spec: Some(spec()) }.encode_to_vec(),
        "Port" => Port { host_port: 80, container_port: 80, ..Port::default() }.encode_to_vec(),
        "Mount" => {
            Mount { source: "data".into(), target: "/data".into(), read_only: true, ..Mount::default() }.encode_to_vec()
        }
        "ServiceFile" => ServiceFile { kind: "secret".into(), ..ServiceFile::default() }.encode_to_vec(),
        "Ulimit" => Ulimit { name: "nofile".into(), soft: 1, hard: 1 }.encode_to_vec(),
        "Device" => {
            Device { source: "/dev/a".into(), target: "/dev/a".into(), permissions: "r".into() }.encode_to_vec()
        }
        "TransferReport" => [delimited(1, task.as_bytes()), delimited(2, b"copying")].concat(),
        "FoundVolume" => delimited(1, b"data"),
        "Route" => goat_proto::v1::Route { host: "a.example".into(), port: 80, ..Default::default() }.encode_to_vec(),
        "NetworkAttachment" => delimited(1, b"host"),
        "Constraint" => Constraint::equality("a", true, "b").encode_to_vec(),
        "LabeledContainer" => {
            LabeledContainer { node_id: task.clone(), task_id: task, ..LabeledContainer::default() }.encode_to_vec()
        }
        "ImageInfo" => ImageInfo { reference: "a:1".into(), size_bytes: 1, volumes: Vec::new() }.encode_to_vec(),
        other => panic!("no sound {other} is known"),
    }
}

/// Encodes a length-delimited field.
pub fn delimited(number: i32, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(number as u32, &value.to_vec(), &mut out);
    out
}

/// A codec for messages that are already encoded.
#[derive(Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(to, &item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        let left = bytes::Buf::remaining(from);
        bytes::Buf::advance(from, left);
        Ok(Some(()))
    }
}

async fn client(address: &str) -> Grpc<Channel> {
    let channel = Channel::from_shared(format!("http://{address}")).expect("the address is valid").connect().await;
    let mut client = Grpc::new(channel.expect("the manager runs"));
    client.ready().await.expect("the manager answers");
    client
}

fn path(call: &str) -> PathAndQuery {
    format!("/goat.v1.{call}").parse().expect("the path is valid")
}

/// Sends one message; returns the first reply's success or the refusal.
pub async fn call(address: &str, call: &str, message: Vec<u8>) -> Result<(), Status> {
    let request = tonic::Request::new(tokio_stream::once(message));
    let answers = client(address).await.streaming(request, path(call), Raw).await?;
    answers.into_inner().message().await.map(|_| ())
}

/// Opens a session and sends these messages; returns the status that it ends with.
pub async fn open(address: &str, messages: Vec<Vec<u8>>) -> Result<(), Status> {
    // The stream stays open, so that only the manager can end the session.
    let messages = tokio_stream::iter(messages).chain(tokio_stream::pending());
    let request = tonic::Request::new(messages);
    let mut answers = client(address).await.streaming(request, path("Dispatcher/Session"), Raw).await?.into_inner();
    while answers.message().await?.is_some() {}
    Ok(())
}
