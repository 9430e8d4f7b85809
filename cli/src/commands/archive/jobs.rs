//! `archive base` and `archive expire`, which the cluster's leader carries out, and `archive end-encryption`.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quorate_api::quorate::archive::v1::{ArchivePolicyRequest, EndEncryptionRequest, JobResponse};
use quorate_member::archive::{Job, WallTime};
use tonic::Code;

use crate::commands::examine::{examine_all, only_cluster};
use crate::commands::{Context, client_of};
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::json::Object;
use crate::print::{Show, Style, Text};
use crate::progress::Progress;

pub(crate) const EXPIRE_FLAGS: &[Flag] = &[Flag::bool("dry-run", "only count the expired objects")];

/// `archive base`.
pub(crate) async fn base(context: &Context) -> Result<()> {
    let JobResponse { timeline, base_revision, .. } = order(context, Job::Base).await?;
    context.printer.show(&Done {
        text: format!("Stored a base of revision {base_revision} in timeline {timeline}"),
        json: Object::new().string("timeline", &timeline).raw("revision", base_revision).build(),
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
        json: Object::new().string("timeline", &timeline).raw("deleted", deleted).build(),
    })
}

async fn preview(context: &Context, now: WallTime) -> Result<()> {
    let JobResponse { timeline, deleted, kept_revision, kept_time, .. } = order(context, Job::Preview(now)).await?;
    let mut text =
        format!("Would delete {deleted} object{} from timeline {timeline}", if deleted == 1 { "" } else { "s" });
    let mut json = Object::new().string("timeline", &timeline).raw("expired", deleted);
    if kept_revision > 0 {
        let time = WallTime(kept_time).to_string();
        text += &format!(", which would then start at revision {kept_revision} ({time})");
        json = json.raw("first", Object::new().raw("revision", kept_revision).string("time", &time).build());
    }
    context.printer.show(&Done { text, json: json.build() })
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
        json: Object::new().raw("encrypted", false).build(),
    })
}

async fn order(context: &Context, job: Job) -> Result<JobResponse> {
    context.no_arguments(&format!("{} takes no URL: name the cluster with --endpoints", context.command.name))?;
    context.check_format()?;
    let client = Arc::new(client_of(context.config()?)?.silent());
    let _progress = Progress::endless("waiting for the leader");
    let cluster = only_cluster(examine_all(&client).await.0)?;
    let leader = cluster.leader().and_then(|(id, _)| cluster.members.iter().find(|member| member.id == id));
    let no_leader = || format!("cannot find the cluster's leader: run \"{} doctor\"", context.invocation());
    let leader = leader.ok_or_else(|| Failure::error(no_leader()))?;
    let failure = |problem: &str| Failure::error(format!("the leader {} {problem}", leader.label()));
    let answer = leader.answer.as_ref().map_err(|cause| failure(&cause.problem))?;

    let one = client.at(&answer.endpoint).silent();
    if job == Job::Base {
        // An operator who rotates a key may discard the old one next.
        let settings = one.archive_policy(ArchivePolicyRequest {}).await.unwrap_or_default();
        let declared = || cluster.members.iter().filter_map(|member| settings.declared.get(&member.id));
        if settings.policy.is_some_and(|policy| declared().any(|it| it.recipients != policy.recipients)) {
            eprintln!("Warning: the base gets the cluster's keys, which differ from a member's flags. Run \"doctor\".");
        }
    }
    let one = if context.args.is_given("command-timeout") { one } else { one.without_timeout() };
    one.archive_job(job).await.map_err(|status| match (status.code(), &answer.quorate) {
        (Code::Unimplemented, None) => failure("runs etcd, which has no archive"),
        (Code::Unimplemented, Some(_)) => failure("runs an older version of Quorate, which lacks this command"),
        (Code::FailedPrecondition | Code::Aborted, _) => failure(&format!("reports: {}", status.message())),
        (Code::DeadlineExceeded | Code::Unavailable, _) => {
            failure(&format!("has not reported a result, but may still finish: {}", status_text(&status)))
        }
        _ => status.into(),
    })
}

struct Done {
    text: String,
    json: String,
}

impl Show for Done {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(self.text.clone());
    }

    fn json(&self, _style: Style) -> Option<String> {
        Some(self.json.clone())
    }
}
