//! `transfer`: the response to a leadership transfer is correct, even during faults. The `availability` oracle checks
//! that a transfer succeeds on a healed cluster.

use quorate_core::error::Error;
use quorate_core::raft::{Role, Status};
use quorate_core::replica::io::Response;

use super::{Oracle, Verdict};
use crate::devices::name::Name;
pub(crate) use crate::env::member::TransferAnswer;

/// Checks an answer of the member on machine `member`.
///
/// # Errors
/// No status of the member justifies the answer.
pub(crate) fn check(member: usize, TransferAnswer { to, answer, statuses }: &TransferAnswer) -> Verdict {
    let justifies = |status: &Status| match answer {
        Ok(Response::Transferred) => status.leader == Some(*to),
        Err(Error::NotLeader) => status.role != Role::Leader,
        Err(Error::BadLeaderTransferee) => !status.config.voters.contains_key(to),
        // Faults may delay a transfer, overload the member or damage its state.
        Err(Error::TimeoutLeaderTransfer | Error::TooManyRequests | Error::Stopped) => true,
        _ => false,
    };
    if statuses.iter().any(justifies) {
        return Ok(());
    }
    let text = format!(
        "{member} answers {answer:?} to a transfer to {to:?}, but its statuses were {statuses:?}",
        member = Name(member)
    );
    Err(Oracle::Transfer.violation(text))
}
