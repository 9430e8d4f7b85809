//! A lock with fencing tokens. Each holder gets a greater token than all earlier holders.

use super::{Effect, Spec};

/// The specification of a lock that is initially free.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lock;

/// A call on the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// A client acquired the lock.
    Acquire {
        /// The client.
        client: u64,
        /// The fencing token, or `None` if the lock issues no tokens.
        token: Option<i64>,
    },
    /// This client released the lock.
    Release(u64),
}

impl Spec for Lock {
    type Op = Op;
    /// The holder, and the last token.
    type State = (Option<u64>, Option<i64>);
    type Partition = ();

    fn initial(&self) -> Self::State {
        (None, None)
    }

    fn partition(&self, _: &Op) {}

    fn step(&self, (holder, last): &Self::State, op: &Op) -> Effect<Self::State> {
        match *op {
            Op::Acquire { client, token } if holder.is_none() && (token.is_none() || token > *last) => {
                Effect::To((Some(client), token.or(*last)))
            }
            Op::Release(client) if *holder == Some(client) => Effect::To((None, *last)),
            _ => Effect::Wrong,
        }
    }
}
