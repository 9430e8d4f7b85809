//! `reclaim`: frees the space of deleted keys and old revisions, and waits until the cluster accepts all writes again.
//!
//! It compacts the store, defragments any voters that run etcd, and clears the NOSPACE alarm. It then writes and deletes a
//! key and compacts again, because deleted keys stay until a compaction at a later revision. Finally, it waits until every
//! voter accepts a lease and a large put.
//!
//! The command keeps no state, and each step is safe to repeat, so an interrupted command can simply run again.

mod connection;
mod obstacle;
mod steps;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::obstacle::{Attempted, Obstacle};
use self::steps::Steps;
use crate::client::Client;
use crate::commands::usage;
use crate::confirm;
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::format_size;
use crate::line::Context;
use crate::members::examine::{examine_all, only_cluster};
use crate::print::write_stdout;

pub(super) const FLAGS: &[Flag] = &[
    Flag::bool("dry-run", "only show how much history would be discarded"),
    Flag::duration("timeout", "10m0s", "time limit for each step, such as the wait for the members' free space"),
    confirm::YES,
];

/// How long the first contact may take. A member that runs out of room closes its client ports for up to 7 s.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The interval at which a step repeats why it is waiting.
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

/// `reclaim`.
pub(super) async fn reclaim(context: &Context) -> Result<()> {
    context.no_arguments("reclaim does not accept arguments")?;
    context.check_format()?;
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let limit = context.args.duration("timeout");
    let steps = Steps::new(Arc::clone(&client), limit);
    let plan = repeat(limit.min(CONTACT_TIMEOUT), || steps.plan()).await.map_err(|it| Failure::error(it.text))?;
    let is_dry = context.args.bool("dry-run");
    let history = plan.history_bytes.map_or("all".to_owned(), |bytes| format!("{} of", format_size(bytes)));
    if !is_dry && !plan.is_at_limit {
        let consequence = format!(
            "the cluster is not at a limit of its quota, disk or memory. This discards {history} history before revision \
             {}, which \"undo\" and lagging watchers need",
            plan.revision
        );
        confirm::ask(&context.args, &consequence)?;
    }
    let verb = if is_dry { "Would discard" } else { "Discarding" };
    say(&format!("{verb} {history} history before revision {}, and any that is added meanwhile.", plan.revision))?;
    plan.missing.iter().for_each(|text| eprintln!("Warning: {text}. The command needs all voters in order to finish."));
    if is_dry {
        return plan.etcd_members.iter().try_for_each(|name| say(&format!("Would defragment {name}.")));
    }
    let run = async {
        repeat(limit, || steps.compact(plan.revision)).await?;
        steps.defragment(plan.revision, |_| true).await?;
        // A store keeps the keys that were deleted at the compacted revision, so the second compaction needs a later one.
        let later = repeat(limit, || steps.advance_revision()).await?;
        repeat(limit, || steps.compact(later)).await?;
        steps.defragment(later, steps::lacks_quota_for_probe).await?;
        repeat(limit, || steps.probe()).await
    };
    match run.await {
        Ok(used_bytes) => say(&format!("Every member accepts large puts. The store uses {}.", format_size(used_bytes))),
        Err(Obstacle { text, is_limit: true, .. }) => {
            let notes = largest(&client, &context.invocation()).await;
            Err(Failure::error(format!("too little space was freed: {text}. {notes}")))
        }
        Err(Obstacle { text, .. }) => Err(Failure::error(text)),
    }
}

/// Repeats `step` until it succeeds, meets a lasting obstacle, or has taken longer than `limit`.
async fn repeat<T, F: Future<Output = Attempted<T>>>(limit: Duration, step: impl Fn() -> F) -> Attempted<T> {
    let (began, mut next_note) = (Instant::now(), Duration::ZERO);
    loop {
        match step().await {
            Err(obstacle) if obstacle.may_pass && began.elapsed() < limit => {
                if began.elapsed() >= next_note {
                    eprintln!("Waiting: {}.", obstacle.text);
                    next_note = began.elapsed() + NOTE_INTERVAL;
                }
                sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Names the largest prefixes, or the commands that find them if no member can report them.
async fn largest(client: &Arc<Client>, program: &str) -> String {
    if let Ok(cluster) = only_cluster(examine_all(client).await.0)
        && let notes @ [_, ..] = &usage::largest(client, &cluster, program).await[..]
    {
        return notes.join(" ");
    }
    format!(
        "To find the largest prefixes, run \"{program} snapshot save FILE\", and then \"{program} usage --snapshot FILE\"."
    )
}

fn say(line: &str) -> Result<()> {
    write_stdout((escape::on_stdout(line) + "\n").as_bytes())
}
