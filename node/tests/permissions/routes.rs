//! A request for each route. The gRPC methods and the JSON paths come from the server's own tables, so a new method is
//! tested without a change here.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use quorate_member::rpc::Rpc;
use serde_json::{Value, json};

use super::client::Protocol;

/// The key that holds the secret in both APIs. It is also a candidate of the election `hidden`.
pub(super) const KEY: &str = "hidden/key";
/// The key that requests try to write in both APIs.
pub(super) const TARGET: &str = "target";

/// The routes for plain HTTP that need no key. A CPU profile is left out, because it takes at least a second.
const PAGES: &str = "/ /version /health /livez /readyz /metrics /migration /members /members/hashkv /raft/probing \
    /setup /console/ /debug/vars /debug/requests /debug/events /debug/pprof/ /debug/pprof/heap /debug/pprof/cmdline \
    /proxy/health /proxy/metrics /v2/machines /v2/members /v2/members/leader /v2/stats/self /v2/stats/leader \
    /v2/stats/store /v2/auth/enable /v2/auth/users /v2/auth/users/root /v2/auth/roles /v2/auth/roles/root \
    /v2/keys/?recursive=true";

pub(super) struct Route {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) body: Vec<u8>,
    /// The gRPC method that serves the route, such as `etcdserverpb.KV/Put`.
    rpc: Option<String>,
}

impl Route {
    /// Returns the route for a request such as `GET /health`.
    pub(super) fn plain(request: &str, body: &str) -> Self {
        let (method, path) = request.split_once(' ').unwrap();
        Self { method: method.into(), path: path.into(), body: body.into(), rpc: None }
    }

    pub(super) fn protocols(&self) -> &'static [Protocol] {
        let is_grpc = self.rpc.as_deref().is_some_and(|rpc| self.path.ends_with(rpc));
        if is_grpc { &[Protocol::Grpc] } else { &[Protocol::Http1, Protocol::Grpc] }
    }

    pub(super) fn is_backup(&self) -> bool {
        self.calls("/Snapshot")
    }

    /// Returns whether the reply may be a stream that the server never ends.
    pub(super) fn is_endless(&self) -> bool {
        self.calls("/Watch") || self.calls("/Observe")
    }

    pub(super) fn disables_v2_auth(&self) -> bool {
        self.method == "DELETE" && self.path == "/v2/auth/enable"
    }

    pub(super) fn disables_v3_auth(&self) -> bool {
        self.calls("/AuthDisable")
    }

    fn calls(&self, method: &str) -> bool {
        self.rpc.as_deref().is_some_and(|rpc| rpc.ends_with(method))
    }
}

/// Returns the request of `rpc` that aims at the secret or the target. For the other methods it is the empty message.
fn message(rpc: &str) -> Value {
    let [key, target, election] = [KEY, TARGET, "hidden"].map(|text| BASE64_STANDARD.encode(text));
    match rpc.split_once('.').unwrap().1 {
        "KV/Range" | "KV/RangeStream" => json!({"key": key, "serializable": true}),
        "KV/Put" => json!({"key": target}),
        "KV/Txn" => json!({"success": [{"request_range": {"key": key}}, {"request_put": {"key": target}}]}),
        "Watch/Watch" => json!({"create_request": {"key": key, "start_revision": 1}}),
        "Election/Leader" | "Election/Observe" => json!({"name": election}),
        // The lease does not exist, so these calls do not wait.
        "Lock/Lock" | "Election/Campaign" => json!({"name": election, "lease": 1}),
        "Auth/UserGet" => json!({"name": "root"}),
        _ => json!({}),
    }
}

pub(super) fn all() -> Vec<Route> {
    let mut routes = vec![Route::plain("DELETE /v2/auth/enable", "")];
    let mut post =
        |path, body, rpc: &str| routes.push(Route { method: "POST".into(), path, body, rpc: Some(rpc.into()) });
    for service in DescriptorPool::decode(quorate_api::DESCRIPTORS).unwrap().services() {
        for method in service.methods() {
            let rpc = format!("{}/{}", service.full_name(), method.name());
            let bytes = DynamicMessage::deserialize(method.input(), message(&rpc)).unwrap().encode_to_vec();
            let frame = [&[0], &u32::try_from(bytes.len()).unwrap().to_be_bytes()[..], &bytes].concat();
            post(format!("/{rpc}"), frame, &rpc);
        }
    }
    for rpc in Rpc::ALL {
        let name = &rpc.path()[1..];
        for path in rpc.row().json_paths {
            post(format!("/v3/{path}"), message(name).to_string().into(), name);
        }
    }
    let requests = PAGES.split_whitespace().map(|path| format!("GET {path}")).chain([
        format!("GET /v2/keys/{KEY}"),
        format!("GET /v2/keys/{KEY}?wait=true&waitIndex=4"),
        format!("GET /etcdserverpb.KV/../v2/keys/{KEY}"),
        // A failed comparison reports the current value.
        format!("DELETE /v2/keys/{KEY}?prevValue=other"),
        format!("PUT /v2/keys/{TARGET}?value=changed"),
    ]);
    routes.extend(requests.map(|request| Route::plain(&request, "")));
    routes
}
