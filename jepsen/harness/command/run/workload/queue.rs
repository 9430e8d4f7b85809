//! Items that are put into a queue and taken out once: whoever deletes an item has it.

use quorate_core::request::{RangeRequest, RequestOp, SortOrder, SortTarget};

use super::{Client, Step, delete, prefix_of, text};

pub(super) async fn step(client: &mut Client) -> Step<()> {
    // Less often than items are taken, or the queue would grow.
    if client.draw(3) == 0 {
        let key = format!("queue/{}", client.unique());
        client.put(&key, String::new(), None).await?;
        return Ok(());
    }
    let oldest = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::new(prefix_of("queue/"))
    };
    while let Some(item) = client.range(oldest.clone()).await?.first() {
        let key = text(&item.key);
        if client.guarded(&[(&key, item.mod_revision)], vec![RequestOp::DeleteRange(delete(&key))]).await?.succeeded {
            break;
        }
    }
    Ok(())
}
