//! Gives members new addresses at the end of a run, while copies of the members try to join.
//!
//! Random members restart in three rounds. In the second, they get new or each other's addresses, and all current URLs in their
//! flags. The other members keep running, or are down for longer than the move takes. If the move copies the files, those members
//! get the new flags too. After each round, all members must follow one leader and list the current URLs. A client
//! writes meanwhile.
//!
//! The copies are taken before the first round. Each is a [`Roster`] that sends its hello to all members at every step, and the
//! oracle `address` requires that they refuse it.
//!
//! Exemption: a clone of a whole disk looks like its original, so it may join a member that has no stream with the original,
//! unless it has run beside the original for a while. In half of the runs, all copies do.

use quorate_core::request::Member;
use quorate_core::rng::Rng;
use quorate_core::{Instant, LogIndex};
use quorate_member::peer::place::Marks;
use quorate_member::peer::roster::Roster;
use quorate_member::peer::seat::Objection;

use super::probe::Probe;
use super::rolling_restart::is_settled;
use crate::devices::name::Name;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::command_line::{DEFAULT_PEER_URL, Written};
use crate::env::machine::CrashKind;
use crate::env::situations::Situation;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::addresses::{initial_member_id, peer_url};
use crate::plan::draw::{below, one_of};
use crate::plan::swarm::{Setup, Stream};

/// The port of a member's first peer URL.
const FIRST_PORT: u64 = 2380;
/// The port to which a member moves.
const NEW_PORT: u64 = 2480;
/// The port of a copy that has its own flags.
const COPY_PORT: u64 = 2580;
/// The pause between two writes.
const WRITE_PAUSE: Nanos = 300 * MILLI;

#[derive(Clone, Copy, Debug)]
enum Round {
    /// The copies run beside their originals.
    Coexist,
    Restart,
    Move,
}

/// The flags with which a copy is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyFlags {
    /// Those of the original before any move.
    Unchanged,
    /// No peer URLs.
    Default,
    /// Its own new URL, and the URLs of the other originals.
    Moved,
    /// The URLs of copies of all members.
    Rehearsal,
}

/// A second process of a member.
#[derive(Debug)]
struct Duplicate {
    original: usize,
    roster: Roster,
    flags: CopyFlags,
    /// Whether the files were copied instead of the whole disk, or the process has run beside its original.
    is_known_copy: bool,
    commit: LogIndex,
}

/// The remaining rounds.
#[derive(Debug)]
pub(crate) struct Moves {
    rng: Rng,
    /// The rounds that have not begun, with the next one last. `None` once the last is over, or if the run has none.
    rounds: Option<Vec<Round>>,
    /// `None` before the first round.
    duplicates: Option<Vec<Duplicate>>,
    /// The end of [`Round::Coexist`], while it lasts.
    coexists_until: Option<Nanos>,
    next_write: Nanos,
}

