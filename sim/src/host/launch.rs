//! The steps before a member opens its disks: the operator writes its flags, and it asks its peers who it is.
//!
//! The operator leaves the flags of the first start alone, until a [fault](FlagEdit) edits them or the member does not start.

use quorate_core::NodeId;
use quorate_core::request::Member;
use quorate_core::rng::Rng;
use quorate_member::boot::{BootError, BootOptions};
use quorate_member::peer::applicant::Joined;
use quorate_member::peer::flags::{ClusterState, Others, Source, StartFlags};
use quorate_member::url::Url;
use quorate_member::wal;

use super::Host;
use super::inquiry::{Peers, UNDRAWN};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::command_line::{CommandLine, Force, Written};
use crate::env::member::{Process, SimStorage, initial_member};
use crate::env::situations::Situation;
use crate::oracles::start::{Applicant, check_flags, check_force};
use crate::oracles::{Verdict, Violation};
use crate::plan::addresses::{CLUSTER, initial_member_id, machine_of_url};
use crate::plan::draw::below;
use crate::plan::schedule::FlagEdit;
use crate::plan::swarm::Stream;

/// A start is *quick* if it follows the previous one within this time.
const QUICK_START_INTERVAL: Nanos = 2 * SECOND;
/// A member restarts frequently once it has had this many quick starts in a row.
const QUICK_STARTS_MIN: u64 = 5;

/// What a process knows before it opens its disks.
pub(super) struct Launch {
    pub(super) line: CommandLine,
    pub(super) boot: BootOptions,
    pub(super) others: Others,
    has_log: bool,
}

