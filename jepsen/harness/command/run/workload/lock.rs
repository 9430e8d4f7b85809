//! Locks and elections as etcd's client libraries implement them: the oldest leased key under a name holds the lock.
//! The holder writes only while its key exists, so a holder that was paused cannot interfere with the next one.

use std::time::Duration;

use quorate_core::request::{RangeRequest, RequestOp, SortOrder, SortTarget};
use quorate_core::{Revision, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::{Client, Step, prefix_of, put, text};

pub(super) async fn step(client: &mut Client, name: &str) -> Step<()> {
    let Response::LeaseGrant(lease, _) = client.execute(Op::LeaseGrant { id: None, ttl: Ttl(3) }).await? else {
        unreachable!("the response of a grant")
    };
    let key = format!("{name}/{:x}", lease.id.0);
    let enqueue = vec![RequestOp::Put(put(&key, String::new(), Some(lease.id)))];
    let revision = client.guarded(&[(&key, Revision(0))], enqueue).await?.revision;
    let oldest = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::new(prefix_of(&format!("{name}/")))
    };
    loop {
        match client.range(oldest.clone()).await?.first() {
            Some(holder) if text(&holder.key) == key => break,
            Some(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            None => return Ok(()),
        }
        if client.keep_alive(lease.id).await == Some(false) {
            return Ok(());
        }
    }
    // The protected object changes once for each holder that still holds the lock.
    let value = client.unique();
    client.guarded(&[(&key, revision)], vec![RequestOp::Put(put(&format!("{name}-value"), value, None))]).await?;
    client.execute(Op::LeaseRevoke(lease.id)).await?;
    Ok(())
}
