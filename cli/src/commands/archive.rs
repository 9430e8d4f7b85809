//! Opens the archive that members write with `--archive`, for the `archive` commands, `restore` and `undo`.
//!
//! Reading an archive blocks, so the callers leave the async runtime with `block_in_place`.

mod check;
mod export;
mod inspect;
mod jobs;
mod moment;
mod workspace;

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use quorate_api::quorate::archive::v1::ArchivePolicyRequest;
use quorate_archive::{Access, Download, Location};
use quorate_member::archive::{Fork, Id, Point, ReadError, Source, Timeline, ciphertext_of, read_timelines};

pub(super) use self::check::{CHECK_FLAGS, check};
pub(super) use self::export::{EXPORT_FLAGS, Rebuilt, clock_note, export, target};
pub(super) use self::inspect::{INSPECT_FLAGS, VERIFY_FLAGS, list, overview, verify};
pub(super) use self::jobs::{EXPIRE_FLAGS, base, end_encryption, expire};
pub(super) use self::moment::parse as parse_time;
pub(super) use self::workspace::Workspace;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::progress::Progress;

pub(super) const CA_FILE: Flag =
    Flag::string("archive-ca-file", "", "CA certificates with which to verify the archive's S3 server");
pub(super) const CREDENTIALS_FILE: Flag =
    Flag::string("archive-credentials-file", "", "AWS credentials file (AWS_ACCESS_KEY_ID and so on if omitted)");
pub(super) const IDENTITY_FILE: Flag =
    Flag::string("archive-identity-file", "", "file with the private age keys of an encrypted archive");
pub(super) const INSTANCE_ROLE: Flag =
    Flag::bool("archive-instance-role", "get the archive's credentials from this machine's AWS role");
pub(super) const TIMELINE: Flag = Flag::string("timeline", "", "ID of the timeline, if the archive has several");
pub(super) const WRITER: Flag = Flag::string("writer", "", "ID of the writer to follow, if the timeline has forked");

/// The storage of an archive. It shows the progress of reading until it is dropped.
pub(super) struct Archive {
    location: Location,
    download: Download,
    timeline: Option<Id>,
    writer: Option<Id>,
    /// The timeline that the running cluster names as its own.
    own: Option<Id>,
    /// The timelines that a warning has named.
    skipped: BTreeSet<Id>,
    has_keys: bool,
    /// The intact objects that could not be decrypted.
    locked: BTreeSet<String>,
    progress: Option<Progress>,
    /// The number of objects that the progress bar has counted, and its total.
    read: u64,
    expected: u64,
}

impl Archive {
    /// Checks the URL and the flags. It does not read anything yet.
    pub(super) fn open(url: &str, args: &Args) -> Result<Self> {
        let (location, access) = settings(url, args)?;
        let (timeline, writer) = (id(args, TIMELINE.name)?, id(args, WRITER.name)?);
        let (has_keys, locked) = (access.identity_file.is_some(), BTreeSet::new());
        let download = Download::open(&location, &access).map_err(|error| Failure::error(error.to_string()))?;
        Ok(Self {
            location,
            download,
            timeline,
            writer,
            own: None,
            skipped: BTreeSet::new(),
            has_keys,
            locked,
            progress: None,
            read: 0,
            expected: 0,
        })
    }

    /// Prefers the timeline `own` to the others, unless the user has chosen one.
    pub(super) fn preferring(self, own: Option<Id>) -> Self {
        Self { own, ..self }
    }

    /// Lists all timelines. The one with the most recent state is the last.
    fn all_timelines(&mut self) -> Result<Vec<Timeline>> {
        let _progress = Progress::endless("listing the archive");
        read_timelines(&mut self.download).map_err(failure)
    }

