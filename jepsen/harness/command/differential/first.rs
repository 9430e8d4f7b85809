//! Reads the first response of the methods that [`crate::api::Request`] lacks: endless or large streams, and health
//! checks, whose replies have no header.

use prost_reflect::DynamicMessage;
use quorate_api::grpc::health::v1 as health;
use quorate_api::{etcdserverpb as pb, v3electionpb as election};
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use crate::api::{Refusal, TIMEOUT};
use crate::differential::cluster::Cluster;

/// Returns the normalised first response as text.
pub(crate) async fn response(
    cluster: &mut Cluster,
    member: usize,
    path: &str,
    request: &DynamicMessage,
) -> Result<String, Refusal> {
    let channel = &cluster.channels[member];
    let (mut header, rest) = match path {
        "/v3electionpb.Election/Observe" => {
            let reply: election::LeaderResponse = read(channel, path, request).await?;
            (reply.header, format!("{:?}", reply.kv))
        }
        "/etcdserverpb.Maintenance/Snapshot" => {
            let reply: pb::SnapshotResponse = read(channel, path, request).await?;
            (reply.header, reply.version)
        }
        "/grpc.health.v1.Health/List" => {
            (None, format!("{:?}", read::<health::HealthListResponse>(channel, path, request).await?))
        }
        "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch" => {
            (None, format!("{:?}", read::<health::HealthCheckResponse>(channel, path, request).await?))
        }
        _ => panic!("add {path} to `calls!` in api.rs"),
    };
    if let Some(header) = &mut header {
        cluster.identities.header(member, header);
    }
    Ok(format!("{header:?} {rest}"))
}

async fn read<R: prost::Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: &DynamicMessage,
) -> Result<R, Refusal> {
    let mut grpc = Grpc::new(channel.clone());
    let call = async {
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (request, path) = (tonic::Request::new(request.clone()), path.parse().expect("a method's path is valid"));
        let mut stream = grpc.server_streaming(request, path, ProstCodec::<_, R>::default()).await?.into_inner();
        stream.message().await?.ok_or_else(|| Status::unknown("the stream ended without a response"))
    };
    Ok(tokio::time::timeout(TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded("no response"))??)
}
