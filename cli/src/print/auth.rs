//! Output for the `auth`, `user` and `role` commands.

use prost::Message;
use quorate_api::authpb::Permission;
use quorate_api::authpb::permission::Type;
use quorate_api::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse, AuthUserListResponse,
    ResponseHeader,
};
use serde::Serialize;

use crate::go;
use crate::json::{Base64, List, object};
use crate::key_range::prefix_end;
use crate::print::{Show, Style, Text, encode, header_json};

/// The result of a change whose response contains only a header.
#[derive(Clone, Debug, PartialEq)]
pub struct Changed {
    /// The human-readable description of the change.
    pub text: String,
    /// The header.
    pub header: Option<ResponseHeader>,
    /// The whole response, encoded.
    pub message: Vec<u8>,
}

impl Changed {
    /// Wraps `response` and its `header`, with `text` as the description.
    pub fn new(text: String, header: Option<ResponseHeader>, response: &impl Message) -> Self {
        Self { text, header, message: response.encode_to_vec() }
    }
}

impl Show for Changed {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(&self.text);
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.header) })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.message.clone())
    }
}

impl Show for AuthStatusResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("Authentication Status: {}", self.enabled));
        out.line(format!("AuthRevision: {}", self.auth_revision));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.header), enabled?: self.enabled, authRevision?: self.auth_revision })
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

/// A user and its roles.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The response.
    pub response: AuthUserGetResponse,
}

impl Show for User {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("User: {}", self.name));
        let roles = self.response.roles.iter().map(|role| format!(" {role}")).collect::<String>();
        out.line(format!("Roles:{roles}"));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.response.header), roles?: &self.response.roles })
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(&self.response)
    }
}

impl Show for AuthUserListResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.users.iter().for_each(|user| out.line(user));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.header), users?: &self.users })
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

impl Show for AuthRoleListResponse {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.roles.iter().for_each(|role| out.line(role));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { header?: header_json(&self.header), roles?: &self.roles })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.header.as_ref(), style);
        let roles = self.roles.iter().map(|role| format!(" {}", go::quote(role.as_bytes()))).collect::<String>();
        out.line(format!("\"Roles\" :{roles}"));
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(self)
    }
}

/// A role and its permissions.
#[derive(Clone, Debug, PartialEq)]
pub struct Role {
    /// The name.
    pub name: String,
    /// The response.
    pub response: AuthRoleGetResponse,
}

impl Show for Role {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("Role {}", self.name));
        for (title, wanted) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            out.line(title);
            let allows = |perm: &&Permission| [wanted as i32, Type::Readwrite as i32].contains(&perm.perm_type);
            for perm in self.response.perm.iter().filter(allows) {
                out.indented(range(perm));
            }
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let permissions = self.response.perm.iter().map(|perm| {
            object! { permType?: perm.perm_type, key?: Base64(&perm.key), range_end?: Base64(&perm.range_end) }
        });
        Some(object! { header?: header_json(&self.response.header), perm?: List(permissions) })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.response.header.as_ref(), style);
        for perm in &self.response.perm {
            let kind = Type::try_from(perm.perm_type)
                .map_or_else(|_| perm.perm_type.to_string(), |kind| kind.as_str_name().to_owned());
            // Two blanks, as etcdctl has it.
            out.field("PermType", format!(" {kind}"));
            out.field("Key", go::quote(&perm.key));
            out.field("RangeEnd", go::quote(&perm.range_end));
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(&self.response)
    }
}

/// One permission's keys on a line.
fn range(perm: &Permission) -> Vec<u8> {
    let (key, end) = (&perm.key[..], &perm.range_end[..]);
    let mut line = Vec::new();
    match end {
        [] => line.extend_from_slice(key),
        [0] => line.extend([b"[", key, b", <open ended>"].concat()),
        _ => line.extend([b"[", key, b", ", end, b")"].concat()),
    }
    if !key.is_empty() && !end.is_empty() && prefix_end(key) == end {
        line.extend([&b" (prefix "[..], key, b")"].concat());
    }
    line
}
