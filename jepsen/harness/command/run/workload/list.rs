//! Lists that txns read and append to. The elements show which appends a reader has seen.

use quorate_core::request::{RangeRequest, RequestOp};

use super::{Client, Step, guard, key_of, put, text};

/// A list is reset when it reaches this many bytes.
const BYTES_MAX: usize = 300;

pub(super) async fn step(client: &mut Client) -> Step<()> {
    let keys = [client.draw(3), 3 + client.draw(3)].map(|number| format!("list/{number}"));
    let found = [client.get(&keys[0]).await?, client.get(&keys[1]).await?];
    let element = client.unique();
    let longer = |at: usize| match found[at].as_ref().map(|kv| text(&kv.value)) {
        Some(list) if list.len() < BYTES_MAX => format!("{list} {element}"),
        _ => element.clone(),
    };
    // The txn appends to both lists or to neither, and reads its own writes.
    let mut then: Vec<RequestOp> = (0..2).map(|at| RequestOp::Put(put(&keys[at], longer(at), None))).collect();
    then.push(RequestOp::Range(RangeRequest::new(key_of(&keys[0]))));
    let guards = [(keys[0].as_str(), guard(found[0].as_ref())), (keys[1].as_str(), guard(found[1].as_ref()))];
    client.guarded(&guards, then).await?;
    Ok(())
}
