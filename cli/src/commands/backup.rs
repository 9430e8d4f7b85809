//! `snapshot save`, for a single backup or for backups on a schedule.

mod attempts;
mod directory;
mod retention;
mod schedule;

use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use tonic::Code;

pub(super) use self::directory::{cluster_of, file_name};
use self::schedule::Schedule;
use crate::atomic_file::part_of;
use crate::cause::tell_why_waiting;
use crate::client::Client;
use crate::download::{DownloadError, Draft, is_stream, save_to_stream};
use crate::failure::{Failure, Kind, Result};
use crate::flags::{Args, Flag};
use crate::line::Context;
use crate::members::one_member::{self, CONFIRMATION_TIMEOUT, current_header};
use crate::print::write_stdout;
use crate::prompt::Fallback;
use crate::signals::{end_by, interrupted};
use crate::tool::Tool;
use crate::{go, progress};

pub(super) const FLAGS: &[Flag] = &[
    Flag::string(
        "consistency",
        "l",
        "l saves only a state that is confirmed as current; s saves one member's view without a quorum",
    ),
    Flag::duration("every", "0s", "save backups into a directory at this interval, until interrupted"),
    Flag::uint("keep", "0", "number of backups to keep with --every or --once (0 keeps all)"),
    Flag::bool("once", "save one backup into a directory as --every does, and exit"),
    Flag::bool("replace", "replace an existing backup even if it has newer or unrelated data"),
];

/// How long a member may take to confirm that it is current. It leaves time for an election.
pub(super) const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// The warning about a backup that was saved during a CORRUPT alarm.
const DOUBTFUL: &str = "Warning: the cluster has a CORRUPT alarm, so this backup may have wrong data. Keep the backups from \
                        before the alarm, and see docs/operations/recovery.md#corrupt-alarm.";

/// How a single backup finds out whether its data is current.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consistency {
    /// The member must confirm that with a quorum.
    Linearizable,
    /// The user has asked for one member's view.
    Serializable,
    /// The member is asked after the download, and need not confirm it, because etcdctl works without a quorum.
    Etcdctl,
}

/// A snapshot that has been downloaded.
struct Download<'a> {
    /// The file that does not have its name yet, or `None` if the snapshot went to a stream.
    draft: Option<Draft<'a>>,
    /// The revision that the snapshot must have.
    revision: Option<i64>,
    /// The server's storage version, which may be empty.
    version: String,
}

/// `snapshot save`.
pub(super) async fn save(context: &Context) -> Result<()> {
    let schedule = |flag: &str| {
        Schedule::new(
            context,
            context.only_argument(&format!("snapshot save {flag} expects one argument <directory>"))?,
        )
    };
    let is_serializable = match context.args.string("consistency") {
        "l" => false,
        "s" => true,
        other => return Err(Failure::bad_feature(format!("unknown consistency flag {}", go::quote(other.as_bytes())))),
    };
    match (context.args.is_given("every"), context.args.bool("once")) {
        (true, false) | (false, true) if is_serializable || context.args.bool("replace") => {
            Err(Failure::bad_args("--consistency s and --replace cannot be used with --every or --once"))
        }
        (true, true) => Err(Failure::bad_args("--every and --once cannot be used together")),
        (true, false) => schedule("--every")?.run().await,
        (false, true) => schedule("--once")?.run_once().await,
        (false, false) => save_file(context, is_serializable).await,
    }
}

/// Saves the state of one member. Under the name etcdctl, the user must choose the member.
async fn save_file(context: &Context, is_serializable: bool) -> Result<()> {
    let path = context.only_argument("snapshot save expects one argument <filename>")?;
    if context.args.is_given("keep") {
        return Err(Failure::bad_args("--keep requires --every, which sets the interval between backups, or --once"));
    }
    let mut client = context.client_without_timeout()?.silent();
    let has_choice = client.config().endpoints.len() > 1;
    if has_choice && context.program.tool != Tool::Quoratectl {
        let text = "snapshot must be requested to one selected node, not multiple";
        return Err(Failure::interrupted(format!("{text} [{}]", client.config().endpoints.join(" "))));
    }
    let consistency = if is_serializable {
        Consistency::Serializable
    } else if context.program.tool == Tool::Quoratectl || context.args.is_given("consistency") {
        Consistency::Linearizable
    } else {
        Consistency::Etcdctl
    };
    let limit = client.config().command_timeout.unwrap_or(Duration::MAX);
    let interrupted = interrupted()?;
    let is_stream = is_stream(path.as_ref());
    let saving = async {
        let downloading = async {
            if has_choice {
                client = one_member::choose(&client).await?;
                eprintln!("Saving the snapshot of {}.", client.config().endpoints[0]);
            }
            download(&client, path.as_ref(), consistency).await.map_err(failed)
        };
        let downloaded = tokio::time::timeout(limit, downloading).await;
        let download = downloaded.map_err(|_| Failure::of_call(Kind::Interrupted, client.timed_out()))??;
        publish(&client, download, consistency, context.args.bool("replace")).await.map_err(failed)
    };
    let version = tokio::select! {
        saved = saving => saved?,
        signal = interrupted => return Err(end_by(signal)),
    };
    let mut text = format!("Snapshot saved at {path}\n");
    if !version.is_empty() {
        text += &format!("Server version {version}\n");
    }
    if is_serializable {
        text += "This is one member's view, and may lack acknowledged writes\n";
    }
    if is_stream {
        // Report on stderr, because the snapshot may have been written to stdout.
        eprint!("{text}");
        return Ok(());
    }
    write_stdout(text.as_bytes())
}

