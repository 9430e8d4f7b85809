//! Workers issue invoices with consecutive numbers. A lock is meant to keep them from using a number twice.

use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Error, LockOptions, Txn, TxnOp};
use tokio::time::sleep;

/// The key that holds the number of the latest invoice.
const LATEST: &str = "invoices/latest";

/// Issues invoices until a call fails, and passes each number to `send`. Without `fencing`, this has a bug.
pub async fn issue_invoices(mut client: Client, fencing: bool, send: impl Fn(u64)) -> Result<(), Error> {
    let lease = client.lease_grant(2, None).await?.id();
    tokio::spawn(keep_alive(client.clone(), lease));
    loop {
        let lock = client.lock("invoices/lock", Some(LockOptions::new().with_lease(lease))).await?;
        let number = latest(&mut client).await? + 1;
        sleep(Duration::from_millis(500)).await; // Prepares the invoice.

        if fencing {
            // The write succeeds only if this worker's key in the lock's queue still exists.
            let holds_lock = Compare::lease(lock.key(), CompareOp::Equal, lease);
            let write = Txn::new().when([holds_lock]).and_then([TxnOp::put(LATEST, number.to_string(), None)]);
            if client.txn(write).await?.succeeded() {
                send(number);
            }
        } else {
            // The bug: the lease may have expired, and another worker may have used this number.
            client.put(LATEST, number.to_string(), None).await?;
            send(number);
        }
        client.unlock(lock.key()).await?;
    }
}

async fn latest(client: &mut Client) -> Result<u64, Error> {
    let reply = client.get(LATEST, None).await?;
    let text = reply.kvs().first().map_or(Ok("0"), |kv| kv.value_str())?;
    text.parse().map_err(|_| Error::InvalidArgs(format!("{LATEST} is {text:?}, which is not a number")))
}

async fn keep_alive(mut client: Client, lease: i64) -> Result<(), Error> {
    let (mut keeper, mut replies) = client.lease_keep_alive(lease).await?;
    loop {
        sleep(Duration::from_millis(600)).await;
        keeper.keep_alive().await?;
        if replies.message().await?.is_none_or(|reply| reply.ttl() <= 0) {
            return Ok(());
        }
    }
}
