//! `make-mirror`: copies keys to another cluster, and then every change to them.

mod conflict;
mod destination;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, StatusRequest, StatusResponse, WatchCreateRequest,
};
use quorate_api::mvccpb::Event;
use quorate_api::mvccpb::event::EventType;
use quorate_member::status::COMPACTED;

use self::destination::{Change, Destination, FENCE};
use crate::cause::tell_why_waiting;
use crate::client::{ANSWER_TIMEOUT, Client, Config};
use crate::client_config::has_user;
use crate::confirm;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::global;
use crate::global::GLOBAL_FLAGS;
use crate::key_range::prefix_range;
use crate::line::Context;
use crate::print::write_stdout;
use crate::progress::Progress;
use crate::prompt;
use crate::tool::Tool;
use crate::watcher::{Watcher, is_compacted};

pub(super) const FLAGS: &[Flag] = &[
    Flag::string("dest-cacert", "", "CA bundle file for verifying the destination's certificates"),
    Flag::string("dest-cert", "", "TLS client certificate file for the destination"),
    Flag::on("dest-insecure-transport", "connect to the destination without TLS"),
    Flag::string("dest-key", "", "TLS client private key file for the destination"),
    Flag::string("dest-password", "", "password for authentication at the destination"),
    Flag::string("dest-prefix", "", "prefix that replaces --prefix at the destination"),
    Flag::string("dest-user", "", "name[:password] for authentication at the destination"),
    Flag::uint("max-txn-ops", "128", "maximum number of operations per transaction at the destination"),
    Flag::bool("no-dest-prefix", "remove --prefix from the keys at the destination"),
    Flag::string("prefix", "", "mirror only keys with this prefix"),
    Flag::int("rev", "0", "skip the initial copy and mirror changes starting at this revision"),
    confirm::YES,
];

/// How often etcdctl prints how many changes have been copied.
const REPORT: Duration = Duration::from_secs(30);
/// The size limit for the keys and values in one transaction. etcd accepts requests of up to 1.5 MiB by default.
const TXN_BYTES: usize = 1 << 20;

/// `make-mirror`. Runs until it is interrupted or a cluster returns a permanent error.
pub(super) async fn mirror(context: &Context) -> Result<()> {
    let args = &context.args;
    let destination = context.only_argument("make-mirror takes one destination argument")?;
    let destination = Client::create(destination_config(context, destination)?)?;
    let source = Arc::new(context.client()?.without_timeout());
    let (prefix, replacement) = (args.string("prefix"), args.string("dest-prefix"));
    let replacement = match (args.bool("no-dest-prefix"), replacement) {
        (true, "") => "",
        (true, _) => {
            let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(Failure::bad_args(text));
        }
        (false, "") => prefix,
        (false, replacement) => replacement,
    };
    let progress = Progress::endless("connecting");
    let mirror = Mirror {
        destination: Destination::new(destination, &progress),
        prefix: prefix.to_owned(),
        replacement: replacement.to_owned(),
        max_ops: usize::try_from(args.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1),
        copied: AtomicU64::new(0),
        progress: &progress,
    };
    let revision = args.int("rev") - 1;
    tokio::select! {
        end = mirror.run(args, &source, revision) => end,
        end = report(&mirror.copied) => end,
        never = tell_why_waiting(source.config(), |why| mirror.progress.note(why)) => match never {},
    }
}

/// Prints how many changes have been copied, as etcdctl does.
async fn report(copied: &AtomicU64) -> Result<()> {
    loop {
        tokio::time::sleep(REPORT).await;
        write_stdout(format!("{}\n", copied.load(Ordering::Relaxed)).as_bytes())?;
    }
}

/// The client settings for the destination: the source's timeouts and size limits, and the `--dest-*` flags.
fn destination_config(context: &Context, endpoint: &str) -> Result<Config> {
    let args = &context.args;
    if context.program.tool == Tool::Quoratectl && has_user(endpoint) {
        return Err(Failure::bad_args("the destination must not name a user: pass --dest-user"));
    }
    let mut global = Args::parse(GLOBAL_FLAGS, &[] as &[&str]).map_err(Failure::bad_args)?;
    let mut set = |name: &str, value: &str| {
        let flag = GLOBAL_FLAGS.iter().find(|flag| flag.name == name).expect("a global flag");
        global.set(flag, value.to_owned()).map_err(Failure::bad_args)
    };
    for name in ["dial-timeout", "keepalive-time", "keepalive-timeout", "max-recv-bytes", "max-request-bytes"] {
        set(name, args.string(name))?;
    }
    for name in ["cacert", "cert", "insecure-transport", "key", "password", "user"] {
        let flag = format!("dest-{name}");
        let value = args.string(&flag);
        if args.is_given(&flag) && !value.is_empty() {
            set(name, value)?;
        }
    }
    let user = args.string("dest-user");
    if !user.is_empty() && !user.contains(':') && args.string("dest-password").is_empty() {
        set("password", &prompt::password("Destination Password: ")?)?;
    }
    set("endpoints", endpoint)?;
    let config = global::config(context.program.tool, &global).map_err(|failure| {
        failure.map_message(|text| text.replace("--insecure-transport", "--dest-insecure-transport"))
    })?;
    Ok(Config { command_timeout: Some(Duration::from_secs(10)), ..config })
}