    /// Returns the timelines that `--timeline` and `--writer` select.
    fn select(&self, all: &[Timeline]) -> Result<Vec<Timeline>> {
        let mut selected =
            Vec::from_iter(all.iter().filter(|it| self.timeline.is_none_or(|id| id == it.id())).cloned());
        if let (Some(id), true) = (self.timeline, selected.is_empty()) {
            return Err(Failure::error(format!("the archive has no timeline {id}{}", overview(all))));
        }
        if let Some(writer) = self.writer {
            selected = selected.iter().map(|it| it.branch(writer)).filter(is_restorable).collect();
            if selected.is_empty() {
                return Err(Failure::error(format!("the writer {writer} has archived no restorable state")));
            }
        }
        Ok(selected)
    }

    /// Lists the archive, and returns the one timeline to restore from.
    pub(super) fn only_timeline(&mut self) -> Result<Timeline> {
        let all = self.all_timelines()?;
        self.choose(&all)
    }

    /// Returns the one timeline to restore from. Unless the user has chosen it, a warning names each other timeline once.
    fn choose(&mut self, all: &[Timeline]) -> Result<Timeline> {
        let timeline = self.best(all)?;
        let is_users_choice = self.timeline.or(self.writer).is_some();
        for other in all.iter().filter(|other| !is_users_choice && other.id() != timeline.id()) {
            if Some(timeline.id()) != self.own && end(other).map(|it| it.time) >= end(&timeline).map(|it| it.time) {
                return Err(Failure::error(format!(
                    "the newer timeline {} has no complete base. To use the older one, add --timeline {}{}",
                    other.id(),
                    timeline.id(),
                    overview(all)
                )));
            }
            if self.skipped.insert(other.id()) {
                eprintln!("Warning: using timeline {}, because {}.", timeline.id(), why_skipped(other));
            }
        }
        Ok(timeline)
    }

    fn best(&self, all: &[Timeline]) -> Result<Timeline> {
        let selected = self.select(all)?;
        if let Some(own) = selected.iter().find(|it| Some(it.id()) == self.own && is_restorable(it)) {
            return Ok(own.clone());
        }
        let mut restorable =
            selected.iter().filter(|timeline| is_restorable(timeline) || timeline.listing_error().is_some());
        let problem = match (restorable.next(), restorable.next()) {
            (Some(only), None) => return only.listing_error().map_or(Ok(only.clone()), |it| Err(Failure::error(it))),
            (None, _) if all.is_empty() => return Err(Failure::error(self.emptiness())),
            (None, _) => "nothing can be restored, because there is no complete base",
            _ => {
                "the archive has the histories of several clusters, or of a restored one. Choose one with --timeline ID"
            }
        };
        Err(Failure::error(format!("{problem}{}", overview(&selected))))
    }

    /// Returns the advice for the user if an object could not be decrypted.
    pub(super) fn missing_key(&self) -> Option<&'static str> {
        self.locked.first().map(|_| match self.has_keys {
            true => "the archive is encrypted, and needs a private key that is not in --archive-identity-file",
            false => "the archive is encrypted: pass its private key with --archive-identity-file",
        })
    }

    fn emptiness(&self) -> String {
        format!("the archive at {} is empty. Compare the URL with the members' --archive flag", self.location)
    }
}

impl Source for Archive {
    fn list(&mut self, directory: &str) -> std::result::Result<Vec<String>, String> {
        self.download.list(directory)
    }

    fn get(&mut self, name: &str) -> std::result::Result<Option<Bytes>, String> {
        let object = self.download.get(name)?;
        self.read = self.expected.min(self.read + 1);
        if let Some(progress) = &self.progress {
            progress.set(self.read);
        }
        if object.as_ref().is_some_and(|object| ciphertext_of(name, object).is_some()) {
            self.locked.insert(name.to_owned());
            if self.has_keys {
                return Err("it is encrypted for a key that is not in --archive-identity-file".to_owned());
            }
        }
        Ok(object)
    }

