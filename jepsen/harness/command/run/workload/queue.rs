//! A queue whose items are each dequeued once. An item belongs to the client that deletes it.

use quorate_core::request::RequestOp;

use super::{Client, Step, delete, text};

pub(super) async fn step(client: &mut Client) -> Step<()> {
    // Enqueue less often than dequeue. Otherwise the queue would keep growing.
    if client.draw(3) == 0 {
        let key = format!("queue/{}", client.unique());
        client.put(&key, String::new(), None).await?;
        return Ok(());
    }
    while let Some(item) = client.oldest("queue/").await? {
        let key = text(&item.key);
        if client.guarded(&[(&key, item.mod_revision)], vec![RequestOp::DeleteRange(delete(&key))]).await?.succeeded {
            break;
        }
    }
    Ok(())
}
