//! Decides which requests the proxy may send to a member.
//!
//! A member's client port also serves the v2 API, the JSON gateway and debug pages. A request for one of those would
//! bypass the proxy's namespace and use the proxy's certificate, so only the exact paths of gRPC methods pass.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::Method;
use prost_reflect::DescriptorPool;

use crate::grpc::{REFLECTION_PATHS, is_grpc};

static PATHS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_api::DESCRIPTORS).expect("the build generates valid descriptors");
    let mut paths = BTreeSet::from(REFLECTION_PATHS.map(str::to_owned));
    for service in pool.services() {
        paths.extend(service.methods().map(|method| format!("/{}/{}", service.full_name(), method.name())));
    }
    paths
});

/// Returns whether `request` is a gRPC call of the client API.
pub(super) fn is_api_call(request: &Request) -> bool {
    let is_known = request.uri().path_and_query().is_some_and(|path| PATHS.contains(path.as_str()));
    is_known && request.method() == Method::POST && is_grpc(request.headers())
}
