//! Accounts whose sum never changes: transfers between two of them, and reads of all at one revision.

use quorate_core::request::{RangeRequest, RequestOp};

use super::{Client, Step, guard, prefix_of, put, text};

const ACCOUNTS: u64 = 8;
/// The initial balance of each account.
const BALANCE: i64 = 100;

pub(super) async fn step(client: &mut Client) -> Step<()> {
    if client.draw(3) == 0 {
        client.range(RangeRequest::new(prefix_of("bank/"))).await?;
        return Ok(());
    }
    let from = client.draw(ACCOUNTS);
    let to = (from + 1 + client.draw(ACCOUNTS - 1)) % ACCOUNTS;
    let keys = [from, to].map(|account| format!("bank/{account}"));
    let accounts = [client.get(&keys[0]).await?, client.get(&keys[1]).await?];
    let balance = |at: usize| accounts[at].as_ref().map_or(BALANCE, |kv| text(&kv.value).parse().unwrap_or(BALANCE));
    let amount = i64::try_from(client.draw(10)).expect("small");
    let then = vec![
        RequestOp::Put(put(&keys[0], (balance(0) - amount).to_string(), None)),
        RequestOp::Put(put(&keys[1], (balance(1) + amount).to_string(), None)),
    ];
    let guards = [(keys[0].as_str(), guard(accounts[0].as_ref())), (keys[1].as_str(), guard(accounts[1].as_ref()))];
    client.guarded(&guards, then).await?;
    Ok(())
}
