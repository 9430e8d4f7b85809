//! Serves the `Usage` call within the proxy's namespace.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use quorate_api::quorate::usage::v1::UsageRequest;
use quorate_api::quorate::usage::v1::usage_client::UsageClient;
use quorate_member::client::Kind;
use tonic::Status;

use super::Proxy;
use super::forward::onward;
use super::unary::{Caller, Unary, unary};
use super::upstream::Attempt;

impl Unary for UsageRequest {}

pub(super) async fn serve(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let answer = |proxy: Arc<Proxy>, Caller { metadata, .. }, mut message: UsageRequest| async move {
        proxy.namespace.enter_usage(&mut message);
        let send = |member: Attempt| {
            let mut client = UsageClient::new(member).max_decoding_message_size(proxy.recv_bytes_max);
            let request = onward(&metadata, message.clone());
            async move { client.usage(request).await }
        };
        let mut reply = proxy.upstream.call(Kind::Read, send).await?.into_inner();
        proxy.namespace.leave_usage(&mut reply);
        Ok::<_, Status>(reply)
    };
    let bytes_max = proxy.send_bytes_max;
    unary(proxy, request, bytes_max, answer).await
}
