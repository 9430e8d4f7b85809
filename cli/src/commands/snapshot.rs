//! `snapshot restore` and `snapshot status`. Both work on files and do not contact a server. (etcdutl)

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;

use futures_util::future::join_all;
use quorate_etcd::initial_cluster::{
    InitialCluster, InitialMember, are_equal, initial_members, may_be_equal, own_member, parse_url, parts,
};
use quorate_etcd::snapshot::status as read;
use quorate_member::service::cluster::cluster_id;
use quorate_member::survivor::Survivor;
use quorate_member::url::{Address, Url};
use quorate_storage::offline;
use quorate_storage::restore::{self, Restore, RestoreError};
use quorate_storage::room::Shortage;
use quorate_system::net;

use crate::commands::offline::{TIMEOUT, open, open_stopped, when_free};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::json::{List, object};
use crate::line::Context;
use crate::logging;
use crate::progress::Progress;
use crate::shell;
use crate::signals::{Noted, end_by};
use crate::terminal::is_read_on;
use crate::tool::Tool;

pub(super) const RESTORE_FLAGS: &[Flag] = &[
    Flag::uint(
        "bump-revision",
        "0",
        "amount to add to the revision; if omitted, quoratectl chooses it and etcdutl adds nothing",
    ),
    Flag::string("data-dir", "", "data directory to create (<name>.etcd if omitted)"),
    Flag::string("initial-advertise-peer-urls", "http://localhost:2380", "this member's peer URLs"),
    Flag::string(
        "initial-cluster",
        "default=http://localhost:2380",
        "names and peer URLs of all members of the restored cluster",
    ),
    Flag::string(
        "initial-cluster-token",
        "etcd-cluster",
        "token that distinguishes the restored cluster from other clusters",
    ),
    Flag::uint("initial-memory-map-size", "10737418240", "ignored; accepted for compatibility with etcdutl"),
    Flag::bool(
        "mark-compacted",
        "mark all earlier revisions as compacted, which every bump does; etcdutl requires it with --bump-revision",
    ),
    Flag::string("name", "default", "this member's name in the cluster"),
    Flag::bool("skip-hash-check", "skip the checksum check (needed for a db file copied from etcd's data directory)"),
    Flag::bool(
        "skip-log",
        "do not read a data directory's write-ahead log, which may have the last acknowledged writes",
    ),
    TIMEOUT,
    Flag::string("wal-dir", "", "directory to create for the write-ahead log (inside the data directory if omitted)"),
];

pub(super) const STATUS_FLAGS: &[Flag] = &[TIMEOUT];

