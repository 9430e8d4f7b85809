//! The forms in which the end of a request reaches the policy.
//!
//! A real endpoint may be a member, a proxy or etcd, and each has its own statuses for the same event. The simulator knows
//! the event, so it also checks the policy's conclusion. A write that takes effect twice would be too rare to wait for.

use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::client::{Kind, Outcome, Report, UNREACHABLE};
use quorate_member::status::{Code, Status};

use crate::plan::call::{Answer, CallError};
use crate::plan::draw::one_of;

/// The errors with which a member gives up a request that may still take effect.
const GIVEN_UP: [Error; 4] = [Error::Stopped, Error::Timeout, Error::TimeoutLeaderFailed, Error::TimeoutConnectionLost];

/// Returns the policy's conclusion from a failed attempt at a call.
pub(super) fn outcome_of_call(error: &CallError, kind: Kind, rng: &mut Rng) -> Outcome {
    // etcd's timeouts mean that the call's own deadline has passed, so they would end a read that must succeed.
    let Some(status) = draw_status(error, kind == Kind::Write, rng) else { return Outcome::NotExecuted };
    let outcome = Outcome::of_status(status.code, &status.message);
    assert!(outcome != Outcome::NotExecuted || !may_have_run(error), "a write would be repeated after {status:?}");
    assert!(outcome == Outcome::NotExecuted || !is_turned_away(error), "a write would fail after {status:?}");
    outcome
}

/// Returns the policy's conclusion from the answer to a probe.
pub(super) fn report_of_probe(answer: &Answer, rng: &mut Rng) -> Report {
    let status = match answer {
        // With authentication, a current member refuses the probe.
        Ok(_) if rng.chance(1, 8) => Error::UserEmpty.into(),
        Ok(_) if rng.chance(1, 8) => Error::PermissionDenied.into(),
        Ok(_) => return Report::Current,
        Err(error) => match draw_status(error, true, rng) {
            Some(status) => status,
            None => return Report::Broken,
        },
    };
    let report = Report::of_status(status.code, &status.message);
    let lacks_leader = status == Error::NoLeader.into();
    let is_wrong = match answer {
        Ok(_) => report != Report::Current,
        Err(error) => report == Report::Current && (lacks_leader || may_have_run(error) || is_turned_away(error)),
    };
    assert!(!is_wrong, "a probe that ends with {status:?} counts as {report:?}");
    report
}

/// Whether the request may have taken effect, although it has failed.
pub(super) fn may_have_run(error: &CallError) -> bool {
    match error {
        CallError::Status(status) => GIVEN_UP.map(Status::from).contains(status),
        CallError::Refused => false,
        CallError::Broken => true,
    }
}

/// Whether the endpoint has not looked at the request, and another endpoint may serve it.
fn is_turned_away(error: &CallError) -> bool {
    match error {
        CallError::Status(status) => status.message == UNREACHABLE || *status == Error::NotSupportedForLearner.into(),
        CallError::Refused => true,
        CallError::Broken => false,
    }
}

/// Draws the status that the transport returns for `error`. `None` stands for a request that it has not sent.
fn draw_status(error: &CallError, may_time_out: bool, rng: &mut Rng) -> Option<Status> {
    if may_time_out && may_have_run(error) && rng.chance(1, 4) {
        let code = one_of(rng, &[Code::Unknown, Code::Cancelled, Code::DeadlineExceeded]);
        return Some(Status::new(code, "context deadline exceeded"));
    }
    match error {
        // The code of a learner's refusal depends on etcd's version.
        CallError::Status(status) if *status == Error::NotSupportedForLearner.into() => {
            Some(Status::new(one_of(rng, &[status.code, Code::Unavailable]), status.message.as_str()))
        }
        CallError::Status(status) => Some(status.clone()),
        // A proxy answers in place of the member that has refused its connection.
        CallError::Refused => rng.chance(1, 4).then(|| Status::new(Code::Unavailable, UNREACHABLE)),
        CallError::Broken => Some(Status::new(Code::Unavailable, "error reading from server: EOF")),
    }
}
