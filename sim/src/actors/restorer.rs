//! The operator who saves backups, and restores them into the running cluster. Several commands may run at once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quorate_api::quorate::restore::v1::RestoreResponse;
use quorate_core::restore::Status;
use quorate_member::client::restore::Step;
use quorate_member::rpc::Rpc;

use self::backup::SavedBackup;
use self::command::{Arguments, Command};
use super::Actor;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::Answer;
use crate::plan::draw::one_of;
use crate::plan::schedule::{Fault, Mishap, Users};
use crate::plan::swarm::pick;
use crate::plan::swarm::restores::CLOCK_JUMP;
use crate::plan::wire;

pub(crate) mod backup;
mod command;

/// The pause between two steps while a command runs, or while the cluster awaits one.
const STEP_PAUSE: Nanos = 20 * MILLI;
/// The pause before the operator of a cluster that awaits a restore repeats a command that has not succeeded.
const REPEAT_PAUSE: Nanos = 2 * SECOND;

pub(crate) struct Restorer {
    link: usize,
    /// The backups, oldest first.
    backups: Vec<Arc<SavedBackup>>,
    commands: Vec<Command>,
    /// The calls in flight, each with the ID of its command and the status that the log showed when it was sent.
    pending: BTreeMap<u64, (u64, Step, Status)>,
    calls: u64,
    /// The number of the latest timer. Earlier timers are ignored.
    timer: u64,
    /// The latest time at which a command was running.
    busy_at: Nanos,
}

impl Restorer {
    /// Starts the operator, who has the `backup` of the lost cluster if there was one.
    pub(crate) fn start(env: &mut Env, backup: Option<SavedBackup>) -> Self {
        let (link, backups) = (env.add_client_links(1).start, Vec::from_iter(backup.map(Arc::new)));
        let mut restorer =
            Self { link, backups, commands: Vec::new(), pending: BTreeMap::new(), calls: 0, timer: 0, busy_at: 0 };
        restorer.set_timer(env, STEP_PAUSE);
        restorer
    }

    /// Saves or restores a backup, if `fault` asks for that.
    pub(crate) fn perform(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, fault: Fault) -> Verdict {
        let source = match fault {
            Fault::Backup { member } => Some(member),
            Fault::Restore { .. } if self.backups.is_empty() => oracles.backup_source(env),
            _ => None,
        };
        if let Some(member) = source {
            self.backups.push(Arc::new(SavedBackup::save(env, oracles, member)?));
            oracles.has_backup = true;
        }
        if let Fault::Restore { age, jump, users, pause, mishap, calls } = fault {
            self.run(env, oracles, now, age, Arguments { jump, users, pause, mishap, calls });
            self.advance(env, oracles, now);
        }
        Ok(())
    }

    /// Starts a command for the backup that has `age` newer ones, or else for the oldest.
    fn run(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, age: usize, arguments: Arguments) {
        let backup = Arc::clone(&self.backups[(self.backups.len() - 1).saturating_sub(age)]);
        let id = env.client_links[self.link].rng.next_u64().max(1);
        oracles.restores().observe_command(id, Arc::clone(&backup.contents), arguments.pause);
        self.commands.push(Command::new(now, id, backup, arguments));
    }

    /// Sends the calls that are due, each to a random member.
    fn advance(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos) {
        let (client, members) = (self.link, oracles.members_to_ask(env));
        for command in self.commands.iter_mut().filter(|_| !members.is_empty()) {
            self.busy_at = now;
            while let Some(request) = command.next_call(now) {
                self.calls += 1;
                let (call, id) = (self.calls, command.id);
                let (step, encoded) = (request.step(), (Rpc::from(&request), request.encode()));
                self.pending.insert(call, (id, step, oracles.restores().status(id)));
                let rng = &mut env.client_links[client].rng;
                let member = one_of(rng, &members);
                let timeout = pick(rng, &[(1, 50 * MILLI), (4, 500 * MILLI), (2, 3 * SECOND)]);
                let timeout = if env.stage.is_final() { 8 * SECOND } else { timeout };
                let text = || format!("restore {id:x}: {step:?}");
                env.trace.event(now, Kind::Client, client, encoded.0 as u64, &encoded.1, text);
                env.recorder.note(now, || TimelineEvent::RequestSent { client, call, member, text: text() });
                let token = env.identity(now, client).filter(|_| step != Step::Status);
                env.send_call(now, member, CallId { client, call }, encoded, token, timeout);
            }
        }
        self.commands.retain(|command| !command.has_ended());
        oracles.restores().is_commanded = !self.commands.is_empty() || !self.pending.is_empty();
        if !self.commands.is_empty() || oracles.awaits_restore() {
            self.set_timer(env, now + STEP_PAUSE);
        }
    }

    fn set_timer(&mut self, env: &mut Env, at: Nanos) {
        self.timer += 1;
        env.events.push(at, queue::client(self.link, 2), Event::ClientStep { link: self.link, timer: self.timer });
    }
}

impl Actor for Option<Restorer> {
    fn links(&self) -> Range<usize> {
        self.as_ref().map_or(0..0, |restorer| restorer.link..restorer.link + 1)
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, _: usize, timer: u64) {
        let Some(restorer) = self.as_mut().filter(|restorer| restorer.timer == timer) else { return };
        if oracles.awaits_restore() && restorer.commands.is_empty() && now > restorer.busy_at + REPEAT_PAUSE {
            let arguments =
                Arguments { jump: CLOCK_JUMP, users: Users::Keep, pause: 0, mishap: Mishap::None, calls: 0 };
            restorer.run(env, oracles, now, 0, arguments);
        }
        restorer.advance(env, oracles, now);
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        CallId { client, call }: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(restorer) = self else { return Ok(()) };
        let Some((id, step, before)) = restorer.pending.remove(&call) else { return Ok(()) };
        env.recorder.note_end(now, CallId { client, call }, answer.as_ref());
        let answer = answer.map(|answer| answer.map(wire::message::<RestoreResponse>));
        answer.iter().flatten().try_for_each(|reply| oracles.check_restore_reply(id, &before, reply))?;
        if let Some(command) = restorer.commands.iter_mut().find(|command| command.id == id) {
            command.answered(now, step, answer);
            command.ending().map_or(Ok(()), |ending| oracles.check_restore_ending(id, ending))?;
        }
        restorer.advance(env, oracles, now);
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.as_ref().is_none_or(|restorer| restorer.commands.is_empty() && restorer.pending.is_empty())
    }
}
