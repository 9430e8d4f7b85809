//! `restore`: replaces the data of a running cluster with a backup, or with a state from the archive.
//!
//! The command uploads the backup while the cluster keeps serving, saves the present state, and then commits. Only the
//! commit changes any data, so the command can be killed at any time.

mod comparison;
mod plan;
mod snapshot;
mod source;
mod transfer;
mod undo_file;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status};

use self::plan::{Plan, Present};
use self::source::Source;
use self::transfer::{Done, Outcome, Transfer};
use self::undo_file::UndoFile;
use crate::client::Client;
use crate::commands::definition::joined;
use crate::commands::{Context, archive, authenticated, one_member};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::json::{self, Object};
use crate::print::{Show, Style, Text};
use crate::progress::Progress;
use crate::prompt::Fallback;
use crate::signals::ended;
use crate::{confirm, shell};

const OWN_FLAGS: &[Flag] = &[
    Flag::bool("dry-run", "only show what the restore would change"),
    Flag::bool("no-save", "do not save the present state, so that the restore cannot be undone"),
    Flag::bool("replace-users", "use the backup's users and roles even if authentication is enabled"),
    Flag::string("save-dir", ".", "directory in which to save the present state"),
    confirm::YES,
];
pub(super) const FLAGS: &[Flag] =
    &joined::<{ OWN_FLAGS.len() + archive::EXPORT_FLAGS.len() }>(OWN_FLAGS, archive::EXPORT_FLAGS);

/// The default timeout of each call. It leaves time for an election, and for the first start of a new cluster.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// `restore`.
pub(super) async fn restore(context: &Context) -> Result<()> {
    let args = &context.args;
    let name = context.only_argument("restore expects one argument: a backup file, or the URL of an archive")?;
    context.check_format()?;
    if args.bool("no-save") && args.is_given("save-dir") {
        return Err(Failure::bad_args("--no-save and --save-dir exclude each other"));
    }
    let source = Source::of(name, args)?;
    let client = Arc::new(connect(context)?);
    let present = Present::read(&client).await?;
    if !present.is_awaiting && client.config().endpoints.len() > 1 {
        // This fails if the endpoints belong to several clusters.
        one_member::choose(&client).await?;
    }
    let undo_file = match present.is_awaiting || args.bool("no-save") || args.bool("dry-run") {
        true => None,
        false => Some(UndoFile::prepare(args.string("save-dir").as_ref(), present.cluster)?),
    };
    let snapshot = source.open(args, &client, present.is_awaiting).await?;

    let mut plan = Plan::new(name, &snapshot, &present, args);
    // The comparison reads all keys, which would only delay a restore that is already confirmed.
    if !present.is_awaiting && (args.bool("dry-run") || !confirm::is_given(args)) {
        plan.comparison = Some(comparison::compare(&client, &snapshot, present.keys).await?);
    }
    if args.bool("dry-run") {
        return context.printer.show(&plan);
    }
    plan.lines().iter().for_each(|line| eprintln!("{line}"));
    if !present.is_awaiting {
        let copy = if undo_file.is_some() { "after saving it to a file" } else { "without saving it" };
        confirm::ask(args, &format!("this replaces all data of cluster {:x}, {copy}", present.cluster))?;
    }

    let interrupted = ended()?;
    snapshot.leave_signals_to_the_command();
    let mut transfer = Transfer::new(Arc::clone(&client));
    let mut saved = None;
    let steps = async {
        transfer.begin(&snapshot, present.is_awaiting).await?;
        transfer.upload(&snapshot).await?;
        // Saving comes last, because the writes between the save and the commit are in no file.
        if let Some(undo_file) = undo_file {
            let _renewal = transfer.keep_alive();
            saved = Some(undo_file.save(&client).await?);
        }
        transfer.commit(&snapshot, args.bool("replace-users")).await
    };
    let result = tokio::select! {
        result = steps => result,
        _ = interrupted => Err(Failure::interrupted("interrupted")),
    };
    let done = match result {
        Ok(done) => done,
        Err(failure) => settle(&transfer, failure).await?,
    };
    // The v2 API has its own users, which a restore replaces unless they are in use.
    let may_have_changed_users = done.replaced_users || snapshot.has_v2_auth;
    let report = Report { program: context.invocation(), keys: snapshot.keys, done, saved, may_have_changed_users };
    context.printer.show(&report)
}

/// Keeps the password prompt from reading a backup on stdin.
pub(super) fn prompt(args: &Args) -> Option<Fallback> {
    args.positional().iter().any(|name| source::is_piped(name)).then_some(Fallback::Terminal)
}

fn connect(context: &Context) -> Result<Client> {
    let mut config = context.config()?;
    if !context.args.is_given("command-timeout") {
        config.command_timeout = Some(CALL_TIMEOUT);
    }
    // The members have their own limit, and a backup may hold values that need a raised one.
    if !context.args.is_given("max-request-bytes") {
        config.max_request_bytes = usize::MAX;
    }
    Ok(authenticated(config)?.silent())
}

/// Ends a restore after `failure`, and adds its outcome to the failure. Succeeds if it was committed after all.
async fn settle(transfer: &Transfer, failure: Failure) -> Result<Done> {
    let _progress = Progress::endless("ending the restore");
    match transfer.end().await {
        Outcome::Done(done) => Ok(done),
        Outcome::Unchanged => Err(failure.and("Nothing was changed.")),
        Outcome::Unknown => Err(Failure::unknown_outcome(failure.message.unwrap_or_default()).and(
            "The cluster has either its previous data or the backup's. When it responds again, repeat the command.",
        )),
    }
}

/// Explains why the cluster has refused a call of the restore.
fn refusal(status: Status) -> Failure {
    match status.code() {
        Code::Unimplemented => Failure::error(
            "the cluster runs etcd or Quorate 0.4.0 or earlier, which cannot restore while it runs. Upgrade it, or start \
             empty members with --await-restore",
        ),
        Code::PermissionDenied => Failure::from(status).and("A restore needs a user with the role root."),
        Code::DataLoss => Failure::from(status).and(
            "A cluster with a CORRUPT alarm cannot be restored in place. Start its members on empty directories with \
             --await-restore, and repeat the command.",
        ),
        Code::DeadlineExceeded => Failure::error(format!("the cluster has not responded ({})", status.message()))
            .and("A restore needs a quorum. If most members are lost, start empty ones with --await-restore."),
        Code::FailedPrecondition | Code::ResourceExhausted => Failure::error(status.message()),
        _ => status.into(),
    }
}

/// Returns `1 key` or `3 keys`.
fn count_keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// The output of a successful restore.
struct Report {
    program: String,
    keys: u64,
    done: Done,
    /// The file with the previous state.
    saved: Option<PathBuf>,
    may_have_changed_users: bool,
}

impl Show for Report {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("Restored {}. The cluster is at revision {}.", count_keys(self.keys), self.done.revision));
        if let Some(saved) = &self.saved {
            let (file, users) =
                (saved.to_string_lossy(), if self.may_have_changed_users { " --replace-users" } else { "" });
            out.line(format!("To undo this, run: {} restore {}{users}", self.program, shell::word(&file)));
        }
    }

    fn json(&self, _style: Style) -> Option<String> {
        let object = Object::new().raw("keys", self.keys).raw("revision", self.done.revision);
        let saved = self.saved.as_ref().map(|path| json::string(&path.to_string_lossy()));
        Some(object.raw("replaced_users", self.done.replaced_users).some("saved", saved).build())
    }
}
