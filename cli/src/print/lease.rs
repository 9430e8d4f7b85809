//! Output for the `lease` commands.

use quorate_api::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use serde::Serialize;

use crate::go;
use crate::json::{Base64, List, object};
use crate::print::{Changed, Show, Style, Text, encode, header_json};

/// Encodes only the header, which is etcdctl's `protobuf` output for most lease responses.
fn header_alone(header: Option<&ResponseHeader>) -> Option<Vec<u8>> {
    encode(&header.cloned().unwrap_or_default())
}

impl Text {
    fn lease_id(&mut self, id: i64, style: Style) {
        match style.hex {
            true => self.field("ID", format!("{id:016x}")),
            false => self.field("ID", id),
        }
    }
}

impl Show for LeaseGrantResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("lease {:016x} granted with TTL({}s)", self.id, self.ttl));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let header = header_json(&self.header);
        Some(object! { #[serde(flatten)] header, ID: self.id, TTL: self.ttl, Error: &self.error })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        out.lease_id(self.id, style);
        out.field("TTL", self.ttl);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_alone(self.header.as_ref())
    }
}

impl Changed {
    /// The result of revoking the lease `id`.
    pub fn lease_revoked(id: i64, response: &LeaseRevokeResponse) -> Self {
        Self::new(format!("lease {id:016x} revoked"), response.header, response)
    }
}

/// The result of one lease renewal.
#[derive(Clone, Debug, PartialEq)]
pub struct KeepAlive(pub LeaseKeepAliveResponse);

impl Show for KeepAlive {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("lease {:016x} keepalived with TTL({})", self.0.id, self.0.ttl));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { #[serde(flatten)] header: header_json(&self.0.header), ID: self.0.id, TTL: self.0.ttl })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.0.header.as_ref(), style);
        out.lease_id(self.0.id, style);
        out.field("TTL", self.0.ttl);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_alone(self.0.header.as_ref())
    }
}

/// The result of `lease timetolive`.
#[derive(Clone, Debug, PartialEq)]
pub struct TimeToLive {
    /// Whether `--keys` was given. The list of keys is then shown even if it is empty.
    pub keys: bool,
    /// The response.
    pub response: LeaseTimeToLiveResponse,
}

impl Show for TimeToLive {
    fn simple(&self, _style: Style, out: &mut Text) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = &self.response;
        if *granted_ttl == 0 && *ttl == -1 {
            return out.line(format!("lease {id:016x} already expired"));
        }
        let mut line = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)").into_bytes();
        if self.keys {
            line.extend_from_slice(b", attached keys([");
            line.extend_from_slice(&keys.join(&b' '));
            line.extend_from_slice(b"])");
        }
        out.line(line);
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = &self.response;
        Some(object! {
            #[serde(flatten)] header: header_json(header),
            id,
            ttl,
            #[serde(rename = "granted-ttl")] granted_ttl,
            keys: (!keys.is_empty()).then(|| List(keys.iter().map(|key| Base64(key)))),
        })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.response.header.as_ref(), style);
        out.lease_id(self.response.id, style);
        out.field("TTL", self.response.ttl);
        out.field("GrantedTTL", self.response.granted_ttl);
        for key in &self.response.keys {
            out.field("Key", go::quote(key));
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_alone(self.response.header.as_ref())
    }
}

impl Show for LeaseLeasesResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("found {} leases", self.leases.len()));
        for lease in &self.leases {
            out.line(format!("{:016x}", lease.id));
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let leases = List(self.leases.iter().map(|lease| object! { id: lease.id }));
        Some(object! { #[serde(flatten)] header: header_json(&self.header), leases })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        for lease in &self.leases {
            out.lease_id(lease.id, style);
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        header_alone(self.header.as_ref())
    }
}