impl Moves {
    pub(super) fn new(setup: &Setup) -> Self {
        let mut rng = setup.stream(Stream::Address, 0);
        let has_rounds = rng.chance(1, 3) && setup.churn.is_none();
        let mut rounds = vec![Round::Restart, Round::Move, Round::Restart];
        rounds.extend(rng.chance(1, 2).then_some(Round::Coexist));
        Self { rng, rounds: has_rounds.then_some(rounds), duplicates: None, coexists_until: None, next_write: 0 }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Whether the probe's requests are the writes of this fault.
    pub(super) fn has_begun(&self) -> bool {
        self.duplicates.is_some()
    }

    /// Takes the next step. Returns true once all rounds are over.
    pub(super) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<bool, Violation> {
        // The rounds wait for sound members, but one whose damage was never noticed may stay suspect for good.
        let has_suspect = env.machines[..env.setup.members].iter().any(|machine| machine.damage.is_unreliable());
        if has_suspect && !self.has_begun() {
            self.rounds = None;
        }
        let Some(rounds) = self.rounds.as_mut().filter(|_| !env.is_embedded) else { return Ok(true) };
        self.duplicates.iter_mut().flatten().try_for_each(|duplicate| duplicate.check_refused(env))?;
        if self.coexists_until.take_if(|until| now >= *until).is_some() {
            self.duplicates.iter_mut().flatten().for_each(|duplicate| duplicate.is_known_copy = true);
        }
        if self.coexists_until.is_some() || !is_settled(env) || !lists_current_urls(env) || probe.is_probing() {
            if self.duplicates.is_some() && now >= self.next_write && !probe.is_probing() {
                probe.send_step(env, oracles, now, below(&mut self.rng, env.setup.members), 0);
            }
            if probe.is_probing() {
                self.next_write = now + WRITE_PAUSE;
            }
            let is_late = probe.is_late(now);
            return if is_late { Err(oracles.no_progress(env, None, "members got new addresses")) } else { Ok(false) };
        }
        let rng = &mut self.rng;
        self.duplicates.get_or_insert_with(|| (0..env.setup.members).map(|it| Duplicate::draw(env, rng, it)).collect());
        let is_everyone = rng.chance(1, 3);
        let chosen = Vec::from_iter((0..env.setup.members).filter(|_| is_everyone || rng.chance(1, 2)));
        match rounds.pop() {
            Some(Round::Coexist) => self.coexists_until = Some((Instant(now) + 3 * env.dial_timeout()).0),
            Some(Round::Restart) => chosen.iter().for_each(|member| restart(env, rng, now, *member, 2)),
            Some(Round::Move) => move_members(env, rng, now, &chosen),
            None => self.rounds = None,
        }
        probe.set_deadline(oracles.deadline(env, self.coexists_until.unwrap_or(now)));
        Ok(self.rounds.is_none())
    }
}

fn current_url(env: &Env, member: usize) -> String {
    env.machines[member].address.url.clone().unwrap_or_else(|| peer_url(member, FIRST_PORT))
}

/// Whether every member has the current peer URL of every member in its records.
fn lists_current_urls(env: &Env) -> bool {
    env.machines.iter().filter_map(|machine| machine.process.as_ref()).all(|process| {
        let record = |member| process.published().view.members().get(initial_member_id(member));
        (0..env.setup.members).all(|member| record(member).is_some_and(|it| it.peer_urls == [current_url(env, member)]))
    })
}

/// Kills a member, which stays down for up to this many election timeouts.
fn restart(env: &mut Env, rng: &mut Rng, now: Nanos, member: usize, timeouts: u64) {
    let down = MILLI + rng.below(timeouts * env.setup.knobs.election);
    env.kill(now, member, down, one_of(rng, &[CrashKind::Process, CrashKind::Power]));
}

fn move_members(env: &mut Env, rng: &mut Rng, now: Nanos, movers: &[usize]) {
    let swaps = movers.len() > 1 && rng.chance(1, 3);
    let copies_files = !swaps && rng.chance(1, 3);
    for (place, member) in movers.iter().enumerate() {
        let url =
            if swaps { peer_url(movers[(place + 1) % movers.len()], FIRST_PORT) } else { peer_url(*member, NEW_PORT) };
        let address = &mut env.machines[*member].address;
        address.url = Some(url);
        address.marks.is_copy = copies_files;
    }
    let text = if swaps { "swaps the addresses of members" } else { "gives members new addresses" };
    let members = movers.iter().fold(0, |members, member| members | 1 << member);
    env.trace
        .event(now, Kind::Fault, 0, movers.len() as u64, &[], || format!("{text}: {movers:?}, copied: {copies_files}"));
    env.recorder.note(now, || TimelineEvent::Fault { text: text.into(), members, until: now });
    env.situations.note_if(!movers.is_empty(), Situation::NewAddress);
    let listed = listing(env, |member| current_url(env, member));
    for member in 0..env.setup.members {
        let moves = movers.contains(&member);
        if moves || copies_files {
            env.machines[member].unit.moved_with = Some(listed.clone());
        }
        if moves || copies_files || rng.chance(1, 3) {
            restart(env, rng, now, member, if moves { 2 } else { 10 });
        }
    }
}

/// Returns an `--initial-cluster` that has each member with its present name and its `url`. All members must run.
fn listing(env: &Env, url: impl Fn(usize) -> String) -> Vec<Member> {
    let entry = |member: usize| {
        let process = env.machines[member].process.as_ref().expect("all members are settled");
        Member { peer_urls: vec![url(member)], ..process.own_record().clone() }
    };
    (0..env.setup.members).map(entry).collect()
}

impl Duplicate {
    fn draw(env: &Env, rng: &mut Rng, original: usize) -> Self {
        use CopyFlags::{Moved, Rehearsal, Unchanged};
        let kind = one_of(rng, &[Unchanged, CopyFlags::Default, Moved, Rehearsal]);
        let is_moved = |member| kind == Rehearsal || (kind == Moved && member == original);
        let mut listed = listing(env, |member| peer_url(member, if is_moved(member) { COPY_PORT } else { FIRST_PORT }));
        let (id, name) = (initial_member_id(original), listed[original].name.clone());
        if kind == CopyFlags::Default {
            listed = vec![Member { peer_urls: vec![DEFAULT_PEER_URL.into()], ..listed.swap_remove(original) }];
        }
        let line = Written::listing(original, id, name, listed).parse(env.setup.members, true);
        let machine = &env.machines[original];
        let process = machine.process.as_ref().expect("all members are settled");
        let has_copied_files = rng.chance(1, 2);
        let marks = Marks { is_copy: has_copied_files, ..machine.address.marks.clone() };
        let flags =
            line.expect("a member with data accepts any list").flags().place(id, process.published().view.members());
        let roster =
            Roster::placed(process.identity(), rng.next_u64(), flags, marks, process.published().view.members());
        Self { original, roster, flags: kind, is_known_copy: has_copied_files, commit: process.known_commit() }
    }

    /// Sends the hello to each member that can tell this process from the original.
    fn check_refused(&mut self, env: &mut Env) -> Verdict {
        let id = initial_member_id(self.original);
        for member in (0..env.setup.members).filter(|member| *member != self.original) {
            let contact = env.transports.contact(member, id);
            let url = current_url(env, member);
            let Some(process) = &mut env.machines[member].process else { continue };
            let record = process.published().view.members().get(id);
            let is_left_behind = record.is_some_and(|it| it.peer_urls != [peer_url(self.original, FIRST_PORT)]);
            let is_recognizable = match self.flags {
                _ if self.is_known_copy || contact.is_open => true,
                CopyFlags::Default | CopyFlags::Rehearsal => record.is_some(),
                // The roster gets the record with the driver's next turn.
                CopyFlags::Unchanged => is_left_behind && !process.has_input(),
                CopyFlags::Moved => false,
            };
            if !is_recognizable {
                continue;
            }
            let hello = self.roster.hello(initial_member_id(member), Some(&url), self.commit);
            match process.admit(&hello, contact) {
                Ok(()) => {
                    let text =
                        format!("{} accepts a second process of {}: {hello:?}", Name(member), Name(self.original));
                    return Err(Oracle::Address.violation(text));
                }
                Err(Objection::Duplicate) => self.roster.unmasked(initial_member_id(member)),
                Err(_) => {}
            }
        }
        Ok(())
    }
}
