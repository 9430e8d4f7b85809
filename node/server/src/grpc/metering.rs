//! Charges the memory budget for routes whose handlers do not, such as those that tonic generates.

use axum::Router;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state, map_request_with_state};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::Frame;
use quorate_member::budget::{Charge, Client};
use quorate_member::rpc::Rpc;

use super::{Prepaid, Resources};
use crate::http2::grpc_message::Boundaries;

/// Charges each large gRPC message to `router` while it arrives. No message counts as more than `bytes_max`.
pub(super) fn charge_requests(router: Router, resources: &Resources, bytes_max: usize) -> Router {
    router.layer(map_request_with_state(
        resources.clone(),
        move |State(resources): State<Resources>, request: Request| async move {
            if request.extensions().get::<Prepaid>().is_some() || request.uri().path() == Rpc::RangeStream.path() {
                return request;
            }
            charge_request(request, resources, bytes_max)
        },
    ))
}

/// Charges each large gRPC message in `request` while it arrives. No message counts as more than `bytes_max`.
pub(crate) fn charge_request(request: Request, resources: Resources, bytes_max: usize) -> Request {
    let client = resources.client(request.extensions()).clone();
    let arrival = Arrival { resources, client, bytes_max, framing: Boundaries::default(), charge: None };
    request.map(|body| {
        Body::from_stream(stream::unfold((body.into_data_stream(), arrival), |(mut body, mut arrival)| async {
            let data = match body.next().await? {
                Ok(data) => arrival.charge(&data).await.map(|()| data),
                Err(error) => Err(error.into_inner()),
            };
            Some((data, (body, arrival)))
        }))
    })
}

/// The arriving messages of one call.
struct Arrival {
    resources: Resources,
    client: Client,
    bytes_max: usize,
    framing: Boundaries,
    /// The charge for the incomplete message, if that is large.
    charge: Option<Charge>,
}

impl Arrival {
    async fn charge(&mut self, data: &[u8]) -> Result<(), axum::BoxError> {
        if data.len() >= self.framing.missing_bytes() {
            self.charge = None;
        }
        if let Some(bytes) = self.framing.advance(data).map(|bytes| bytes.min(self.bytes_max)) {
            self.charge = self.resources.charge_request(&self.client, bytes).await.map_err(tonic::Status::from)?;
        }
        Ok(())
    }
}

/// Charges the replies of `router` until they are sent. A reply that finds no memory is aborted.
pub(crate) fn charge_replies(router: Router, resources: &Resources) -> Router {
    router.layer(from_fn_with_state(resources.clone(), charge_response))
}

async fn charge_response(State(resources): State<Resources>, request: Request, next: Next) -> Response {
    let client = resources.client(request.extensions()).clone();
    let (head, body) = next.run(request).await.into_parts();
    Response::from_parts(head, charge_body(body, resources, client).await)
}

async fn charge_body(body: Body, resources: Resources, client: Client) -> Body {
    if body.is_end_stream() {
        return body;
    }
    // A connection does not poll a body that it cannot send, so a complete one is charged at once.
    if body.size_hint().exact().is_some() {
        let charged = async {
            let data = axum::body::to_bytes(body, usize::MAX).await?;
            charge_data(data, &resources, &client).await
        };
        return charged
            .await
            .map_or_else(|error| Body::from_stream(stream::iter([Err::<Bytes, _>(error)])), Body::from);
    }
    Body::new(StreamBody::new(BodyStream::new(body).then(move |frame| {
        let resources = resources.clone();
        // A stream's queued reply waits for this frame, so they must not compete for the share of one account.
        let client = client.clone();
        async move {
            match frame?.into_data() {
                Ok(data) => charge_data(data, &resources, &client).await.map(Frame::data),
                Err(trailers) => Ok(trailers),
            }
        }
    })))
}

async fn charge_data(data: Bytes, resources: &Resources, client: &Client) -> Result<Bytes, axum::Error> {
    resources.charge_reply(client, data).await.map_err(|status| axum::Error::new(tonic::Status::from(status)))
}

#[cfg(test)]
mod tests {
    use axum::routing::post;
    use quorate_member::budget::Lane;
    use tower::ServiceExt as _;

    use super::*;

    fn message(bytes: u32) -> Vec<u8> {
        [&[0][..], &bytes.to_be_bytes(), &vec![7; bytes as usize]].concat()
    }

    #[tokio::test]
    async fn a_large_message_is_charged_until_it_is_complete_however_it_is_cut() {
        let text = [message(0), message(3), message(40_000), message(50_000)].concat();
        for piece in [1, 7, 16_384] {
            let resources = Resources::new(8 << 20);
            let echo = Router::new().route("/", post(async |body: Body| body));
            let pieces = Vec::from_iter(text.chunks(piece).map(|it| Ok::<_, axum::Error>(it.to_vec())));
            let request = Request::post("/").body(Body::from_stream(stream::iter(pieces))).unwrap();
            let reply = charge_requests(echo, &resources, 1 << 20).oneshot(request).await.unwrap();
            let charged = reply.into_body().into_data_stream().map(|_| resources.budget.usage(Lane::Requests).bytes);
            let mut charged: Vec<u64> = charged.collect().await;
            assert_eq!(charged.last(), Some(&0));
            charged.retain(|bytes| *bytes > 0);
            charged.dedup();
            assert_eq!(charged, [40_000, 50_000]);
        }
    }

    #[tokio::test]
    async fn an_unread_reply_is_charged_and_keeps_its_length() {
        let resources = Resources::new(8 << 20);
        let page = charge_replies(Router::new().route("/", post(async || vec![0; 1 << 20])), &resources);
        let reply = page.oneshot(Request::post("/").body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(reply.body().size_hint().exact(), Some(1 << 20));
        assert_eq!(resources.budget.usage(Lane::LargeReplies).bytes, 1 << 20);
        drop(reply);
        assert_eq!(resources.budget.usage(Lane::LargeReplies).bytes, 0);
    }
}
