//! `restore`: replaces the data of a running cluster with a backup, or with a state from the archive.
//!
//! The command uploads the backup while the cluster keeps serving. It then pauses the cluster, saves the present state, and
//! commits. Only the commit changes any data, so the command can be killed at any time.

mod comparison;
mod plan;
mod revision;
mod snapshot;
mod source;
mod transfer;
mod undo_file;

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::Revision;
use quorate_member::client::restore::{self as calls, Ending, Error, Pause};
use serde::Serialize;
use tonic::{Code, Status};

use self::plan::{Plan, Present};
use self::snapshot::Snapshot;
use self::source::Source;
use self::undo_file::UndoFile;
use crate::client::Client;
use crate::commands::archive;
use crate::failure::{Failure, Kind, Result};
use crate::flags::{Args, Flag};
use crate::json::object;
use crate::line::definition::joined;
use crate::line::{Context, authenticated};
use crate::members::one_member;
use crate::print::{Show, Style, Text};
use crate::prompt::Fallback;
use crate::signals::ended;
use crate::{confirm, escape, shell};

const OWN_FLAGS: &[Flag] = &[
    Flag::uint(
        "bump-revision",
        "0",
        "continue at least this far above the backup's revision (chosen for you if omitted)",
    ),
    Flag::bool("dry-run", "make all checks, and only show what the restore would change"),
    Flag::bool("no-save", "do not save the present state, so that the restore cannot be undone"),
    Flag::duration(
        "pause",
        "",
        "pause the cluster for this long (if omitted, 20s to 1m if any client holds a lease or a watch)",
    ),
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
    let bump = revision::bump(args)?;
    let source = Source::of(name, args)?;
    let client = Arc::new(connect(context)?);
    let present = Present::read(&client).await?;
    if !present.is_awaiting && client.config().endpoints.len() > 1 {
        // This fails if the endpoints belong to several clusters.
        one_member::choose(&client).await?;
    }
    let undo_file = match present.is_awaiting || args.bool("no-save") {
        true => None,
        false => Some(UndoFile::check(args.string("save-dir").as_ref(), present.cluster)?),
    };
    let snapshot = source.open(args, &client, present.is_awaiting).await?;
    let calls = calls::Plan {
        id: random_id(),
        size: snapshot.size,
        only_checks: false,
        needs_awaiting: present.is_awaiting,
        lowest_revision: revision::lowest(&client, &snapshot, &present, bump).await?,
        replaces_users: args.bool("replace-users"),
        saves: undo_file.is_some(),
        pause: pause(args),
        call_timeout: client.config().command_timeout.unwrap_or(CALL_TIMEOUT),
    };

    let pause = check(&client, &snapshot, calls, args.bool("dry-run")).await?;
    let mut plan = Plan::new(name, &snapshot, &present, args, pause);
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
    let mut finished = transfer::run(&client, &snapshot, calls, undo_file, interrupted).await;
    let (revision, replaced_users) = match finished.ending.clone() {
        Ending::Done { revision, replaced_users } => (revision, replaced_users),
        Ending::Unchanged(error) => return Err(finished.failure(error).and("Nothing was changed.")),
        Ending::Unknown(error) => {
            return Err(Failure { kind: Kind::UnknownOutcome, ..finished.failure(error) }.and(
                "The cluster has either its previous data or the backup's. When it responds again, repeat the command.",
            ));
        }
        Ending::Checked { .. } => unreachable!("the plan is not only a check"),
    };
    if !present.is_awaiting && !pause.is_zero() {
        eprintln!(
            "Restart the programs that cache keys without a lock or a watch, because they cannot notice a restore."
        );
    }
    context.printer.show(&Report {
        program: context.invocation(),
        keys: snapshot.keys,
        revision,
        replaced_users,
        saved: finished.saved,
        // The v2 API has its own users, which a restore replaces unless they are in use.
        may_have_changed_users: replaced_users || snapshot.has_v2_auth,
    })
}

fn random_id() -> u64 {
    RandomState::new().hash_one(0).max(1)
}

fn pause(args: &Args) -> Pause {
    let given = args.is_given("pause").then(|| args.duration("pause"));
    given.map_or(Pause::DEFAULT, Pause::fixed)
}

/// Has the cluster make the checks of the restore `plan`, and returns the length of its pause.
async fn check(client: &Arc<Client>, snapshot: &Snapshot, plan: calls::Plan, is_dry_run: bool) -> Result<Duration> {
    let check = calls::Plan { id: random_id(), only_checks: true, ..plan };
    let mut finished = transfer::run(client, snapshot, check, None, std::future::pending::<()>()).await;
    match finished.ending.clone() {
        Ending::Checked { pause, chunk_bytes_max } => match &snapshot.largest {
            Some((key, bytes)) if *bytes as u64 > chunk_bytes_max => Err(Failure::error(format!(
                "the backup's key {} needs a request of {bytes} bytes, which the members refuse. Start them with \
                 --max-request-bytes {bytes}",
                escape::name(key)
            ))),
            _ => Ok(pause),
        },
        // The restore itself makes the members' checks too.
        Ending::Unchanged(Error::Busy) if !is_dry_run => {
            eprintln!("Another restore is in progress, or its command has died. This one ends it.");
            Ok(plan.pause.with_sessions)
        }
        Ending::Unchanged(error @ Error::Busy) => {
            Err(Failure::error(error).and("If its command has died, the cluster ends it after about a minute."))
        }
        Ending::Unchanged(error) | Ending::Unknown(error) => Err(finished.failure(error).and("Nothing was changed.")),
        Ending::Done { .. } => unreachable!("a check commits nothing"),
    }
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

/// Explains why the cluster has refused a call of the restore.
fn refusal(status: Status) -> Failure {
    match status.code() {
        Code::Unimplemented => Failure::error(
            "the cluster runs etcd or Quorate 0.5.0 or earlier, which this command cannot restore. Upgrade it, or start \
             empty members of this version with --await-restore",
        ),
        Code::PermissionDenied => Failure::from(status).and("A restore needs a user with the role root."),
        Code::DataLoss => Failure::from(status).and(
            "A cluster with a CORRUPT alarm cannot be restored in place. Start its members on empty directories with \
             --await-restore, and repeat the command.",
        ),
        Code::DeadlineExceeded => Failure::error(format!("the cluster has not responded ({})", status.message()))
            .and("A restore needs a quorum. If most members are lost, start empty ones with --await-restore.")
            .because(status),
        Code::FailedPrecondition | Code::ResourceExhausted => Failure::refused(status.message()),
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
    revision: Revision,
    replaced_users: bool,
    /// The file with the previous state.
    saved: Option<PathBuf>,
    may_have_changed_users: bool,
}

impl Show for Report {
    fn simple(&self, _style: Style, out: &mut Text) {
        out.line(format!("Restored {}. The cluster is at revision {}.", count_keys(self.keys), self.revision));
        if let Some(saved) = &self.saved {
            let (file, users) =
                (saved.to_string_lossy(), if self.may_have_changed_users { " --replace-users" } else { "" });
            out.line(format!("To undo this, run: {} restore {}{users}", self.program, shell::word(&file)));
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let saved = self.saved.as_ref().map(|path| path.to_string_lossy());
        Some(object! { keys: self.keys, revision: self.revision.0, replaced_users: self.replaced_users, saved? })
    }
}
