//! `transfer`: the answer to a request to transfer leadership is true, also during faults. That a transfer succeeds on a
//! healed cluster is the promise `availability`.

use quorate_core::NodeId;
use quorate_core::error::Error;
use quorate_core::raft::{Role, Status};
use quorate_core::replica::Response;

use super::{Verdict, Violation};

/// A member's answer to a request to transfer leadership.
#[derive(Clone, Debug)]
pub struct TransferAnswer {
    /// The member that was to lead.
    pub to: NodeId,
    /// The answer.
    pub answer: Result<Response, Error>,
    /// Each status that the member had during the turn in which it answered.
    pub statuses: Vec<Status>,
}

/// Checks an answer of the member on machine `member`.
///
/// # Errors
/// No status of the member justifies the answer.
pub fn check(member: usize, TransferAnswer { to, answer, statuses }: &TransferAnswer) -> Verdict {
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
    let text = format!("member {member} answers {answer:?} to a transfer to {to}, and has had {statuses:?}");
    Err(Violation::new("transfer", text))
}
