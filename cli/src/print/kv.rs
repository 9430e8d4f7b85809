//! Output for `put`, `get`, `del` and `txn`.

use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{
    DeleteRangeResponse, LeaseGrantResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};
use quorate_api::mvccpb::KeyValue;
use quorate_values::{ManagedFields, decode, is_binary_object};

use crate::go;
use crate::json::{self, Object};
use crate::print::{Show, Style, Text, encode, header_json};

impl Text {
    /// A key and its value, one line each.
    pub(super) fn pair(&mut self, kv: &KeyValue, style: Style) {
        if !style.value_only {
            self.line(shown(&kv.key, style));
        }
        self.lines(shown(&kv.value, style));
    }

    /// Adds all fields of a key-value pair, with `prefix` before each field name.
    pub(super) fn kv(&mut self, prefix: &str, kv: &KeyValue, style: Style) {
        self.field(&format!("{prefix}Key"), go::quote(&kv.key));
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.field(&format!("{prefix}Value"), go::quote(&kv.value));
        match style.hex {
            true => self.field(&format!("{prefix}Lease"), format!("{:016x}", kv.lease)),
            false => self.field(&format!("{prefix}Lease"), kv.lease),
        }
    }
}

/// Formats bytes for the `simple` format: unchanged, or as escapes such as `\x66` with `--hex`.
pub(crate) fn shown(bytes: &[u8], style: Style) -> Vec<u8> {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    match style.hex {
        true => bytes.iter().flat_map(|byte| [b'\\', b'x', digit(byte >> 4), digit(byte & 15)]).collect(),
        false => bytes.to_vec(),
    }
}

pub(crate) fn kv_json(kv: &KeyValue) -> String {
    kv_object(kv).build()
}

fn kv_object(kv: &KeyValue) -> Object {
    Object::new()
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
}

fn put_object(response: &PutResponse) -> Object {
    let object = Object::new().some("header", header_json(response.header.as_ref()));
    object.some("prev_kv", response.prev_kv.as_ref().map(kv_json))
}

fn range_json(response: &RangeResponse, kv_json: impl Fn(&KeyValue) -> String) -> String {
    Object::new()
        .some("header", header_json(response.header.as_ref()))
        .list("kvs", response.kvs.iter().map(kv_json))
        .flag("more", response.more)
        .number("count", response.count)
        .build()
}

impl Show for PutResponse {
    fn simple(&self, style: Style, out: &mut Text) {
        out.line("OK");
        if let Some(kv) = &self.prev_kv {
            out.pair(kv, style);
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(put_object(self).build())
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        if let Some(kv) = &self.prev_kv {
            out.kv("Prev", kv, style);
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

/// The result of `put --ttl`.
pub(crate) struct LeasedPut {
    pub(crate) response: PutResponse,
    pub(crate) lease: i64,
    /// The granted TTL, in seconds.
    pub(crate) ttl: i64,
}

/// The lease's ID is hexadecimal in every format, because that is what other commands take, and no JSON parser rounds it.
impl Show for LeasedPut {
    fn simple(&self, style: Style, out: &mut Text) {
        LeaseGrantResponse { id: self.lease, ttl: self.ttl, ..Default::default() }.simple(style, out);
        self.response.simple(style, out);
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(put_object(&self.response).string("lease", &format!("{:016x}", self.lease)).raw("ttl", self.ttl).build())
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        self.response.fields(style, out);
        out.field("Lease", format!("\"{:016x}\"", self.lease));
        out.field("TTL", self.ttl);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        self.response.protobuf()
    }
}

/// The result of `get --decode` for JSON, which has texts beside the base64.
pub(crate) struct RangeWithText {
    pub(crate) response: RangeResponse,
    /// False for `--keys-only`, where an empty text would pass for the value.
    pub(crate) has_values: bool,
    pub(crate) managed_fields: ManagedFields,
}

impl Show for RangeWithText {
    fn simple(&self, style: Style, out: &mut Text) {
        self.response.simple(style, out);
    }

    /// A field whose name ends with `_text` has the exact bytes, so a script can write it back.
    fn json(&self, _style: Style) -> Option<String> {
        Some(range_json(&self.response, |kv| {
            let object = kv_object(kv).some("key_text", str::from_utf8(&kv.key).ok().map(json::string));
            match str::from_utf8(&kv.value) {
                _ if !self.has_values => object.build(),
                Ok(text) if !is_binary_object(&kv.value) => object.raw("value_text", json::string(text)).build(),
                _ => object.string("value_decoded", &decode(&kv.value, self.managed_fields).text).build(),
            }
        }))
    }
}

impl Show for RangeResponse {
    fn simple(&self, style: Style, out: &mut Text) {
        for kv in &self.kvs {
            out.pair(kv, style);
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(range_json(self, kv_json))
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        for kv in &self.kvs {
            out.kv("", kv, style);
        }
        out.field("More", self.more);
        out.field("Count", self.count);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

impl Show for DeleteRangeResponse {
    fn simple(&self, style: Style, out: &mut Text) {
        out.line(self.deleted.to_string());
        for kv in &self.prev_kvs {
            out.pair(kv, style);
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        let object = Object::new().some("header", header_json(self.header.as_ref())).number("deleted", self.deleted);
        Some(object.list("prev_kvs", self.prev_kvs.iter().map(kv_json)).build())
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        out.field("Deleted", self.deleted);
        for kv in &self.prev_kvs {
            out.kv("Prev", kv, style);
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

impl Show for TxnResponse {
    fn simple(&self, style: Style, out: &mut Text) {
        out.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for op in &self.responses {
            out.line("");
            match &op.response {
                Some(Response::ResponseRange(r)) => r.simple(style, out),
                Some(Response::ResponsePut(r)) => r.simple(style, out),
                Some(Response::ResponseDeleteRange(r)) => r.simple(style, out),
                Some(Response::ResponseTxn(r)) => r.simple(style, out),
                None => {}
            }
        }
    }

    fn json(&self, style: Style) -> Option<String> {
        let responses = self.responses.iter().map(|op| op_json(op, style));
        let object = Object::new().some("header", header_json(self.header.as_ref()));
        Some(object.flag("succeeded", self.succeeded).list("responses", responses).build())
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        out.field("Succeeded", self.succeeded);
        for op in &self.responses {
            match &op.response {
                Some(Response::ResponseRange(r)) => r.fields(style, out),
                Some(Response::ResponsePut(r)) => r.fields(style, out),
                Some(Response::ResponseDeleteRange(r)) => r.fields(style, out),
                Some(Response::ResponseTxn(r)) => r.fields(style, out),
                None => true,
            };
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

fn op_json(op: &ResponseOp, style: Style) -> String {
    let (name, json) = match &op.response {
        Some(Response::ResponseRange(r)) => ("response_range", r.json(style)),
        Some(Response::ResponsePut(r)) => ("response_put", r.json(style)),
        Some(Response::ResponseDeleteRange(r)) => ("response_delete_range", r.json(style)),
        Some(Response::ResponseTxn(r)) => ("response_txn", r.json(style)),
        None => return r#"{"Response":null}"#.to_owned(),
    };
    Object::new().raw("Response", Object::new().some(name, json).build()).build()
}
