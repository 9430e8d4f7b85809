//! Applies the entries of a model etcd, and reports them to the oracles.
//!
//! The model keeps its keys in Quorate's own store, so that a snapshot or a conversion only has to copy rows. It decodes
//! entries and validates changes of members itself, while the reference model executes the adapter's translation.

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::replica::{self, io::Response};
use quorate_core::request::{MemberChange, RequestOp};
use quorate_core::store::Members;
use quorate_core::store::io::Applied;
use quorate_core::{LogIndex, Term};
use quorate_etcd::etcd_dir::RawEntry;

use super::Etcd;
use super::request::{self, Content};
use crate::env::member::Committed;
use crate::migration::counts::Count;
use crate::migration::guest::Context;
use crate::oracles::Verdict;
use crate::plan::migration::place;

impl Etcd {
    pub(super) fn apply_entry(&mut self, entry: &RawEntry, cx: &mut Context<'_>) -> Verdict {
        let nothing = (0, Command::LeaseCheckpoint(Vec::new()), Author::Member);
        let (id, mut command, author) = match request::decode(entry).expect("the oracles have checked the new entry") {
            Content::Command(_, Command::Members(change), _)
                if !is_valid(&self.members(), &change, cx.plan.learners_max) =>
            {
                cx.checks.counts.add(Count::RefusedChanges, u64::from(self.raft.leads()));
                nothing
            }
            Content::Command(id, command, author) => (id, command, author),
            Content::Empty | Content::V2Put | Content::Alarm => nothing,
        };
        let awaited = self.waiting.requests.remove(&id);
        if let Command::Txn(txn) = &mut command
            && awaited.is_none()
            && cx.plan.drops_unawaited_ranges()
        {
            txn.success.retain(|op| !matches!(op, RequestOp::Range(_)));
            txn.failure.retain(|op| !matches!(op, RequestOp::Range(_)));
        }
        self.frontend.queue_entry((LogIndex(entry.index), Term(entry.term)), (command, author), awaited.is_some());
        self.run_applier(cx);
        let Some(replica::io::Input::Applied { mut applied, .. }) = self.actions.applied.drain(..).next() else {
            unreachable!("the applier reports each batch");
        };
        self.raft.applied = entry.index;
        self.check_applied(entry, &applied, cx)?;
        if let (Some(request), Some((_, result))) = (awaited, applied.results.pop()) {
            let answer = result.map(Response::Outcome);
            self.frontend.respond(cx.local, request, answer, &mut self.actions);
        }
        self.track_leases(&applied, cx.local);
        match applied.members {
            Some(members) if members.is_removed(cx.id) => cx.exits = true,
            Some(_) => self.configure(),
            None => {}
        }
        Ok(())
    }

    /// Reports an applied entry to the oracles, as the host does for a Quorate member.
    fn check_applied(&mut self, entry: &RawEntry, applied: &Applied, cx: &mut Context<'_>) -> Verdict {
        let (now, member, term) = (cx.now, place(cx.id), Term(self.raft.term));
        let (state, changes) = (self.frontend.published(), std::mem::take(&mut self.actions.changes));
        let translation = cx.checks.etcd_applied(now, cx.id, entry, applied)?;
        cx.checks.state.check_changes(cx.id, &changes)?;
        cx.checks.state.check(cx.id, state)?;

        let oracles = &mut *cx.oracles;
        oracles.consensus.observe_start(member, LogIndex(entry.index - 1));
        oracles.check_commits(cx.env, now, member, &mut vec![Committed::Entries(term, vec![translation])])?;
        oracles.membership.check_published(member, state.applied, state.view.members())?;
        oracles.reference.iter_mut().try_for_each(|it| it.check_published(member, state.applied, &state.view))?;
        oracles.history.record_revisions(cx.env, &mut oracles.locks, now, member, applied.revision, changes)?;
        oracles.leases.observe_applied(member, self.raft.leads().then_some(term), applied);
        oracles.leases.observe_turn(now, member);
        applied.leases.iter().try_for_each(|change| oracles.leases.check_change(change, now))
    }
}

/// Returns whether etcd accepts `change` when it applies it. (etcd: ValidateConfigurationChange)
fn is_valid(members: &Members, change: &MemberChange, learners_max: u32) -> bool {
    match change {
        MemberChange::Add { member, .. } => {
            let is_taken = members.iter().any(|it| it.id == member.id || it.peer_urls == member.peer_urls);
            let learners = members.iter().filter(|it| it.is_learner).count();
            !is_taken && !members.is_removed(member.id) && (!member.is_learner || learners < learners_max as usize)
        }
        MemberChange::Promote { id, .. } => members.get(*id).is_some_and(|member| member.is_learner),
        MemberChange::Remove { id, .. } | MemberChange::Update { id, .. } => members.get(*id).is_some(),
        MemberChange::Bootstrap(_) => false,
    }
}
