//! Why a step of `reclaim` has not succeeded.

use quorate_core::error::Error;
use quorate_member::status::Reason;
use tonic::Status;

use crate::cause::{DISK_SPACE, MEMORY};
use crate::client::may_pass;
use crate::doctor::{Member, disk_shortage, memory_shortage};
use crate::failure::{Failure, status_text};
use crate::go::format_size;

pub(super) type Attempted<T> = Result<T, Obstacle>;

#[derive(Debug)]
pub(super) struct Obstacle {
    pub(super) text: String,
    /// Whether another attempt may succeed without the user's help.
    pub(super) may_pass: bool,
    /// Whether the store is too large for a quota, a disk or a member's memory.
    pub(super) is_limit: bool,
}

impl Obstacle {
    pub(super) fn passing(text: String) -> Self {
        Self { text, may_pass: true, is_limit: false }
    }

    /// Returns why `member` does not serve, or which resource it lacks.
    pub(super) fn of_member(member: &Member) -> Option<Self> {
        let (problem, is_limit) = match &member.answer {
            Ok(answer) => (format!("is {}", disk_shortage(&answer.status).or(memory_shortage(&answer.status))?), true),
            Err(cause) => (cause.problem.clone(), matches!(cause.kind, DISK_SPACE | MEMORY)),
        };
        Some(Self { text: format!("{} {problem}", member.label()), may_pass: true, is_limit })
    }

    /// Describes a quota that is used up. Waiting does not help, because a compaction frees the quota at once.
    pub(super) fn of_quota(member: &Member, used_bytes: u64, quota_bytes: u64) -> Self {
        let (name, used, quota) = (member.label(), format_size(used_bytes), format_size(quota_bytes));
        let text = format!("{name} uses {used}, and its quota is {quota}");
        Self { text, may_pass: false, is_limit: true }
    }

    /// Describes a learner that runs etcd and has outgrown its quota, so that it would raise the alarm at the next put.
    pub(super) fn of_full_learner(member: &Member) -> Self {
        let text = format!(
            "the learner {} has used up its quota, and etcd does not defragment a running learner: remove it, or stop it and \
             run \"etcdutl defrag\"",
            member.label()
        );
        Self { text, may_pass: false, is_limit: false }
    }

    /// Describes an `endpoint` that leads to other members besides `member`.
    pub(super) fn of_balancer(member: &Member, endpoint: &str) -> Self {
        let text = format!(
            "{endpoint} does not always lead to {}, so it is probably a load balancer: pass each member's own endpoint",
            member.label()
        );
        Self { text, may_pass: false, is_limit: false }
    }

    /// Describes a NOSPACE alarm that has been raised again during the test.
    pub(super) fn of_new_alarm(name: &str) -> Self {
        Self { text: format!("{name} has raised the NOSPACE alarm again"), may_pass: false, is_limit: true }
    }

    /// Describes the failure of a call, with which `member` was asked to do `what`.
    pub(super) fn of_call(member: &Member, what: &str, status: &Status) -> Self {
        let is_limit =
            matches!(Reason::within(status.message()), Reason::Error(Error::NoSpace) | Reason::ShortOfMemory);
        let text = format!("{} did not {what}: {}", member.label(), status_text(status));
        Self { text, may_pass: is_limit || may_pass(status), is_limit: is_limit || exceeds_prefix_quota(status) }
    }
}

pub(super) fn exceeds_prefix_quota(status: &Status) -> bool {
    Reason::of(status.message()) == Reason::PrefixQuota
}

impl From<Failure> for Obstacle {
    fn from(failure: Failure) -> Self {
        Self { text: failure.message.unwrap_or_default(), may_pass: false, is_limit: false }
    }
}
