//! Reads keys from a snapshot file without a server, for `ls`, `get` and `export`.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use bytes::Bytes;
use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_api::mvccpb::KeyValue;
use quorate_core::error::Error;
use quorate_core::store::History as _;
use quorate_core::{LogIndex, Revision, Term};
use quorate_etcd::snapshot::EtcdFile;
use quorate_storage::offline;
use quorate_storage::snapshot_file::{DiskFile, FileError};

use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::progress::Progress;

pub(crate) const REV: Flag = Flag::int("rev", "0", "revision to read at (0 means the latest)");
pub(crate) const SKIP_HASH_CHECK: Flag =
    Flag::bool("skip-hash-check", "read the file of --snapshot even if its checksum is wrong or missing");
pub(crate) const SNAPSHOT: Flag =
    Flag::string("snapshot", "", "read this snapshot file of Quorate or etcd instead of contacting the cluster");

/// Whether the command must read a snapshot.
pub(crate) fn is_wanted(args: &Args) -> Result<bool> {
    let is_given = args.is_given(SNAPSHOT.name);
    if (is_given || args.bool(SKIP_HASH_CHECK.name)) && args.string(SNAPSHOT.name).is_empty() {
        return Err(Failure::bad_args("name the snapshot file with --snapshot FILE"));
    }
    Ok(is_given)
}

/// Returns the value of [`REV`].
pub(crate) fn revision(args: &Args) -> Result<i64> {
    Some(args.int(REV.name)).filter(|rev| *rev >= 0).ok_or_else(|| Failure::bad_args("--rev must not be negative"))
}

/// Returns a sentence for a user who has found no keys, and may have given a file instead of the prefix.
pub(crate) fn hint(args: &Args, prefix: &[u8]) -> &'static str {
    let is_file = !args.is_given(SNAPSHOT.name) && str::from_utf8(prefix).is_ok_and(|name| Path::new(name).is_file());
    if is_file { " The argument is a key prefix. To read a snapshot file, use --snapshot FILE." } else { "" }
}

/// The put that has given a key its value.
struct Put {
    create_revision: i64,
    mod_revision: i64,
    sub: u32,
    version: i64,
    lease: i64,
}

/// A range of keys at one revision. The keys are in memory, and the values stay in the file.
pub(crate) struct Snapshot {
    path: String,
    file: EtcdFile<DiskFile>,
    puts: BTreeMap<Box<[u8]>, Put>,
    /// The granted TTL of each lease.
    pub(crate) leases: BTreeMap<i64, i64>,
    /// The file's newest revision.
    pub(crate) revision: i64,
}

impl Snapshot {
    /// Reads the `key` and `range_end` of a request from the file that `args` name. The revision 0 is the newest one.
    pub(crate) fn open(args: &Args, (start, end): (Bytes, Bytes), revision: i64) -> Result<Self> {
        let path = args.string(SNAPSHOT.name);
        let progress = Progress::endless("reading the snapshot");
        let file = offline::open(path.as_ref()).map_err(|error| Failure::error(error.to_string()))?;
        let file = EtcdFile::open(file).map_err(|error| unreadable(path, error))?;
        verify(args, &progress)?;
        let is_selected = |key: &[u8]| match &end[..] {
            [] => *key == *start,
            end => *key >= *start && (end == [0] || key < end),
        };
        let (mut puts, mut newest) = (BTreeMap::<Box<[u8]>, Put>::new(), 1);
        let read = file.changes(&mut |change| {
            let (kv, sub) = (change.kv, change.sub);
            let (key, mod_revision) = (&kv.key.0[..], kv.mod_revision.0);
            newest = mod_revision;
            if key.is_empty() || !is_selected(key) || revision != 0 && mod_revision > revision {
                return Ok(());
            }
            if change.deleted {
                puts.remove(key);
            } else {
                let (create_revision, lease) = (kv.create_revision.0, kv.lease.map_or(0, |lease| lease.0));
                puts.insert(key.into(), Put { create_revision, mod_revision, sub, version: kv.version, lease });
            }
            Ok(())
        });
        let rest = read.and_then(|()| file.import(LogIndex(1), Term(1))).map_err(|error| unreadable(path, error))?;
        let (oldest, newest) = (rest.floor.0.max(1), newest.max(rest.floor.0));
        if revision != 0 && !(oldest..=newest).contains(&revision) {
            return Err(Failure::error(format!("{path} has only the revisions {oldest} to {newest}")));
        }
        let leases = rest.leases.iter().map(|record| (record.lease.id.0, record.lease.ttl.0)).collect();
        Ok(Self { path: path.to_owned(), file, puts, leases, revision: newest })
    }

