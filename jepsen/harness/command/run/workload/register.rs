//! Reads, writes and compare-and-swap on a few keys.

use quorate_core::request::{Compare, CompareResult, CompareTarget, RangeRequest, RequestOp, TxnRequest};
use quorate_jepsen::history::Op;

use super::{Client, Step, blob, delete, key_of, put};

pub(super) async fn step(client: &mut Client) -> Step<()> {
    let key = format!("register/{}", client.draw(5));
    let value = client.draw(5).to_string();
    match client.draw(10) {
        0..4 => drop(client.get(&key).await?),
        4 => drop(client.range(RangeRequest { serializable: true, ..RangeRequest::new(key_of(&key)) }).await?),
        5..7 => drop(client.put(&key, value, None).await?),
        7 => drop(client.execute(Op::DeleteRange(delete(&key))).await?),
        _ => {
            let expected = blob(&client.draw(5).to_string());
            let target = CompareTarget::Value(expected);
            let compare = vec![Compare { range: key_of(&key), result: CompareResult::Equal, target }];
            let (success, failure) = (vec![RequestOp::Put(put(&key, value, None))], Vec::new());
            client.execute(Op::Txn(TxnRequest { compare, success, failure })).await?;
        }
    }
    Ok(())
}
