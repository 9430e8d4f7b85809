//! The steps of a probe, whose requests are written as JSON.
//!
//! Bytes are plain text, and enum values are names. `"@-2"` is the newest revision minus two.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value as Field};
use quorate_api::etcdserverpb as pb;
use serde_json::Value;

use crate::api::Request;
use crate::differential::op::Op;

/// Returns the methods of all services that etcd has.
pub(super) fn methods() -> &'static [MethodDescriptor] {
    static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
        let pool = DescriptorPool::decode(quorate_api::DESCRIPTORS).expect("the descriptors are valid");
        let services = pool.services().filter(|service| !service.package_name().starts_with("quorate."));
        services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
    });
    &METHODS
}

/// Returns a method's name with its service, such as `KV/Put`.
pub(super) fn name(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().name(), method.name())
}

#[derive(Clone)]
pub(super) enum Step {
    Call(Call),
    Op(Op),
}

/// A request of any method. Watch requests use stream 0.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) method: &'static MethodDescriptor,
    pub(super) request: Value,
    member: usize,
    user: Option<&'static str>,
}

/// Returns an anonymous call to the first member.
pub(super) fn call(method: &str, request: Value) -> Call {
    let method = methods().iter().find(|it| name(it) == method).unwrap_or_else(|| panic!("no method {method}"));
    Call { method, request, member: 0, user: None }
}

impl Call {
    pub(super) fn at(self, member: usize) -> Self {
        Self { member, ..self }
    }

    pub(super) fn by(self, user: &'static str) -> Self {
        Self { user: Some(user), ..self }
    }
}

impl From<Call> for Step {
    fn from(call: Call) -> Self {
        Self::Call(call)
    }
}

impl From<Op> for Step {
    fn from(op: Op) -> Self {
        Self::Op(op)
    }
}

impl Step {
    /// Returns the operation for a store whose newest revision is `revision`.
    pub(super) fn op(&self, revision: i64) -> Op {
        const TYPE: &str = "the message has the method's type";
        let &Call { method, ref request, member, user } = match self {
            Self::Op(op) => return op.clone(),
            Self::Call(call) => call,
        };
        let request = message(&method.input(), request, revision);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        match name(method).as_str() {
            "KV/RangeStream" => Op::RangeStream { member, user, range: request.transcode_to().expect(TYPE) },
            "Watch/Watch" => Op::WatchSend { stream: 0, request: request.transcode_to().expect(TYPE) },
            "Lease/LeaseKeepAlive" => Op::KeepAlive {
                member,
                user,
                ids: vec![request.transcode_to::<pb::LeaseKeepAliveRequest>().expect(TYPE).id],
            },
            _ => match Request::decode(&path, &request.encode_to_vec()) {
                Some(request) => Op::Call { member, user, request },
                None => Op::First { member, path, request },
            },
        }
    }
}

fn message(descriptor: &MessageDescriptor, json: &Value, revision: i64) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, json) in json.as_object().expect("a message is an object") {
        let field = descriptor.get_field_by_name(name).unwrap_or_else(|| panic!("no field {name}"));
        message.set_field(&field, value(&field.kind(), json, revision).unwrap_or_else(|| panic!("bad {name}: {json}")));
    }
    message
}

fn value(kind: &Kind, json: &Value, revision: i64) -> Option<Field> {
    Some(match (kind, json) {
        (_, Value::Array(items)) => {
            Field::List(items.iter().map(|it| value(kind, it, revision)).collect::<Option<_>>()?)
        }
        (Kind::Message(descriptor), _) => Field::Message(message(descriptor, json, revision)),
        (Kind::Enum(values), Value::String(name)) => Field::EnumNumber(values.get_value_by_name(name)?.number()),
        (Kind::Bytes, Value::String(text)) => Field::Bytes(text.clone().into()),
        (Kind::String, Value::String(text)) => Field::String(text.clone()),
        (Kind::Int64, Value::String(text)) => Field::I64(revision + text.strip_prefix('@')?.parse::<i64>().ok()?),
        (Kind::Int64, _) => Field::I64(json.as_i64()?),
        (Kind::Uint64, _) => Field::U64(json.as_u64()?),
        (Kind::Bool, _) => Field::Bool(json.as_bool()?),
        _ => return None,
    })
}
