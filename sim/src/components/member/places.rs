//! Which process a member accepts as its peer, after moves and copies.
//!
//! Each letter of a string is the peer URL of one of the members 1, 2 and 3. Capital letters are new URLs.

use std::collections::BTreeMap;

use quorate_core::request::Member;
use quorate_core::rng::Rng;
use quorate_core::store::Members;
use quorate_core::{Incarnation, LogIndex, NodeId};
use quorate_member::peer::Identity;
use quorate_member::peer::link::Contact;
use quorate_member::peer::place::{Flags, Marks};
use quorate_member::peer::roster::{Circumstances, Roster};
use quorate_member::peer::seat::Objection;

use crate::components::Outcome;
use crate::plan::addresses::CLUSTER;

const FIRST: NodeId = NodeId(1);
const SECOND: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const IDLE: Circumstances = Circumstances { commit: LogIndex(10), contact: Contact { is_open: false, live_ticks: 0 } };

pub(super) fn run(_: &mut Rng) -> Outcome {
    check_missed_moves()?;
    check_parked_record()?;
    check_copied_cluster()?;
    check_unchecking_peer()
}

fn records(letters: &str) -> Vec<Member> {
    let record = |(url, id): (char, u64)| Member {
        id: NodeId(id),
        name: format!("m{id}"),
        peer_urls: vec![url.to_string()],
        client_urls: Vec::new(),
        is_learner: false,
    };
    letters.chars().zip(1..).map(record).collect()
}

fn identity(member: NodeId) -> Identity {
    Identity { cluster: CLUSTER, member, incarnation: Incarnation(member.0) }
}

/// Starts a process that has the `recorded` URLs in its data, and the `listed` URLs in its flags.
fn start(id: NodeId, recorded: &str, listed: &str, marks: Marks) -> Roster {
    let mut listed = BTreeMap::from_iter(records(listed).into_iter().map(|it| (it.id, it.peer_urls)));
    let advertised = listed.remove(&id).expect("the flags list all members");
    let flags = Flags { confirmed: Some(advertised.clone()), advertised, listed };
    Roster::placed(identity(id), id.0, flags, marks, &Members::new(records(recorded), []))
}

fn copied() -> Marks {
    Marks { urls: None, is_copy: true }
}

fn is_copy(roster: &Roster) -> bool {
    roster.progress().is_some_and(|progress| progress.marks.is_copy)
}

/// Lets `from` dial `to` at `url`.
fn dial(from: &mut Roster, url: &str, to: &mut Roster) -> Result<(), Objection> {
    let (caller, callee) = (from.identity().member, to.identity().member);
    if let Err(objection) = to.admit(&from.hello(callee, Some(url), IDLE.commit), IDLE) {
        from.found(callee, url, to.process());
        return Err(objection);
    }
    from.answered(url, &to.hello(caller, None, IDLE.commit), IDLE)
}

/// Member 1 has missed the move of member 3. It accepts a doubtful process only if its own flags list that process.
fn check_missed_moves() -> Outcome {
    for (own_flags, peer_flags, commit, expected) in [
        // Member 3 moves again, and its commit index does not show that its record is newer.
        ("abD", "abD", 9, Ok(())),
        ("abc", "abD", 9, Err(Objection::Elsewhere)),
        // The record of member 3 is newer, but its flags have another URL for member 1, as those of a rehearsal do.
        ("abC", "AbC", 11, Ok(())),
        ("abc", "AbC", 11, Err(Objection::Elsewhere)),
    ] {
        let mut first = start(FIRST, "abc", own_flags, Marks::default());
        first.not_found(THIRD, "c");
        let hello = start(THIRD, "abC", peer_flags, Marks::default()).hello(FIRST, Some("a"), LogIndex(commit));
        same!("the answer of a member with {own_flags} to one with {peer_flags}", first.admit(&hello, IDLE), expected);
    }
    Ok(())
}

/// A member that has given up its URL for a swap is accepted, although its own log lacks that change.
fn check_parked_record() -> Outcome {
    let hello = start(THIRD, "abc", "acb", Marks::default()).hello(FIRST, Some("a"), LogIndex(9));
    for (url, expected) in [("unix://moving-3:0", Ok(())), ("C", Err(Objection::Elsewhere))] {
        let mut first = start(FIRST, "abc", "abc", Marks::default());
        let mut members = records("abc");
        members[2].peer_urls = vec![url.to_owned()];
        first.record(members.iter());
        first.not_found(THIRD, url);
        same!("the answer to a moving member that is recorded at {url}", first.admit(&hello, IDLE), expected);
    }
    Ok(())
}

/// A copy loses its mark once it works with all other members, but not before it knows who they are.
fn check_copied_cluster() -> Outcome {
    for recorded in ["abc", ""] {
        let mut third = start(THIRD, recorded, "abc", copied());
        for (id, url) in [(FIRST, "a"), (SECOND, "b")] {
            require!(is_copy(&third), "a copy loses its mark before it has met the member at {url}");
            let hello = start(id, "abc", "abc", copied()).hello(THIRD, None, IDLE.commit);
            third.answered(url, &hello, IDLE)?;
        }
        same!("the mark of a copy with the records {recorded:?}", is_copy(&third), recorded.is_empty());
    }
    Ok(())
}

/// A member that follows etcd cannot recognize a copy, so the copy must wait until that member has dialled it.
fn check_unchecking_peer() -> Outcome {
    let mut first = Roster::new(identity(FIRST), vec!["a".to_owned()]);
    let mut copy = start(THIRD, "abc", "abC", copied());
    same!("the first call of a copy", dial(&mut copy, "a", &mut first), Err(Objection::Uncheckable));
    dial(&mut first, "C", &mut copy)?;
    dial(&mut copy, "a", &mut first)?;

    let mut second = start(SECOND, "abc", "abc", Marks::default());
    same!("a call from an unchecked process", dial(&mut first, "b", &mut second), Err(Objection::Unchecked));
    dial(&mut second, "a", &mut first)?;
    Ok(dial(&mut first, "b", &mut second)?)
}