    /// Returns the keys in ascending order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.puts.keys().map(|key| &key[..])
    }

    /// Reads one of the [`keys`](Self::keys).
    pub(crate) fn read(&self, key: &[u8], with_value: bool) -> Result<KeyValue> {
        let Put { create_revision, mod_revision, sub, version, lease } = self.puts[key];
        let value = with_value.then(|| self.file.value(Revision(mod_revision), sub)).transpose();
        // The value would otherwise keep its whole page in memory.
        let value = value.map_err(|error| unreadable(&self.path, error))?.map(|it| Bytes::copy_from_slice(&it.0));
        let (key, value) = (Bytes::copy_from_slice(key), value.unwrap_or_default());
        Ok(KeyValue { key, create_revision, mod_revision, version, value, lease })
    }

    /// Answers `request` as a server does.
    pub(crate) fn range(args: &Args, request: &RangeRequest) -> Result<RangeResponse> {
        if request.key.is_empty() {
            return Err(Failure::error(Error::EmptyKey));
        }
        let snapshot = Self::open(args, (request.key.clone(), request.range_end.clone()), request.revision)?;
        let is_wanted =
            |put: &Put| !request.count_only && is_within_bounds(request, put.create_revision, put.mod_revision);
        let matching = snapshot.puts.iter().filter(|(_, put)| is_wanted(put));
        let target = request.sort_target();
        let kvs = matching.map(|(key, _)| snapshot.read(key, target == SortTarget::Value));
        let mut kvs = kvs.collect::<Result<Vec<_>>>()?;
        let more = sort_and_limit(request, &mut kvs);
        Ok(RangeResponse {
            header: Some(ResponseHeader { revision: snapshot.revision, ..Default::default() }),
            more,
            kvs: kvs.iter().map(|kv| snapshot.read(&kv.key, !request.keys_only)).collect::<Result<_>>()?,
            count: snapshot.puts.len() as i64,
        })
    }
}

/// Whether a key with these revisions passes the filters of `request`.
pub(crate) fn is_within_bounds(request: &RangeRequest, create_revision: i64, mod_revision: i64) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    is_within(mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(create_revision, request.min_create_revision, request.max_create_revision)
}

/// Applies the order and the limit of `request`, as a server does. Returns whether the limit has removed any keys.
pub(crate) fn sort_and_limit(request: &RangeRequest, kvs: &mut Vec<KeyValue>) -> bool {
    let target = request.sort_target();
    let is_descending = request.sort_order() == SortOrder::Descend;
    kvs.sort_by(|a, b| if is_descending { compare(target, b, a) } else { compare(target, a, b) });
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let has_more = kvs.len() > limit;
    kvs.truncate(limit);
    has_more
}

fn compare(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

/// Verifies the checksum of `--snapshot`, because a damaged value would look like data. A data directory has none.
pub(crate) fn verify(args: &Args, progress: &Progress) -> Result<()> {
    /// The size of a database without a checksum is a multiple of this.
    const SECTOR_BYTES: u64 = 512;
    let name = args.string(SNAPSHOT.name);
    let path = Path::new(name);
    let refuse = |problem: &str| Err(unreadable(name, format!("{problem}. To read it anyway, add --skip-hash-check")));
    let omission = if path.is_dir() {
        if !path.join("member/snap/db").is_file() || path.join("member/kv").exists() {
            return Ok(());
        }
        "etcd's database has no checksum"
    } else if args.bool(SKIP_HASH_CHECK.name) {
        "--skip-hash-check is set"
    } else {
        match DiskFile::open_checked(path) {
            Ok(_) => return Ok(()),
            Err(FileError::Checksum { .. }) => return refuse("its checksum is wrong"),
            Err(FileError::Unchecked) if path.metadata().is_ok_and(|it| it.len() % SECTOR_BYTES == 0) => {
                return refuse("it has no checksum, like a file that was cut off or copied from etcd's data directory");
            }
            Err(FileError::Unchecked) => return refuse("bytes were added or cut off, so its checksum cannot be found"),
            Err(error) => return Err(Failure::error(error.to_string())),
        }
    };
    progress.note(&format!("Warning: {name} was not checked for damage, because {omission}."));
    Ok(())
}

fn unreadable(path: &str, reason: impl Display) -> Failure {
    Failure::error(format!("cannot read {path}: {reason}"))
}
