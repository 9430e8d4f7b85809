//! Writes a published state as a snapshot file, piece by piece, as fast as the receiver takes it.
//!
//! The file's first page contains its total length, and reading every record to compute that would take many seconds in
//! a large store. The length is therefore an upper bound that is computed from the index in memory, and the pages that
//! the keys do not need are left free. Spooling to a temporary file would give an exact length, but it would need as much
//! disk space as the backup, possibly when the disk is full. Rows that compaction removes stay on disk until the last
//! piece has been taken.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::{authpb, etcdserverpb as pb, mvccpb};
use quorate_core::auth::{Permission, local_hash};
use quorate_core::format::codec;
use quorate_core::parallel::Parallel;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rows::Rows;
use quorate_core::store::{AuthState, Change, ChangeSize, ChangeWindow, LeaseRecord, User, ValueParts, View};
use quorate_core::{Incarnation, LogIndex, NodeId, Revision, Term};
use quorate_member::budget::{Budget, Charge, Client, Lane};
use quorate_member::wire::response;

use super::{Checksum, LeaseValue, names, revision_key};
use crate::bolt::{Bound, Plan, Writer};

/// A snapshot file that is being written.
pub struct Export<R> {
    view: View,
    rows: R,
    buckets: Buckets,
    plan: Plan,
    writer: Writer,
    phase: Phase,
    /// The [bump mark](View::bump_mark), until it is written.
    bump_mark: Option<Revision>,
    checksum: Checksum,
    /// The latest piece, if `checksum` does not include it yet.
    unhashed: Bytes,
    /// The changes that are being read ahead, and the charge for their memory.
    window: Option<(ChangeWindow, Charge)>,
    /// The division of the values, once a window has needed it.
    parts: Option<Arc<ValueParts>>,
    /// The memory that a window of all changes would need.
    history_bytes: u64,
}

/// The contents of every bucket except `key`, by bucket name.
type Buckets = BTreeMap<&'static [u8], BTreeMap<Vec<u8>, Vec<u8>>>;

/// Consecutive changes, and the main and sub revision at which the next page starts.
type Page = (Vec<Change>, Option<(Revision, u32)>);

#[derive(Clone, Copy, Debug)]
enum Phase {
    Keys(Revision, u32),
    FreePages,
    Checksum,
    End,
}

/// The consensus position to record in the file.
#[derive(Clone, Debug)]
pub struct RaftPosition {
    /// The last entry that the state contains.
    pub applied: LogIndex,
    /// The current term.
    pub term: Term,
    /// The cluster's voters.
    pub voters: Vec<NodeId>,
}

impl<R: Rows> Export<R> {
    /// Plans the file's layout. This reads no rows, but visits every key in the index. `rows` must be the rows that
    /// `view` was published with.
    #[must_use]
    pub fn new(view: View, rows: R, position: &RaftPosition) -> Self {
        Self::with_incarnations(view, rows, position, &[])
    }

    /// Plans a file that also records the voters' `incarnations`, which distinguish clusters with the same ID.
    pub(super) fn with_incarnations(
        view: View,
        rows: R,
        position: &RaftPosition,
        incarnations: &[Incarnation],
    ) -> Self {
        let buckets = buckets(&view, position, incarnations);
        let mut bound = Bound::default();
        let mut history_bytes = 0;
        view.change_sizes(|size| {
            bound.add(REVISION_KEY_BYTES + usize::from(size.deleted), value_bytes_max(size));
            history_bytes += ChangeWindow::bytes_of(size);
        });
        let bump_mark = view.bump_mark(&rows);
        if bump_mark.is_some() {
            bound.add(REVISION_KEY_BYTES, 0);
        }
        let mut writer = Writer::planning();
        before_keys(&mut writer, &buckets, bound);
        after_keys(&mut writer, &buckets);
        let plan = writer.finish();
        let mut writer = Writer::new(plan);
        before_keys(&mut writer, &buckets, bound);
        let phase = Phase::Keys(FIRST.0, FIRST.1);
        let (checksum, unhashed, window, parts) = Default::default();
        Self { view, rows, buckets, plan, writer, phase, bump_mark, checksum, unhashed, window, parts, history_bytes }
    }

