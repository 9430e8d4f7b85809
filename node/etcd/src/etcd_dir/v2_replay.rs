//! Follows etcd's v2 store through its log, and translates the entries that change it.
//!
//! The database has no v2 data, so the replay begins at the snapshot file. An entry's translation depends only on the v2
//! store before it, so all members translate it alike. While that store is empty, an entry that leaves it empty is not
//! translated to a v2 command. A cluster without v2 data therefore has the same log as with older builds.

use std::collections::BTreeSet;

use quorate_core::v2::{Action, Command, Expiry, Method, Path, Replayed, Reply, State, Write};
use quorate_member::v2::lossy;

use super::entry_error::EntryError;
use super::members::v2_store;
use super::request::{self, V2Request};
use super::rules::Release;
use super::v2_error::V2Error;
use super::v2_store::{AUTH, auth_record, key_path};
use super::{RawEntry, Unsupported};

/// etcd makes a new node permanent if it would expire before the year 2000, which happens if its TTL overflows.
const EXPIRATION_MIN: i64 = 946_684_800_000_000_000;

/// etcd's v2 store at one entry of its log. The default is the store before the first entry.
#[derive(Clone, Debug, Default)]
pub struct V2Store {
    /// The data as the member's store has it after the same entry.
    state: State,
    /// etcd's index, which the state does not track while it is empty.
    index: u64,
    /// The nodes in [`AUTH`]. Creating one that exists fails, and takes no index.
    auth_paths: BTreeSet<String>,
}

impl V2Store {
    /// Reads the v2 store in a snapshot file (`member/snap/*.snap`).
    ///
    /// # Errors
    /// The file is damaged, or has a key that exceeds the limits of the v2 API.
    pub fn of_snapshot(file: bytes::Bytes) -> Result<Self, Unsupported> {
        let store = v2_store(file)?;
        let state = store.state().map_err(|reason| Unsupported(format!("etcd's snapshot file: {reason}")))?;
        Ok(Self { state, index: store.current_index, auth_paths: store.auth_paths().collect() })
    }

    /// Returns the keys, users and roles.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies the next entry, for which etcd has written `records` about members. Returns the command with the same
    /// effect on the v2 data, unless there is no such effect.
    pub(super) fn entry(
        &mut self,
        entry: &RawEntry,
        records: u64,
        release: Release,
    ) -> Result<Option<Command>, EntryError> {
        let records = records + u64::from(request::cluster_version(entry).is_some());
        if records > 0 {
            self.index += records;
            return Ok(self.apply(Replayed::Nothing));
        }
        request::v2_request(entry).map_or(Ok(None), |request| self.request(&request, release).map_err(EntryError::V2))
    }

    fn request(&mut self, request: &V2Request, release: Release) -> Result<Option<Command>, V2Error> {
        let method = match &request.method[..] {
            "PUT" => Method::Put,
            "POST" => Method::Post,
            "DELETE" => Method::Delete,
            "SYNC" => return Ok(self.apply(Replayed::Sync(request.time))),
            _ => return Ok(None),
        };
        let path = request.path();
        match key_path(&path)? {
            Some(path) => self.write(method, path, request, release),
            None if path.starts_with(AUTH) => self.write_auth(method, path.trim_end_matches('/'), request),
            None => Err(V2Error::OutsideKeys(path)),
        }
    }

    fn write(
        &mut self,
        method: Method,
        path: Path,
        request: &V2Request,
        release: Release,
    ) -> Result<Option<Command>, V2Error> {
        if method == Method::Post {
            path.in_order(self.index).map_err(V2Error::InOrderKey)?;
        }
        let mut write = Write {
            method,
            path,
            value: lossy(&request.value).into(),
            expiry: (request.expiration != 0).then_some(Expiry { expiration: request.expiration, ttl: None }),
            is_directory: request.is_directory,
            is_recursive: request.is_recursive,
            is_refresh: request.is_refresh,
            must_exist: request.must_exist,
            previous_value: (!request.previous_value.is_empty()).then(|| lossy(&request.previous_value).into()),
            previous_index: (request.previous_index > 0).then_some(request.previous_index),
        };
        match write.action() {
            Action::Set | Action::Create => write.expiry = write.expiry.filter(|it| it.expiration >= EXPIRATION_MIN),
            Action::Update
                if !release.updates_v2_directories() && self.state.get(&write.path).is_ok_and(|it| it.is_directory) =>
            {
                return Ok(None);
            }
            _ => {}
        }
        Ok(self.apply(Replayed::Write(write)))
    }

    /// Applies one of the writes with which etcd's handlers change users and roles.
    fn write_auth(&mut self, method: Method, path: &str, request: &V2Request) -> Result<Option<Command>, V2Error> {
        let succeeds = match method {
            Method::Delete => self.auth_paths.remove(path),
            _ if request.must_exist == Some(true) => self.auth_paths.contains(path),
            _ => self.auth_paths.insert(path.to_owned()),
        };
        if !succeeds {
            return Ok(None);
        }
        self.index += 1;
        let value = (method != Method::Delete).then(|| lossy(&request.value));
        let record = auth_record(path, value.as_deref())?;
        Ok(self.apply(record.map_or(Replayed::Nothing, Replayed::Auth)))
    }

    fn apply(&mut self, effect: Replayed) -> Option<Command> {
        let (was_empty, command) = (self.state.is_empty(), Command::Replay { index: self.index, effect });
        let Reply::Replayed(index) = self.state.apply(&command, &mut Vec::new()) else {
            unreachable!("the command is a replay")
        };
        self.index = index;
        (!was_empty || !self.state.is_empty()).then_some(command)
    }
}
