//! Calls and commands that meet a member in a state which lasts only for a moment.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::space::Room;
use quorate_core::rng::Rng;
use quorate_core::{LeaseId, Term, Ttl, archive};
use quorate_member::service::call::{Call as _, MethodCall};
use quorate_member::service::io::{Event, Step};
use quorate_member::space::{BackupLimit, Monitor};
use quorate_member::status::Status;

use crate::components::Outcome;
use crate::components::in_memory::fixtures::record;
use crate::components::standalone::{Standalone, put};

pub(super) fn exercise(mut member: Standalone, _: &mut Rng) -> Outcome {
    member.settings.initial_cluster = vec![record(1), record(2)];
    let listed = member.call(pb::MemberListRequest::default())?.members;
    same!("the members before they have records", Vec::from_iter(listed.iter().map(|it| it.id)), [1, 2]);
    check_late_commands(&mut member)?;
    check_without_index(&mut member)
}

/// The commands of a former leader have no effect after those that have overtaken them.
fn check_late_commands(member: &mut Standalone) -> Outcome {
    for (term, timeline) in [(3, 30), (2, 20)] {
        member.apply(Author::Member, archive::Command::SetTimeline(Term(term), Some(timeline)))?;
    }
    same!("the timeline after a late command", member.store.view().archive().timeline, Some(30));
    member.apply(Author::Member, Command::LeaseCheckpoint(vec![(LeaseId(1), Some(Ttl(5)))]))?;
    member.load(&member.rows.clone())?;
    same!("the leases after the checkpoint of a revoked one", member.store.view().lease_count(), 0);
    Ok(())
}

/// While a member loads a snapshot, it refuses reads and backups, including those that have already begun.
fn check_without_index(member: &mut Standalone) -> Outcome {
    member.prepare(Command::Put(put("key", "value")))?;
    let request = pb::RangeRequest { key: "key".into(), serializable: true, ..Default::default() };
    let (mut begun, author) = (MethodCall::new(request.clone(), true), || Ok(Author::Nobody));
    let step = member.with_state(|state| begun.advance(Event::Received, state, &author))?;
    same!("the first step of a serializable read", step, Step::Reply);
    let backup = BackupLimit::new(&member.rows, &member.store.view());
    backup.check(&member.rows, &member.store.view(), Duration::from_hours(1))?;

    member.store.unload();
    let (view, stopped) = (member.store.view(), Some(Status::from(Error::Stopped)));
    same!("a read that has begun", &member.with_state(|state| begun.reply(state, &author)).err(), &stopped);
    same!("a new read", &member.call(request).err(), &stopped);
    same!("a backup that has begun", &backup.check(&member.rows, &view, Duration::ZERO).err(), &stopped);
    same!("the room without an index", Monitor::default().measure(&member.rows, &view).room, Room::Enough);
    Ok(())
}