    /// The file's length without its checksum.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// Returns the next piece of the file, which is at most a few MiB unless a value is larger. The last piece is the
    /// checksum.
    pub fn next_piece(&mut self) -> Option<Vec<u8>> {
        self.next_piece_from(|view, rows, from| view.changes(rows, from, true))
    }

    /// Returns the same piece as [`Export::next_piece`], but reads its values in parallel.
    pub fn next_piece_in_parallel(&mut self, parallel: &impl Parallel) -> Option<Vec<u8>>
    where
        R: Sync,
    {
        self.next_piece_from(|view, rows, from| view.changes_in_parallel(rows, from, parallel))
    }

    /// Returns the next piece, and reads ahead in large windows that are charged to `client`. The previous piece is hashed
    /// meanwhile, because SHA-256 is slow on a CPU without instructions for it.
    pub(crate) fn next_piece_within(
        &mut self,
        budget: &Budget,
        client: &Client,
        parallel: &(impl Parallel + Sync),
    ) -> Option<Bytes>
    where
        R: Send + Sync,
    {
        enum Job<'a, R> {
            Render(&'a mut Export<R>),
            Hash(&'a mut Checksum, Bytes),
        }
        let (mut checksum, unhashed) = (take(&mut self.checksum), take(&mut self.unhashed));
        let jobs = vec![Job::Render(self), Job::Hash(&mut checksum, unhashed)];
        let run = |job| match job {
            Job::Render(export) => export.render_within(budget, client, parallel),
            Job::Hash(checksum, piece) => {
                checksum.update(&piece);
                None
            }
        };
        let pages = parallel.map(jobs, &run).swap_remove(0).map(Bytes::from);
        (self.checksum, self.unhashed) = (checksum, pages.clone().unwrap_or_default());
        pages.or_else(|| self.last_piece().map(Bytes::from))
    }

    /// Renders the next pages. While the budget has no room for a window, this reads one page of changes at a time, so a
    /// backup never waits for memory. The caller must compute the [`Checksum`] of all pages, and append it.
    pub fn render_within(&mut self, budget: &Budget, client: &Client, parallel: &impl Parallel) -> Option<Vec<u8>>
    where
        R: Sync,
    {
        let share = budget.current_limits().capacity(Lane::LargeReplies) / WINDOWS_PER_LANE;
        let bytes = share.min(self.history_bytes).min(WINDOW_BYTES_MAX);
        let mut current = self.window.take();
        let parts = Arc::clone(self.parts.get_or_insert_with(|| Arc::new(ValueParts::new(&self.view))));
        let piece = self.render(|view, rows, from| {
            let open = || {
                let mut charge = budget.try_charge(client, Lane::LargeReplies, bytes)?;
                // A receiver that stalls must not keep other calls waiting for this memory.
                charge.expose(bytes);
                Some((ChangeWindow::new(view, rows, &parts, from, usize::try_from(bytes).ok()?), charge))
            };
            let Some((mut window, charge)) = current.take().or_else(open) else {
                return view.changes_in_parallel(rows, from, parallel);
            };
            let page = window.next_page(rows, parallel);
            current = (!window.is_finished()).then_some((window, charge));
            page
        });
        self.window = current;
        piece
    }

    fn write_bump_mark_if(&mut self, is_next: impl FnOnce(Revision) -> bool) {
        if let Some(mark) = self.bump_mark.take_if(|mark| is_next(*mark)) {
            self.writer.put(&revision_key(mark, 0, false), &[]);
        }
    }

    fn next_piece_from(&mut self, read: impl FnMut(&View, &R, (Revision, u32)) -> Page) -> Option<Vec<u8>> {
        self.checksum.update(&take(&mut self.unhashed));
        self.render(read).inspect(|pages| self.checksum.update(pages)).or_else(|| self.last_piece())
    }

    /// Returns the checksum, once. All pages must have been hashed.
    fn last_piece(&mut self) -> Option<Vec<u8>> {
        let is_due = matches!(std::mem::replace(&mut self.phase, Phase::End), Phase::Checksum);
        is_due.then(|| take(&mut self.checksum).finish().to_vec())
    }

    /// Returns the next pages of the file, or `None` if only the checksum is left.
    fn render(&mut self, mut read: impl FnMut(&View, &R, (Revision, u32)) -> Page) -> Option<Vec<u8>> {
        let mut message = Vec::new();
        loop {
            self.phase = match self.phase {
                Phase::Keys(main, sub) => {
                    let (changes, next) = read(&self.view, &self.rows, (main, sub));
                    for change in changes {
                        self.write_bump_mark_if(|mark| mark < change.kv.mod_revision);
                        let key = revision_key(change.kv.mod_revision, change.sub, change.deleted);
                        message.clear();
                        value(change).encode_raw(&mut message);
                        self.writer.put(&key, &message);
                    }
                    self.write_bump_mark_if(|_| next.is_none());
                    next.map_or(Phase::FreePages, |(main, sub)| Phase::Keys(main, sub))
                }
                Phase::FreePages if !self.writer.leave_free(PIECE_PAGES) => Phase::FreePages,
                Phase::FreePages => {
                    after_keys(&mut self.writer, &self.buckets);
                    self.writer.finish();
                    Phase::Checksum
                }
                Phase::Checksum | Phase::End => return None,
            };
            let piece = self.writer.take();
            if !piece.is_empty() {
                return Some(piece);
            }
        }
    }
}

const FIRST: (Revision, u32) = (Revision(0), 0);
/// A window takes at most one part in this many of the budget for large replies.
const WINDOWS_PER_LANE: u64 = 4;
/// The maximum memory of a window.
const WINDOW_BYTES_MAX: u64 = 512 << 20;
/// The number of free pages in one piece.
const PIECE_PAGES: u64 = 256;
/// The length of the [`revision_key`] of a put.
const REVISION_KEY_BYTES: usize = 17;

fn before_keys(writer: &mut Writer, buckets: &Buckets, keys: Bound) {
    buckets.range(..names::KEY).for_each(|(name, keys)| bucket(writer, name, keys));
    writer.bounded_bucket(names::KEY, keys);
}

fn after_keys(writer: &mut Writer, buckets: &Buckets) {
    buckets.range(names::KEY..).for_each(|(name, keys)| bucket(writer, name, keys));
}

fn bucket(writer: &mut Writer, name: &[u8], keys: &BTreeMap<Vec<u8>, Vec<u8>>) {
    writer.bucket(name);
    keys.iter().for_each(|(key, value)| writer.put(key, value));
}

fn buckets(view: &View, position: &RaftPosition, incarnations: &[Incarnation]) -> Buckets {
    let empty: [&[u8]; 3] = [b"cluster", b"members", b"members_removed"];
    let mut buckets: Buckets = empty.into_iter().map(|name| (name, BTreeMap::new())).collect();
    auth(view, &mut buckets);
    buckets.insert(names::ALARM, alarms(view));
    buckets.insert(names::LEASE, leases(view));
    if !view.v2().is_unused() {
        buckets.insert(names::V2, view.v2().rows().map(|(key, value)| (key.to_vec(), value.to_vec())).collect());
    }

    let voters = position.voters.iter().map(|voter| voter.0.to_string()).collect::<Vec<_>>().join(",");
    let mut meta = BTreeMap::new();
    let mut insert = |name: &[u8], value: Vec<u8>| meta.insert(name.to_vec(), value);
    insert(names::CONSISTENT_INDEX, position.applied.0.to_be_bytes().to_vec());
    insert(names::TERM, position.term.0.to_be_bytes().to_vec());
    insert(names::CONF_STATE, format!(r#"{{"voters":[{voters}],"auto_leave":false}}"#).into_bytes());
    if !incarnations.is_empty() {
        insert(names::INCARNATIONS, incarnations.iter().flat_map(|it| it.0.to_be_bytes()).collect());
    }
    if let Some(revision) = view.restore().revision() {
        insert(names::RESTORED, revision.0.to_be_bytes().to_vec());
    }
    if !view.quotas().all().is_empty() {
        insert(names::QUOTAS, codec::encode(view.quotas()).to_vec());
    }
    if view.compacted().0 > 0 {
        let floor = revision_key(view.compacted(), 0, false);
        insert(names::SCHEDULED_COMPACTION, floor.clone());
        insert(names::FINISHED_COMPACTION, floor);
    }
    buckets.insert(names::META, meta);
    buckets
}

fn leases(view: &View) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let lease = |LeaseRecord { lease, remaining }: LeaseRecord| {
        let value = LeaseValue { id: lease.id.0, ttl: lease.ttl.0, remaining: remaining.map_or(0, |ttl| ttl.0) };
        (lease.id.0.to_be_bytes().to_vec(), value.encode_to_vec())
    };
    view.all_leases().into_iter().map(lease).collect()
}

/// Returns the alarms except exclusions, because a cluster restored from the file has new members.
fn alarms(view: &View) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let alarm = |alarm: Alarm| {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => pb::AlarmType::Nospace,
            AlarmKind::Corrupt => pb::AlarmType::Corrupt,
            AlarmKind::Excluded(_) => return None,
        };
        let alarm = pb::AlarmMember { member_id: alarm.member.0, alarm: kind.into() };
        Some((alarm.encode_to_vec(), Vec::new()))
    };
    view.alarms().filter_map(alarm).collect()
}