impl Host<'_> {
    /// Returns the options with which member `id` starts, or `None` if it cannot start now.
    pub(super) fn launch(&mut self, now: Nanos, machine: usize, id: NodeId) -> Result<Option<Launch>, Violation> {
        let rng = &mut self.env.setup.stream(Stream::Flags, machine).split(now);
        // If the disk fails here, the start will see it, too.
        let has_log = wal::exists(&mut self.env.machines[machine].disk).unwrap_or(true);
        match self.env.machines[machine].unit.mistake.take() {
            Some(FlagEdit::Copied) => self.start_with_copied_flags(now, machine, id)?,
            Some(_) => _ = self.is_force_prevented(now, machine, id, self.current_flags(machine, id)?.flags())?,
            None => {}
        }
        let written = self.write_flags(machine, id, has_log, rng);
        let line = check_flags(machine, written.parse(self.env.setup.members, has_log))?;
        let flags = line.flags();
        let is_checked = flags.forces_new_cluster && !self.env.machines[machine].backends.is_force_spent();
        if is_checked && self.is_force_prevented(now, machine, id, flags)? {
            self.env.machines[machine].unit.force = Force::Off;
            return Ok(None);
        }
        // The member waits only briefly for these answers, so half of them are too late.
        let seeks = flags.seeks_running_cluster(has_log) && rng.chance(1, 2);
        let running = if seeks { self.join(machine, Some(id), flags)? } else { None };
        let (disk, backends) = (&self.env.machines[machine].disk, &self.env.machines[machine].backends);
        let joining = |joined: Joined| (joined.boot_options(UNDRAWN), joined.others);
        let options = match flags.source(&mut SimStorage { disk, backends }, running, false, UNDRAWN) {
            Ok(Source::Peers) => self.join(machine, Some(id), flags)?.map(joining),
            Ok(Source::Running(joined)) => Some(joining(joined)),
            Ok(Source::Flags(boot, others)) => Some((boot, others)),
            Err(error) => {
                self.env.disk_failed(now, machine, &error);
                return Ok(None);
            }
        };
        match options.filter(|(boot, _)| has_log || self.may_create_log(id, boot)) {
            Some((boot, others)) => Ok(Some(Launch { line, boot, others, has_log })),
            None => {
                self.correct_flags(now, machine);
                Ok(None)
            }
        }
    }

    /// Asks the peers whether member `id` may give up its data, which is unusable for `reason`. Returns whether they confirm it.
    pub(super) fn confirm_rebuild(&self, machine: usize, id: NodeId, launch: &mut Launch, reason: &BootError) -> bool {
        let (flags, at) = (launch.line.flags(), |url: &Url| self.process_at(machine, url));
        if wal::salvage(&mut self.env.machines[machine].disk.copy()).is_ok_and(|log| log.is_none()) {
            let answers = Peers(&at).survey(flags);
            let found = flags.identify(&answers, <[Url]>::eq).ok().map(|found| (CLUSTER, found.joined().member));
            if found.or(flags.founding_identity()) != Some((CLUSTER, id)) {
                return false;
            }
        }
        let answer = Peers(&at).confirm_rebuild(flags, id).or_else(|| {
            let recorded = matches!(reason, BootError::Damage(_)).then(|| flags.with_recorded(self.records()))?;
            Peers(&at).confirm_rebuild(StartFlags { initial_cluster: &recorded, ..flags }, id)
        });
        let Some((boot, joined)) = answer else { return false };
        (launch.boot, launch.others) = (boot, joined.others);
        true
    }

    /// Lets the operator bring the flags of a member that has not started up to date.
    pub(super) fn correct_flags(&mut self, now: Nanos, machine: usize) {
        let may_be_wrong = self.env.setup.churn.is_some() && self.oracles.membership.is_bootstrapped();
        let unit = &mut self.env.machines[machine].unit;
        if (may_be_wrong || unit.edit.is_some()) && unit.edit.replace(FlagEdit::Current) != Some(FlagEdit::Current) {
            self.env.trace.event(now, Kind::Member, machine, 0, &[], || "does not start, and gets new flags".into());
        }
    }

    /// Records a successful start.
    pub(super) fn observe_launch(&mut self, now: Nanos, machine: usize, launch: &Launch) {
        let (records, flags) = (self.oracles.membership.latest(), launch.line.flags());
        let listed = flags.listed_members();
        let is_listed = |record: &Member| listed.iter().any(|entry| entry.peer_urls == record.peer_urls);
        let is_outdated = !records.is_empty() && (listed.len() != records.len() || !records.values().all(is_listed));
        let has_changed = !records.keys().copied().eq((0..self.env.setup.members).map(initial_member_id));
        let (situations, unit) = (&mut self.env.situations, &mut self.env.machines[machine].unit);
        let previous = unit.started_at.replace(now);
        let is_quick = previous.is_some_and(|previous| now < previous + QUICK_START_INTERVAL);
        unit.quick_starts = if is_quick { unit.quick_starts + 1 } else { 0 };
        situations.note_if(unit.quick_starts >= QUICK_STARTS_MIN && !self.env.is_healed, Situation::FrequentRestarts);
        situations.note_if(is_outdated && !self.env.is_healed, Situation::OutdatedFlags);
        let has_lost_disk = !launch.has_log && previous.is_some();
        situations.note_if(has_lost_disk && has_changed && !records.is_empty(), Situation::RejoinAfterChange);
        situations.note_if(previous.is_none() && self.oracles.membership.was_forced(), Situation::Regrowth);
        if unit.force == Force::Needed {
            unit.force = Force::Leftover;
            situations.note(Situation::ForcedStart);
        }
    }

    /// Returns the flags of the next start. Some starts have another name, as an operator may choose.
    fn write_flags(&self, machine: usize, id: NodeId, has_log: bool, rng: &mut Rng) -> Written {
        let (setup, unit) = (&self.env.setup, &self.env.machines[machine].unit);
        if let Some(listed) = &unit.moved_with {
            let name = listed[machine].name.clone();
            return Written { state: ClusterState::New, ..Written::listing(machine, id, name, listed.clone()) };
        }
        // The first leader records the names in its own list.
        let is_renamed = self.oracles.membership.is_bootstrapped() && rng.chance(1, 8);
        let name = format!("{}{}", Name(machine), if is_renamed { "-renamed" } else { "" });
        let listing = |listed| Written::listing(machine, id, name.clone(), listed);
        let mut written = match (unit.edit, &unit.added_with) {
            _ if setup.is_migration() => {
                let places = (0..setup.machines()).map(initial_member);
                listing(places.collect())
            }
            (None | Some(FlagEdit::First), Some(listed)) => listing(listed.clone()),
            (None | Some(FlagEdit::First), None) => {
                Written { state: ClusterState::New, ..listing((0..setup.members).map(initial_member).collect()) }
            }
            (Some(FlagEdit::New | FlagEdit::Dropped), _) => {
                Written { state: ClusterState::New, ..listing(self.records()) }
            }
            (Some(FlagEdit::Current | FlagEdit::OnePeer | FlagEdit::Copied | FlagEdit::Forced), _) => {
                listing(self.records())
            }
        };
        let is_listed = written.listed.iter().any(|entry| entry.id == id);
        match unit.edit {
            Some(FlagEdit::OnePeer) => {
                written.listed.retain(|entry| entry.id != id);
                let peer = below(rng, written.listed.len().max(1));
                written.listed = Vec::from_iter(written.listed.get(peer).cloned());
            }
            // A removed member is in no current list.
            _ if !is_listed => written.state = ClusterState::Existing,
            Some(FlagEdit::Dropped) => written.listed.retain(|entry| entry.id == id),
            // The operator forgets that the list has the name too.
            _ if is_renamed && has_log && !setup.skips_fsync() && rng.chance(1, 2) => {
                let own = written.listed.iter_mut().filter(|entry| entry.id == id);
                own.for_each(|entry| entry.name = Name(machine).to_string());
            }
            _ => {}
        }
        Written { forces_new_cluster: unit.force != Force::Off, ..written }
    }

    fn current_flags(&self, machine: usize, id: NodeId) -> Result<CommandLine, Violation> {
        let written = Written::listing(machine, id, Name(machine).to_string(), self.records());
        check_flags(machine, written.parse(self.env.setup.members, true))
    }

    /// Starts a process with an empty disk and a name of its own, whose other flags were copied from member `id`.
    fn start_with_copied_flags(&mut self, now: Nanos, machine: usize, id: NodeId) -> Verdict {
        let original = Written::listing(machine, id, Name(machine).to_string(), self.records());
        let copy = Written { name: "copy".to_owned(), ..original };
        let line = check_flags(machine, copy.parse(self.env.setup.members, false))?;
        // It may take the place of a member that has never started. The operator then stops it.
        let is_refused = self.join(machine, None, line.flags())?.is_none();
        let has_asked = line.flags().other_urls().any(|url| self.process_at(machine, url).is_some());
        self.env.situations.note_if(is_refused && has_asked, Situation::CopiedFlags);
        self.env.trace.event(now, Kind::Member, machine, is_refused.into(), &[], || {
            format!("a process with a copy of its flags is refused: {is_refused}")
        });
        Ok(())
    }

    /// Returns whether the peers keep member `id` from a start with `--force-new-cluster`.
    ///
    /// Exemption: the flag removes members that run but do not answer, and loses their writes. If the cluster does not need it, the
    /// operator stops after this check.
    fn is_force_prevented(
        &mut self,
        now: Nanos,
        machine: usize,
        id: NodeId,
        flags: StartFlags<'_>,
    ) -> Result<bool, Violation> {
        let is_prevented = Peers(&|url| self.process_at(machine, url)).prevent_force(flags, &self.records());
        check_force(self.env, &self.oracles.membership, (machine, id), flags, is_prevented)?;
        self.env.situations.note_if(is_prevented, Situation::RefusedForce);
        self.env.trace.event(now, Kind::Member, machine, is_prevented.into(), &[], || {
            format!("--force-new-cluster is refused, because the others have a quorum: {is_prevented}")
        });
        Ok(is_prevented)
    }

    /// Lets a process without a log ask who it is. It should be member `own`, or none.
    fn join(&self, machine: usize, own: Option<NodeId>, flags: StartFlags<'_>) -> Result<Option<Joined>, Violation> {
        let at = |url: &Url| self.process_at(machine, url);
        let answers = Peers(&at).survey(flags);
        let found = flags.identify(&answers, <[Url]>::eq);
        let joined = found.clone().ok().and_then(|found| match flags.state {
            ClusterState::New => flags.running_cluster(found),
            ClusterState::Existing => Some(found.joined()),
        });
        let applicant = Applicant { machine, own, flags, listed: flags.other_urls().filter_map(at).collect() };
        applicant.check(self.env, &self.oracles.membership, joined.as_ref().map(|it| it.member), found.err())?;
        Ok(joined)
    }

    /// Returns whether a process without a log continues as member `id` of this cluster.
    ///
    /// Exemption: a process that finds no running cluster founds the one in its flags, and a peer that lags may give it the ID of a
    /// removed member. The operator notices that, empties its disk and corrects its flags.
    fn may_create_log(&self, id: NodeId, boot: &BootOptions) -> bool {
        let is_empty =
            |founder: &NodeId| self.env.machine_of(*founder).is_some_and(|it| self.env.machines[it].has_new_disk);
        let founds = !boot.joins && self.oracles.membership.is_bootstrapped() && boot.voters.iter().all(is_empty);
        (boot.cluster, boot.member) == (CLUSTER, id) && !founds
    }

    fn records(&self) -> Vec<Member> {
        self.oracles.membership.latest().values().cloned().collect()
    }

    /// Returns the process that machine `from` reaches at `url`. Until a member moves, any URL in its record leads to it.
    fn process_at(&self, from: usize, url: &Url) -> Option<&Process> {
        let (machines, url) = (&self.env.machines, url.to_string());
        let to = machines.iter().position(|it| it.address.url.as_ref() == Some(&url)).or_else(|| {
            let owner = self.oracles.membership.latest().values().find(|record| record.peer_urls.contains(&url));
            let to = owner.map_or_else(|| machine_of_url(&url), |owner| self.env.machine_of(owner.id))?;
            machines.get(to)?.address.url.is_none().then_some(to)
        })?;
        self.env.reached(from).find(|process| Some(process.identity().member) == machines[to].id)
    }
}