struct Mirror<'a> {
    destination: Destination<'a>,
    prefix: String,
    /// The prefix that replaces `prefix` at the destination.
    replacement: String,
    max_ops: usize,
    /// Keys and changes written so far.
    copied: AtomicU64,
    progress: &'a Progress,
}

impl Mirror<'_> {
    /// Mirrors the changes after `revision`. If `revision` is not positive, copies all keys first.
    async fn run(&self, args: &Args, source: &Arc<Client>, revision: i64) -> Result<()> {
        if self.replacement.starts_with(&self.prefix) && self.is_at(source).await {
            let text = "the source and the destination are the same cluster, so mirrored keys would be mirrored again: \
                        use a --dest-prefix that does not begin with --prefix";
            return Err(Failure::bad_args(text));
        }
        if revision <= 0
            && !confirm::is_given(args)
            && let Some(consequence) = self.conflict(source).await?
        {
            self.progress.suspend(|| confirm::ask(args, &consequence))?;
        }
        let revision = if revision > 0 { revision } else { self.copy_keys(source).await? };
        let (key, range_end) = prefix_range(self.prefix.as_bytes());
        let (watcher, mut changes) = Watcher::start(source.clone());
        watcher.create(WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() }).await;
        while let Some((_, response)) = changes.recv().await {
            if is_compacted(&response) {
                return Err(Failure::refused(COMPACTED));
            }
            if response.canceled {
                return Err(Failure::refused(response.cancel_reason));
            }
            for change in response.events.chunk_by(|a, b| mod_revision(a) == mod_revision(b)) {
                self.write(change.iter().map(|event| self.change(event)).collect()).await?;
                self.progress.say(format!("{} copied, revision {}", self.copied(), mod_revision(&change[0])));
            }
        }
        Err(Failure::error("the watch on the source cluster ended unexpectedly"))
    }

    /// Whether the destination is the same cluster as `source`. Returns false if a call fails.
    async fn is_at(&self, source: &Client) -> bool {
        let cluster = |status: StatusResponse| status.header.map(|header| header.cluster_id);
        let Ok(from) = read(source, || source.status(StatusRequest {})).await else { return false };
        let Ok(to) = self.destination.status().await else {
            return false;
        };
        if cluster(from) != cluster(to) {
            return false;
        }
        // Separate clusters that were started with the same flags have the same ID, so test whether they share a lease.
        let Ok(lease) = self.destination.client.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await else {
            return false;
        };
        let found =
            read(source, || source.lease_time_to_live(LeaseTimeToLiveRequest { id: lease.id, keys: false })).await;
        let _ = self.destination.client.release(lease.id).await; // It expires by itself.
        found.is_ok_and(|found| found.ttl > 0)
    }

    /// Copies all keys as of one revision, which it returns.
    async fn copy_keys(&self, source: &Client) -> Result<i64> {
        let pages = conflict::pages(source, &self.prefix);
        while let Some(page) = read(source, || async { pages.lock().await.next().await }).await? {
            let puts = page.into_iter().map(|kv| Change { key: self.renamed(&kv.key), value: Some(kv.value) });
            self.write(puts.collect()).await?;
            self.progress.say(format!("{} keys copied", self.copied()));
        }
        Ok(pages.into_inner().revision())
    }

    fn copied(&self) -> u64 {
        self.copied.load(Ordering::Relaxed)
    }

    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_bytes()).unwrap_or(key);
        Bytes::from([self.replacement.as_bytes(), rest].concat())
    }

    fn change(&self, event: &Event) -> Change {
        let kv = event.kv.clone().unwrap_or_default();
        Change { key: self.renamed(&kv.key), value: (event.r#type() == EventType::Put).then_some(kv.value) }
    }

    /// Writes `changes`, in as few transactions as the destination allows.
    async fn write(&self, changes: Vec<Change>) -> Result<()> {
        let mut txn = Vec::new();
        let mut bytes = 0;
        // The source has a fence of its own if it is the destination of another mirror.
        for change in changes.into_iter().filter(|change| change.key != FENCE) {
            if txn.len() == self.max_ops || !txn.is_empty() && bytes + change.size() > TXN_BYTES {
                self.commit(&std::mem::take(&mut txn)).await?;
                bytes = 0;
            }
            bytes += change.size();
            txn.push(change);
        }
        self.commit(&txn).await
    }

    async fn commit(&self, changes: &[Change]) -> Result<()> {
        self.destination.commit(changes).await?;
        self.copied.fetch_add(changes.len() as u64, Ordering::Relaxed);
        Ok(())
    }
}

/// Makes a read at `source`, and repeats it on a new connection if it gets no response. The timeout doubles each time,
/// because a large response may need longer on a slow link.
async fn read<F: Future>(source: &Client, call: impl Fn() -> F) -> F::Output {
    let mut limit = ANSWER_TIMEOUT;
    loop {
        if let Ok(response) = tokio::time::timeout(limit, call()).await {
            return response;
        }
        source.disconnect();
        limit = limit.saturating_mul(2);
    }
}

fn mod_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
