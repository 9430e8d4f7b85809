//! gRPC server reflection, which lets tools such as grpcurl discover the API.
// Differs from etcd: etcd has no reflection service.

use std::sync::LazyLock;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;
use quorate_member::rpc::Rpc;
use tonic_reflection::server::Builder;
use tower_service::Service as _;

const PATHS: [&str; 2] = [Rpc::Reflection.path(), Rpc::ReflectionAlpha.path()];

/// The services behind [`PATHS`]. They are built on first use to save memory, because most members never need them.
static SERVICES: LazyLock<Router> = LazyLock::new(|| {
    let builder = || Builder::configure().register_encoded_file_descriptor_set(quorate_api::DESCRIPTORS);
    let reason = "the build generates valid descriptors";
    let (v1, v1alpha) = (builder().build_v1().expect(reason), builder().build_v1alpha().expect(reason));
    Router::new().route_service(PATHS[0], v1).route_service(PATHS[1], v1alpha)
});

pub(super) fn routes(router: Router) -> Router {
    PATHS.iter().fold(router, |router, path| router.route(path, any(answer)))
}

async fn answer(request: Request) -> Response {
    match SERVICES.clone().call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}