fn failed(error: DownloadError) -> Failure {
    let failure = Failure::interrupted(&error);
    match error {
        DownloadError::Call(status) | DownloadError::Unconfirmed(status) => failure.because(status),
        DownloadError::IsDirectory(_) => {
            failure.hint("Pass a file name, or add --every 1h to save hourly backups into this directory.".to_owned())
        }
        _ => failure,
    }
}

/// Whether `path` is a terminal that a person reads. A pipe is not opened, because its reader would then see an end.
fn is_terminal(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.file_type().is_char_device())
        && std::fs::File::options().write(true).open(path).is_ok_and(|device| crate::terminal::is_read_on(&device))
}

/// Downloads a snapshot for `path`. An existing file is not changed yet.
async fn download<'a>(
    client: &Client,
    path: &'a Path,
    consistency: Consistency,
) -> std::result::Result<Download<'a>, DownloadError> {
    if is_terminal(path) {
        let error = std::io::Error::other("a snapshot is binary: redirect the output, or give a file name");
        return Err(DownloadError::Open(path.to_owned(), error));
    }
    let mut draft = (!is_stream(path)).then(|| Draft::create(part_of(path), path)).transpose()?;
    let revision = if consistency == Consistency::Linearizable { Some(current_revision(client).await?) } else { None };
    let version = match &mut draft {
        Some(draft) => draft.fill(client, None).await?,
        None => save_to_stream(client, path).await?,
    };
    Ok(Download { draft, revision, version })
}

/// Gives the downloaded file its name, and returns the server's storage version. Unless the user has said that it
/// `may_replace` any file, this fails if the name belongs to a better backup.
async fn publish(
    client: &Client,
    Download { draft, revision, version }: Download<'_>,
    consistency: Consistency,
    may_replace: bool,
) -> std::result::Result<String, DownloadError> {
    let is_cut_off = consistency == Consistency::Etcdctl && is_cut_off(client).await;
    if let Some(draft) = draft {
        let compares = !may_replace && (consistency != Consistency::Etcdctl || is_cut_off);
        if revision.is_some() || compares {
            // A proxy may send the two calls to different members, so the file itself must have the revision.
            draft.verify(revision).await?;
        }
        let is_doubtful = draft.is_doubtful().await?;
        if is_doubtful && !may_replace {
            draft.check_target_is_doubtful().await?;
        }
        if compares {
            draft.check_target().await?;
        }
        draft.publish()?;
        if is_doubtful {
            eprintln!("{DOUBTFUL}");
        }
    }
    if is_cut_off {
        eprintln!(
            "Warning: the member could not confirm with a quorum that its data is current. The snapshot is valid, but \
             may lack recent writes."
        );
    }
    Ok(version)
}

/// Waits for a connection, and returns a revision that includes every acknowledged write.
async fn current_revision(client: &Client) -> std::result::Result<i64, DownloadError> {
    tokio::select! {
        connected = client.connect() => connected?,
        never = tell_why_waiting(client.config(), progress::note) => match never {},
    };
    match current_header(client, QUORUM_TIMEOUT).await {
        Ok(header) => Ok(header.revision),
        Err(status)
            if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument) =>
        {
            Err(status.into())
        }
        Err(status) => Err(DownloadError::Unconfirmed(status)),
    }
}

/// Keeps the password prompt out of a snapshot that may be written to stdout.
pub(super) fn prompt(args: &Args) -> Option<Fallback> {
    args.positional().iter().any(|path| is_stream(path.as_ref())).then_some(Fallback::Silent)
}

/// Whether the member fails to confirm with a quorum that it is current.
async fn is_cut_off(client: &Client) -> bool {
    let confirmed = current_header(client, CONFIRMATION_TIMEOUT).await;
    confirmed.is_err_and(|status| matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable))
}
