//! Keys of leases that are renewed a few times, and then revoked or abandoned.

use std::time::Duration;

use quorate_core::Ttl;
use quorate_jepsen::history::Op;

use super::{Client, Step};

/// The TTL in seconds. Servers raise it to a minimum that depends on the election timeout.
const TTL: Ttl = Ttl(2);

pub(super) async fn step(client: &mut Client) -> Step<()> {
    let lease = client.grant(TTL).await?;
    let key = format!("lease/{}", client.draw(20));
    for _ in 0..client.draw(6) {
        let value = client.unique();
        client.put(&key, value, Some(lease)).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        client.keep_alive(lease).await;
        client.get(&key).await?;
    }
    if client.draw(2) == 0 {
        client.execute(Op::LeaseRevoke(lease)).await?;
    }
    Ok(())
}
