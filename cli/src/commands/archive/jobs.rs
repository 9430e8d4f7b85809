//! `archive base` and `archive expire`, which the cluster's leader carries out, and `archive end-encryption`.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quorate_api::quorate::archive::v1::{
    ArchivePolicyRequest, ArchivePolicyResponse, EndEncryptionRequest, JobResponse,
};
use quorate_member::archive::{Job, WallTime};
use tonic::Code;

use crate::client::Client;
use crate::doctor::{Cluster, Member};
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::json::object;
use crate::line::Context;
use crate::members::examine::examine_after_election;
use crate::print::Done;
use crate::progress::Progress;

pub(crate) const EXPIRE_FLAGS: &[Flag] = &[Flag::bool("dry-run", "only count the expired objects")];

/// `archive base`.
pub(crate) async fn base(context: &Context) -> Result<()> {
    let JobResponse { timeline, base_revision, .. } = order(context, Job::Base).await?;
    context.printer.show(&Done {
        text: format!("Stored a base of revision {base_revision} in timeline {timeline}"),
        json: object! { timeline?, revision: base_revision },
    })
}

/// `archive expire`.
pub(crate) async fn expire(context: &Context) -> Result<()> {
    let now = WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    if context.args.bool("dry-run") {
        return preview(context, now).await;
    }
    let JobResponse { timeline, deleted, .. } = order(context, Job::Expire(now)).await?;
    context.printer.show(&Done {
        text: format!("Deleted {deleted} object{} from timeline {timeline}", if deleted == 1 { "" } else { "s" }),
        json: object! { timeline?, deleted },
    })
}

async fn preview(context: &Context, now: WallTime) -> Result<()> {
    let JobResponse { timeline, deleted, kept_revision, kept_time, .. } = order(context, Job::Preview(now)).await?;
    let mut text =
        format!("Would delete {deleted} object{} from timeline {timeline}", if deleted == 1 { "" } else { "s" });
    let mut first = None;
    if kept_revision > 0 {
        let time = WallTime(kept_time).to_string();
        text += &format!(", which would then start at revision {kept_revision} ({time})");
        first = Some(object! { revision: kept_revision, time });
    }
    context.printer.show(&Done { text, json: object! { timeline?, expired: deleted, first? } })
}

/// `archive end-encryption`.
pub(crate) async fn end_encryption(context: &Context) -> Result<()> {
    context.no_arguments("archive end-encryption takes no URL: name the cluster with --endpoints")?;
    context.check_format()?;
    context.client()?.silent().end_encryption(EndEncryptionRequest {}).await.map_err(|status| match status.code() {
        Code::Unimplemented => Failure::error("the member runs etcd or an older Quorate, which lacks this command"),
        Code::FailedPrecondition => Failure::error(status.message()),
        _ => status.into(),
    })?;
    context.printer.show(&Done {
        text: "New objects are not encrypted. Keep any private keys until the earlier objects have expired.".to_owned(),
        json: object! { encrypted: false },
    })
}