fn auth(view: &View, buckets: &mut Buckets) {
    let AuthState { enabled, revision, users, roles } = view.auth().state();
    let mut state = BTreeMap::from([(names::AUTH_REVISION.to_vec(), revision.0.to_be_bytes().to_vec())]);
    if enabled {
        state.insert(names::AUTH_ENABLED.to_vec(), vec![1]);
    }
    let user = |(name, user): (String, User)| {
        let value = authpb::User {
            name: name.clone().into(),
            password: user.password.as_deref().map(local_hash::unmark).unwrap_or_default().into(),
            roles: user.roles.into_iter().collect(),
            options: Some(authpb::UserAddOptions { no_password: user.no_password }),
        };
        (name.into_bytes(), value.encode_to_vec())
    };
    let role = |(name, permissions): (String, Vec<Permission>)| {
        let key_permission = permissions.into_iter().map(response::permission).collect();
        let value = authpb::Role { name: name.clone().into(), key_permission };
        (name.into_bytes(), value.encode_to_vec())
    };
    buckets.insert(names::AUTH, state);
    buckets.insert(names::AUTH_USERS, users.into_iter().map(user).collect());
    buckets.insert(names::AUTH_ROLES, roles.into_iter().map(role).collect());
}

pub(super) fn value(change: Change) -> mvccpb::KeyValue {
    let kv = change.kv;
    let number = |revision: Revision| if change.deleted { 0 } else { revision.0 };
    mvccpb::KeyValue {
        key: kv.key.0,
        create_revision: number(kv.create_revision),
        mod_revision: number(kv.mod_revision),
        version: kv.version,
        value: kv.value.0,
        lease: kv.lease.map_or(0, |lease| lease.0),
    }
}

/// Returns an upper bound on the length of a change's encoded [`value`]. Each field that is present has a tag of one byte.
pub(super) fn value_bytes_max(size: ChangeSize) -> usize {
    /// The length of a negative number's encoding.
    const NUMBER_BYTES_MAX: usize = 10;
    let number = |number: u64| 1 + (number | 1).ilog2() as usize / 7 + 1;
    let bytes = |len: usize| number(len as u64) + len;
    if size.deleted {
        return bytes(size.key_bytes);
    }
    let revisions = 2 * number(size.revision.0.cast_unsigned());
    let version = number(size.version.unwrap_or(size.revision.0).cast_unsigned());
    let lease = if size.has_lease { 1 + NUMBER_BYTES_MAX } else { 0 };
    bytes(size.key_bytes) + revisions + version + bytes(size.value_bytes as usize) + lease
}
