//! Elements that are added once, and read all together.

use quorate_core::Revision;
use quorate_core::request::{RangeRequest, RequestOp};
use quorate_jepsen::history::Op;

use super::{Client, Step, delete, prefix_of, put, text};

/// Elements beyond this number are removed, so that reads stay cheap.
const ELEMENTS_MAX: usize = 200;

pub(super) async fn step(client: &mut Client) -> Step<()> {
    if client.draw(4) > 0 {
        let key = format!("set/{}", client.unique());
        client.guarded(&[(&key, Revision(0))], vec![RequestOp::Put(put(&key, String::new(), None))]).await?;
        return Ok(());
    }
    let elements = client.range(RangeRequest::new(prefix_of("set/"))).await?.kvs;
    for kv in elements.iter().skip(ELEMENTS_MAX) {
        client.execute(Op::DeleteRange(delete(&text(&kv.key)))).await?;
    }
    Ok(())
}
