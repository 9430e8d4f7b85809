//! Output for `put`, `get`, `del` and `txn`.

use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::etcdserverpb::{DeleteRangeResponse, LeaseGrantResponse, PutResponse, RangeResponse, TxnResponse};
use quorate_api::mvccpb::KeyValue;
use quorate_values::{ManagedFields, decode, is_binary_object};
use serde::{Serialize, Serializer};

use crate::go;
use crate::json::{Base64, List, object};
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

pub(crate) fn kv_json(kv: &KeyValue) -> impl Serialize {
    object! {
        key?: Base64(&kv.key),
        create_revision?: kv.create_revision,
        mod_revision?: kv.mod_revision,
        version?: kv.version,
        value?: Base64(&kv.value),
        lease?: kv.lease,
    }
}

fn range_json<'a, T: Serialize>(
    response: &'a RangeResponse,
    kv_json: impl Fn(&'a KeyValue) -> T + Clone,
) -> impl Serialize {
    let kvs = List(response.kvs.iter().map(kv_json));
    object! { header?: header_json(&response.header), kvs?, more?: response.more, count?: response.count }
}

impl Show for PutResponse {
    fn simple(&self, style: Style, out: &mut Text) {
        out.line("OK");
        if let Some(kv) = &self.prev_kv {
            out.pair(kv, style);
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.header), prev_kv?: self.prev_kv.as_ref().map(kv_json) })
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

    fn json(&self, style: Style) -> Option<impl Serialize> {
        let lease = format!("{:016x}", self.lease);
        Some(object! { #[serde(flatten)] put: self.response.json(style), lease, ttl: self.ttl })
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
    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(range_json(&self.response, |kv| {
            let text = str::from_utf8(&kv.value).ok().filter(|_| self.has_values && !is_binary_object(&kv.value));
            let decoded = (self.has_values && text.is_none()).then(|| decode(&kv.value, self.managed_fields).text);
            object! {
                #[serde(flatten)] kv: kv_json(kv),
                key_text?: str::from_utf8(&kv.key).ok(),
                value_text?: text,
                value_decoded?: decoded.unwrap_or_default(),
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

    fn json(&self, _style: Style) -> Option<impl Serialize> {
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

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let previous = List(self.prev_kvs.iter().map(kv_json));
        Some(object! { header?: header_json(&self.header), deleted?: self.deleted, prev_kvs?: previous })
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

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let responses = self.responses.iter().map(|op| object! { Response: op.response.as_ref().map(Outcome) });
        Some(object! { header?: header_json(&self.header), succeeded?: self.succeeded, responses?: List(responses) })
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

/// The JSON of one operation in a transaction. The type needs a name, because transactions can be nested.
struct Outcome<'a>(&'a Response);

impl Serialize for Outcome<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let style = Style::default();
        match self.0 {
            Response::ResponseRange(r) => object! { response_range: r.json(style) }.serialize(out),
            Response::ResponsePut(r) => object! { response_put: r.json(style) }.serialize(out),
            Response::ResponseDeleteRange(r) => object! { response_delete_range: r.json(style) }.serialize(out),
            Response::ResponseTxn(r) => object! { response_txn: r.json(style) }.serialize(out),
        }
    }
}
