//! Locks and elections as etcd's client libraries implement them: the oldest leased key under a name holds the lock.
//! The holder writes only while its key exists, so a holder that was paused cannot interfere with the next one.

use std::time::Duration;

use quorate_core::request::RequestOp;
use quorate_core::{Revision, Ttl};
use quorate_jepsen::history::Op;

use super::{Client, Step, put, text};

pub(super) async fn step(client: &mut Client, name: &str) -> Step<()> {
    let lease = client.grant(Ttl(3)).await?;
    let key = format!("{name}/{:x}", lease.0);
    let enqueue = vec![RequestOp::Put(put(&key, String::new(), Some(lease)))];
    let revision = client.guarded(&[(&key, Revision(0))], enqueue).await?.revision;
    loop {
        match client.oldest(&format!("{name}/")).await? {
            Some(holder) if text(&holder.key) == key => break,
            Some(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            None => return Ok(()),
        }
        if client.keep_alive(lease).await == Some(false) {
            return Ok(());
        }
    }
    // The protected object changes once for each holder that still holds the lock.
    let value = client.unique();
    client.guarded(&[(&key, revision)], vec![RequestOp::Put(put(&format!("{name}-value"), value, None))]).await?;
    client.execute(Op::LeaseRevoke(lease)).await?;
    Ok(())
}
