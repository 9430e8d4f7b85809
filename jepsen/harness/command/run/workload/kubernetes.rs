//! Kubernetes' access pattern: objects are created once, updated and deleted under a guard, and listed in pages at one
//! revision.

use quorate_core::Revision;
use quorate_core::request::{KeyRange, RangeRequest, RequestOp};

use super::{Client, Step, blob, delete, prefix_of, put, text};

const PREFIX: &str = "registry/pods/";
const PAGE: u64 = 10;

pub(super) async fn step(client: &mut Client) -> Step<()> {
    let key = format!("{PREFIX}{:03}", client.draw(60));
    if client.draw(8) == 0 {
        return list(client).await;
    }
    let Some(found) = client.get(&key).await? else {
        let value = client.unique();
        client.guarded(&[(&key, Revision(0))], vec![RequestOp::Put(put(&key, value, None))]).await?;
        return Ok(());
    };
    let then = match client.draw(4) {
        0 => RequestOp::DeleteRange(delete(&key)),
        _ => RequestOp::Put(put(&key, client.unique(), None)),
    };
    client.guarded(&[(&key, found.mod_revision)], vec![then]).await?;
    Ok(())
}

/// Reads everything, page by page.
async fn list(client: &mut Client) -> Step<()> {
    let mut request = RangeRequest { limit: PAGE, ..RangeRequest::new(prefix_of(PREFIX)) };
    let KeyRange::Bounded { end, .. } = request.range.clone() else { unreachable!("a prefix") };
    loop {
        let page = client.range(request.clone()).await?;
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.revision.get_or_insert(page.revision);
        let start = blob(&(text(&last.key) + "\0"));
        request.range = KeyRange::Bounded { start, end: end.clone() };
    }
}