    fn expect(&mut self, names: Vec<String>) {
        self.expected = self.read + names.len() as u64;
        if names.is_empty() {
            self.progress = None;
        } else {
            self.progress.get_or_insert_with(|| Progress::counting(0, "objects")).set_total(self.expected);
        }
        self.download.expect(names);
    }
}

/// The archive that `--archive` names. It is opened at its first use and only once, because a key file may be a pipe.
pub(super) struct LazyArchive<'a> {
    args: &'a Args,
    opened: Option<Archive>,
    own: Option<Id>,
}

impl<'a> LazyArchive<'a> {
    pub(super) async fn new(args: &'a Args, client: &Client) -> Self {
        let own = if args.is_given("archive") { own_timeline(client).await } else { None };
        Self { args, opened: None, own }
    }

    pub(super) fn is_given(&self) -> bool {
        self.args.is_given("archive")
    }

    pub(super) fn open(&mut self) -> Result<&mut Archive> {
        let archive = self.opened.take().map_or_else(|| Archive::open(self.args.string("archive"), self.args), Ok)?;
        Ok(self.opened.insert(archive.preferring(self.own)))
    }
}

impl Drop for LazyArchive<'_> {
    fn drop(&mut self) {
        if let Some(archive) = self.opened.take() {
            tokio::task::block_in_place(|| drop(archive));
        }
    }
}

/// Asks the cluster for its timeline. Older versions and etcd cannot answer, so the user may have to choose one.
pub(super) async fn own_timeline(client: &Client) -> Option<Id> {
    client.silent_twin().archive_policy(ArchivePolicyRequest {}).await.ok()?.timeline.parse().ok()
}

/// Parses the URL, and the flags for access to the storage.
fn settings(url: &str, args: &Args) -> Result<(Location, Access)> {
    let location = url.parse().map_err(|error| Failure::bad_args(format!("invalid archive URL: {error}")))?;
    let path = |flag: Flag| Some(args.string(flag.name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let mut access = Access::default();
    (access.credentials_file, access.ca_file) = (path(CREDENTIALS_FILE), path(CA_FILE));
    (access.identity_file, access.uses_instance_role) = (path(IDENTITY_FILE), args.bool(INSTANCE_ROLE.name));
    Ok((location, access))
}

/// Explains why a command reads another timeline instead of `other`.
fn why_skipped(other: &Timeline) -> String {
    let id = other.id();
    if is_restorable(other) || other.listing_error().is_some() {
        return format!("this cluster writes it. Timeline {id} was not searched; \"archive list\" shows its range");
    }
    format!("timeline {id} has no complete base")
}

/// Returns the newest state that was archived, whether or not it is restorable.
fn end(timeline: &Timeline) -> Option<Point> {
    timeline.lost_end().or_else(|| Some(timeline.ranges().last()?.last))
}

fn is_restorable(timeline: &Timeline) -> bool {
    timeline.bases().next().is_some()
}

fn id(args: &Args, flag: &str) -> Result<Option<Id>> {
    let text = args.string(flag);
    let invalid = |_| Failure::bad_args(format!("invalid --{flag} {text:?}: expected an ID of 16 hexadecimal digits"));
    args.is_given(flag).then(|| text.parse().map_err(invalid)).transpose()
}

/// Converts an error of the archive's reader.
pub(super) fn failure(error: ReadError) -> Failure {
    Failure::error(match error {
        ReadError::Fork { writers: [one, other], .. }
        | ReadError::Forked(Fork { tips: [(one, _), (other, _)], .. }) => format!(
            "{error}\nTwo copies of the cluster have written to this timeline. Choose one with --writer {one} or \
             --writer {other}. \"archive list\" accepts that flag too."
        ),
        ReadError::Ambiguous { .. } => format!("{error}\nGive a revision instead of the time."),
        ReadError::Backend(_) => {
            format!("{error}\nAn export to a file keeps that store beside the file. Otherwise, set TMPDIR to move it.")
        }
        _ => error.to_string(),
    })
}