async fn order(context: &Context, job: Job) -> Result<JobResponse> {
    context.no_arguments(&format!("{} takes no URL: name the cluster with --endpoints", context.command.name))?;
    context.check_format()?;
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let _progress = Progress::endless("waiting for the leader");
    let (cluster, _) = examine_after_election(&client).await?;
    let leader = cluster.leader().and_then(|(id, _)| cluster.members.iter().find(|member| member.id == id));
    let no_leader = || format!("cannot find the cluster's leader: run \"{} doctor\"", context.invocation());
    let leader = leader.ok_or_else(|| Failure::error(no_leader()))?;
    let failure = |problem: &str| Failure::error(format!("the leader {} {problem}", leader.label()));
    let answer = leader.answer.as_ref().map_err(|cause| failure(&cause.problem))?;

    let one = client.at(&answer.endpoint).silent();
    let one = if context.args.is_given("command-timeout") { one } else { one.without_timeout() };
    let response = one.archive_job(job).await.map_err(|status| match (status.code(), &answer.quorate) {
        (Code::Unimplemented, None) => failure("runs etcd, which has no archive"),
        (Code::Unimplemented, Some(_)) => failure("runs an older version of Quorate, which lacks this command"),
        (Code::FailedPrecondition | Code::Aborted, _) => failure(&format!("reports: {}", status.message())),
        (Code::DeadlineExceeded | Code::Unavailable, _) => {
            failure(&format!("has not reported a result, but may still finish: {}", status_text(&status)))
        }
        _ => status.into(),
    })?;
    if job == Job::Base {
        match client.at(&answer.endpoint).silent().archive_policy(ArchivePolicyRequest {}).await {
            Ok(settings) => check_keys(&settings, &cluster, leader.id)?,
            // Such a version always uses the keys in its flag.
            Err(status) if status.code() == Code::Unimplemented => {}
            Err(status) => {
                return Err(failure(&format!(
                    "has stored a base, but not reported its keys: {}",
                    status_text(&status)
                )));
            }
        }
    }
    Ok(response)
}

/// Fails if a voter was given other keys than those in use, because an operator may discard the old key next.
fn check_keys(settings: &ArchivePolicyResponse, cluster: &Cluster, leader: u64) -> Result<()> {
    let Some(policy) = &settings.policy else { return Ok(()) };
    let declared = |id| settings.declared.get(&id).map(|it| &it.recipients);
    // A leader uses a first key before the policy has it.
    let in_use = declared(leader).filter(|_| policy.recipients.is_empty()).unwrap_or(&policy.recipients);
    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    if let Some(wanted) = voters().filter_map(|it| declared(it.id)).find(|keys| !keys.is_empty() && *keys != in_use) {
        let [given, others] = [true, false].map(|has_keys| {
            let members = voters().filter(|it| (declared(it.id) == Some(wanted)) == has_keys);
            Vec::from_iter(members.map(Member::label)).join(", ")
        });
        let advice = if others.is_empty() {
            "The keys are just changing, so try again".to_owned()
        } else {
            format!(
                "The keys change once all voters agree, so restart {others} with the same flag, or remove any lost member"
            )
        };
        return Err(Failure::error(format!(
            "the base is stored, but is not encrypted for the --archive-recipients of {given}. {advice}"
        )));
    }
    if cluster.members.iter().filter_map(|it| declared(it.id)).any(|keys| keys != in_use) {
        eprintln!("Warning: the base gets the cluster's keys, which differ from a member's flags. Run \"doctor\".");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_api::quorate::archive::v1::Settings;
    use quorate_doctor::cause::Cause;

    use super::*;

    #[test]
    fn a_base_fails_while_a_voter_has_other_keys() {
        let keys =
            |text: &str| Settings { recipients: text.split_whitespace().map(str::to_owned).collect(), retention_ms: 0 };
        let member =
            |id| Member { id, name: format!("m{id}"), is_learner: id == 3, answer: Err(Cause::of_own_error("silent")) };
        let cluster = Cluster {
            id: 1,
            members: (1..=3).map(member).collect(),
            endpoints: Vec::new(),
            alarms: Vec::new(),
            data_loss: None,
        };
        // The flags are those of the leader, another voter and a learner.
        for (policy, flags, succeeds) in [
            ("new", ["new", "new", "old"], true),
            ("old", ["new", "old", "new"], false),
            ("old", ["old", "new", "old"], false),
            ("leaked new", ["new", "leaked new", "new"], false),
            ("", ["new", "", ""], true),
            ("", ["", "new", ""], false),
            ("old", ["", "", ""], true),
        ] {
            let declared = (1..).zip(flags.map(keys)).collect();
            let settings = ArchivePolicyResponse { policy: Some(keys(policy)), declared, ..Default::default() };
            assert_eq!(check_keys(&settings, &cluster, 1).is_ok(), succeeds, "{policy} {flags:?}");
        }
    }
}