/// `snapshot restore`.
pub(super) async fn restore(context: &Context) -> Result<()> {
    let file = PathBuf::from(context.only_argument("snapshot restore requires exactly one argument")?);
    let args = &context.args;
    let bump = bump(context)?;
    let name = args.string("name");
    let data_dir = match args.string("data-dir") {
        "" => PathBuf::from(format!("{name}.etcd")),
        given => PathBuf::from(given),
    };
    let wal_dir = Some(args.string("wal-dir")).filter(|given| !given.is_empty()).map(PathBuf::from);
    let initial_cluster = initial_cluster(args).await?;
    let skip_hash_check = args.bool("skip-hash-check");
    // etcdutl reads only the file that it is given.
    let skip_log = args.bool("skip-log") || (context.program.tool != Tool::Quoratectl && !file.is_dir());
    // Scripts wait for these lines.
    let is_logged = context.program.tool != Tool::Quoratectl;
    let log_dir = wal_dir.clone().unwrap_or_else(|| data_dir.join("member/wal"));
    let what = object! {
        path?: file.display().to_string(),
        #[serde(rename = "wal-dir")] wal_dir?: log_dir.display().to_string(),
        #[serde(rename = "data-dir")] data_dir?: data_dir.display().to_string(),
    };
    if is_logged {
        logging::info("restoring snapshot", &what);
    }
    let members = initial_cluster.members.clone();
    let options = Restore { file, data_dir, wal_dir, skip_hash_check, skip_log, bump, initial_cluster };
    let progress = Progress::bytes();
    let noted = Noted::new()?;
    let mut show = |written, total| {
        progress.set_total(total);
        progress.set(written);
        if noted.signal().is_none() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    let done =
        when_free(context, RestoreError::is_locked, || restore::restore(&options, &mut show, &mut warn_of_shortage));
    drop(progress);
    let done = match (done, noted.signal()) {
        (Err(_), Some(signal)) => return Err(end_by(signal)),
        (done, _) => done?,
    };
    if is_logged {
        for member in &members {
            let member = object! {
                #[serde(rename = "added-peer-id")] id: format!("{:x}", member.id.0),
                #[serde(rename = "added-peer-peer-urls")] urls?: List(member.peer_urls.iter().map(ToString::to_string)),
            };
            logging::info("added member", &member);
        }
        logging::info("restored snapshot", &what);
    }
    if is_read_on(&std::io::stderr()) {
        eprintln!("Restored revision {} into {}.", done.revision.0, options.data_dir.display());
        if options.is_provisional() {
            eprintln!(
                "The cluster raises this revision when it starts. Servers before 0.6.0 need --bump-revision instead."
            );
        }
    }
    if done.detached > 0 {
        eprintln!("{} keys referred to a lease that does not exist; they were restored without a lease", done.detached);
    }
    Ok(())
}

/// Returns the bump that the flags ask for, or `None` if the restore chooses it.
fn bump(context: &Context) -> Result<Option<u64>> {
    // Differs from etcd: etcdutl keeps the revision by default, so clients with a cache miss changes.
    let is_explicit = |flag| context.args.is_given(flag) || context.program.tool != Tool::Quoratectl;
    let amount = is_explicit("bump-revision").then(|| context.args.uint("bump-revision"));
    let compacts = is_explicit("mark-compacted").then(|| context.args.bool("mark-compacted"));
    match (amount, compacts) {
        (Some(amount), Some(compacts)) if (amount > 0) != compacts => {
            Err(Failure::bad_args("--mark-compacted required if --revision-bump > 0"))
        }
        (None, Some(false)) => Ok(Some(0)),
        (amount, _) => Ok(amount),
    }
}

/// Tells the operator that the disk is too small to run the restored member.
fn warn_of_shortage(shortage: &Shortage) {
    eprintln!("Warning: {shortage} before you start the member on this disk, or it will not accept writes.");
    eprintln!("The tables are compressed to save space, so release 1f126044 and earlier ones cannot start on them.");
}

/// Reads the restored cluster from the flags. As in etcd, a host name in this member's peer URLs matches its IP address.
async fn initial_cluster(args: &Args) -> Result<InitialCluster> {
    let name = args.string("name");
    let advertised = parts(args.string("initial-advertise-peer-urls")).map(parse_url);
    let advertised = advertised.collect::<std::result::Result<Vec<Url>, _>>().map_err(Failure::error)?;
    let members = initial_members(args.string("initial-cluster"), args.string("initial-cluster-token"))
        .map_err(Failure::error)?;
    let mut compared = Vec::new();
    for listed in members.iter().filter(|member| member.name == name).flat_map(|member| &member.peer_urls) {
        if !advertised.contains(listed) {
            compared.extend(advertised.iter().filter(|url| may_be_equal(listed, url)).flat_map(|url| [listed, url]));
        }
    }
    let found = join_all(compared.iter().copied().map(addresses)).await;
    let found: BTreeMap<&Url, _> = compared.into_iter().zip(found).collect();
    let resolve = |url: &Url| found.get(url).cloned().unwrap_or_default();
    let member = own_member(&members, name, &advertised, |urls, others| are_equal(urls, others, resolve));
    let member = member.map_err(|error| Failure::error(error).remedy(correction(args, &members, &advertised)))?;
    Ok(InitialCluster { member, cluster: cluster_id(members.iter().map(|member| member.id)), members })
}

/// Says what to type if `members` has no member with the name in `--name` and the `advertised` URLs.
fn correction(args: &Args, members: &[InitialMember], advertised: &[Url]) -> String {
    let name_flag = |member: &InitialMember| format!("--name={}", shell::word(&member.name));
    let urls_flag = |member: &InitialMember| {
        let urls = Vec::from_iter(member.peer_urls.iter().map(Url::to_string)).join(",");
        format!("--initial-advertise-peer-urls={}", shell::word(&urls))
    };
    // A default matches an entry only by chance, so it does not tell which member this is.
    let listed = || members.iter().filter(|_| args.is_given("initial-cluster"));
    let by_name = listed().find(|member| args.is_given("name") && member.name == args.string("name"));
    let by_urls = listed().find(|member| {
        args.is_given("initial-advertise-peer-urls") && are_equal(&member.peer_urls, advertised, |_| Vec::new())
    });
    if let (Some(named), Some(owner)) = (by_name, by_urls) {
        format!(
            "This name and this peer URL belong to different members. Pass \"{}\" if the URL is right, or \"{}\" if the \
             name is.",
            name_flag(owner),
            urls_flag(named)
        )
    } else if let Some(member) = by_name {
        format!("Pass \"{}\", as --initial-cluster has it for this name.", urls_flag(member))
    } else if let Some(member) = by_urls {
        format!("Pass \"{}\", which is the name that this peer URL has in --initial-cluster.", name_flag(member))
    } else if !args.is_given("name")
        && let Some(first) = listed().min_by_key(|member| &member.name)
    {
        let flags = format!("{} {}", name_flag(first), urls_flag(first));
        format!("Pass this member's name and peer URL as --initial-cluster has them, for example \"{flags}\".")
    } else {
        "List all members in --initial-cluster as NAME=PEER_URL, and pass this member's entry as --name and \
         --initial-advertise-peer-urls."
            .to_owned()
    }
}

/// Returns the addresses of `url`, or none if the lookup fails or times out.
async fn addresses(url: &Url) -> Vec<SocketAddr> {
    let Address::Tcp { host, port } = url.address() else { return Vec::new() };
    net::resolve(host, *port).await.unwrap_or_default()
}

/// `snapshot status`.
pub(super) fn status(context: &Context) -> Result<()> {
    let path = context.only_argument("snapshot status requires exactly one argument")?;
    let file = if offline::is_quorate(path.as_ref()) {
        let member = open_stopped(context, path, "", false)?;
        let Survivor { index, term, .. } = member.survivor();
        eprintln!(
            "The log ends at entry {index} of term {term}, and the revision includes uncommitted entries. To choose \
             between members, use `quoratectl survivor compare`."
        );
        member.to_file(None).map_err(|error| Failure::error(error.to_string()))?
    } else {
        open(context, path)?
    };
    let status = read(file).map_err(|error| Failure::error(error.to_string()))?;
    context.printer.show(&status)
}
