//! Keys of leases that are renewed a few times, and then revoked or abandoned.

use std::time::Duration;

use quorate_core::Ttl;
use quorate_jepsen::history::{Op, Response};

use super::{Client, Step};

/// The TTL in seconds. Servers raise it to a minimum that depends on the election timeout.
const TTL: Ttl = Ttl(2);

pub(super) async fn step(client: &mut Client) -> Step<()> {
    let Response::LeaseGrant(lease, _) = client.execute(Op::LeaseGrant { id: None, ttl: TTL }).await? else {
        unreachable!("the response of a grant")
    };
    let key = format!("lease/{}", client.draw(20));
    for _ in 0..client.draw(6) {
        let value = client.unique();
        client.put(&key, value, Some(lease.id)).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        client.keep_alive(lease.id).await;
        client.get(&key).await?;
    }
    if client.draw(2) == 0 {
        client.execute(Op::LeaseRevoke(lease.id)).await?;
    }
    Ok(())
}
