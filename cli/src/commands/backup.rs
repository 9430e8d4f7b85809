//! `snapshot save`, for a single backup or for backups on a schedule.

mod attempts;
mod directory;
mod retention;
mod schedule;

use std::time::Duration;

use tonic::Code;

use self::schedule::Schedule;
use crate::client::Client;
use crate::commands::one_member::{self, CONFIRMATION_TIMEOUT, current_header};
use crate::commands::{Context, Tool};
use crate::download::{is_stream, part_of, save_to_file, save_to_stream};
use crate::escape::report;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::print::write_stdout;
use crate::prompt::Fallback;
use crate::signals::{end_by, interrupted};

pub(super) const FLAGS: &[Flag] = &[
    Flag::duration("every", "0s", "save backups into a directory at this interval, until interrupted"),
    Flag::uint("keep", "0", "number of backups to keep with --every or --once (0 keeps all)"),
    Flag::bool("once", "save one backup into a directory as --every does, and exit"),
];

/// `snapshot save`.
pub(super) async fn save(context: &Context) -> Result<()> {
    let schedule = |flag: &str| {
        Schedule::new(
            context,
            context.only_argument(&format!("snapshot save {flag} expects one argument <directory>"))?,
        )
    };
    match (context.args.is_given("every"), context.args.bool("once")) {
        (true, true) => Err(Failure::bad_args("--every and --once cannot be used together")),
        (true, false) => schedule("--every")?.run().await,
        (false, true) => schedule("--once")?.run_once().await,
        (false, false) => save_file(context).await,
    }
}

/// Saves the state of one member, whether or not it is current. Under the name etcdctl, the user must choose the member.
async fn save_file(context: &Context) -> Result<()> {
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
    let limit = client.config().command_timeout.unwrap_or(Duration::MAX);
    let interrupted = interrupted()?;
    let is_stream = is_stream(path.as_ref());
    let saving = async {
        if has_choice {
            client = one_member::choose(&client).await?;
            report!("Saving the snapshot of {}.", client.config().endpoints[0]);
        }
        let saved = match is_stream {
            true => save_to_stream(&client, path.as_ref()).await,
            false => save_to_file(&client, part_of(path.as_ref()), path.as_ref(), None).await,
        };
        saved.map_err(|error| Failure::interrupted(error.to_string()))
    };
    let saved = tokio::select! {
        saved = tokio::time::timeout(limit, saving) => saved,
        signal = interrupted => return Err(end_by(signal)),
    };
    let version = saved.map_err(|_| Failure::interrupted("context deadline exceeded"))??;
    warn_unless_current(&client).await;
    let mut text = format!("Snapshot saved at {path}\n");
    if !version.is_empty() {
        text += &format!("Server version {version}\n");
    }
    if is_stream {
        // Report on stderr, because the snapshot may have been written to stdout.
        eprint!("{text}");
        return Ok(());
    }
    write_stdout(text.as_bytes())
}

/// Keeps the password prompt out of a snapshot that may be written to stdout.
pub(super) fn prompt(args: &Args) -> Option<Fallback> {
    args.positional().iter().any(|path| is_stream(path.as_ref())).then_some(Fallback::Silent)
}

/// Warns if the member cannot confirm that it is current. That is not an error, because a snapshot is most needed when
/// the quorum is lost.
async fn warn_unless_current(client: &Client) {
    if let Err(status) = current_header(client, CONFIRMATION_TIMEOUT).await
        && matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable)
    {
        eprintln!(
            "Warning: the member could not confirm with a quorum that its data is current. The snapshot is valid, but \
             may lack recent writes."
        );
    }
}
