//! The members 1, 2 and 3 are recorded at the URLs `a`, `b` and `c`. Capital letters are their new URLs.

use quorate_core::{ClusterId, Incarnation};

use super::*;

const IDLE: Circumstances = Circumstances { commit: LogIndex(10), contact: Contact { is_open: false, live_ticks: 0 } };

fn urls(url: char) -> Vec<String> {
    vec![url.to_string()]
}

fn records(letters: &str) -> Members {
    let member = |(url, id)| Member {
        id: NodeId(id),
        name: format!("m{id}"),
        peer_urls: urls(url),
        client_urls: vec![],
        is_learner: false,
    };
    Members::new(letters.chars().zip(1..).map(member), [])
}

/// Starts a process of member `id` that has the `recorded` URLs in its data, and the `listed` ones in its flags.
fn start(id: u64, process_id: u64, recorded: &str, listed: &str, marks: Marks) -> Roster {
    let mut listed = urls_by_id(records(listed).iter());
    let advertised = listed.remove(&NodeId(id)).unwrap();
    let flags = Flags { confirmed: Some(advertised.clone()), advertised, listed };
    let identity = Identity { cluster: ClusterId(1), member: NodeId(id), incarnation: Incarnation(id) };
    let mut roster = Roster::placed(identity, process_id, flags, marks, &records(recorded));
    roster.record(records(recorded).iter());
    roster
}

fn original(id: u64) -> Roster {
    start(id, id, "abc", "abc", Marks::default())
}

/// Returns the marks of a member that has last run at `url`.
fn settled(url: char) -> Marks {
    Marks { urls: Some(urls(url)), is_copy: false }
}

fn copied(url: char) -> Marks {
    Marks { is_copy: true, ..settled(url) }
}

/// Lets `from` dial `to` at `url`.
fn dial(from: &mut Roster, url: &str, to: &mut Roster) -> Result<(), Objection> {
    let hello = from.hello(to.own.member, Some(url), IDLE.commit);
    to.admit(&hello, IDLE).inspect_err(|_| from.found(to.own.member, url, to.process()))?;
    from.answered(url, &to.hello(from.own.member, None, IDLE.commit), IDLE)
}

/// Returns member 1, which has found nobody at `url` as member 3.
fn missing_third(recorded: &str, url: &str) -> Roster {
    let mut first = start(1, 1, recorded, "abc", Marks::default());
    first.not_found(NodeId(3), url);
    first
}

/// Lets `first` reach the original member 3, which refuses the stream until it has dialled back.
fn find_third(first: &mut Roster) {
    assert_eq!(dial(first, "c", &mut original(3)), Err(Objection::Unchecked));
}

#[test]
fn a_member_moves_once_its_old_url_has_failed() {
    let (mut first, mut moved) = (original(1), start(3, 4, "abc", "abC", settled('c')));
    assert_eq!(dial(&mut moved, "a", &mut first), Err(Objection::Unchecked));
    first.not_found(NodeId(3), "c");
    assert_eq!(dial(&mut moved, "a", &mut first), Ok(()));
    assert_eq!(first.urls_of(NodeId(3)), ["c", "C"]);
    assert_eq!(moved.progress().unwrap().destination, Some(urls('C')));
    moved.record(records("abC").iter());
    assert_eq!(moved.progress(), Some(Progress { marks: settled('C'), ..Progress::default() }));
}

#[test]
fn a_member_moves_although_its_old_url_still_works() {
    let mut moved = start(3, 4, "abc", "abC", settled('c'));
    moved.not_found(NodeId(1), "a");
    assert_eq!(dial(&mut original(1), "c", &mut moved), Ok(()));
    assert_eq!(moved.progress().unwrap().destination, Some(urls('C')));
}

#[test]
fn a_member_gives_up_its_url_early_only_for_another_that_wants_it() {
    let mut third = start(3, 4, "abc", "acb", settled('c'));
    let progress = |roster: &Roster| roster.progress().map(|it| (it.destination, it.blocked_by)).unwrap();
    assert_eq!(progress(&third), (None, Some(NodeId(2))));
    let mut second = start(2, 5, "abc", "acb", settled('b'));
    third.not_found(NodeId(2), "b");
    second.not_found(NodeId(3), "c");
    assert_eq!(dial(&mut second, "b", &mut third), Ok(()));
    assert_eq!(progress(&third), (Some(vec![parking_url(NodeId(3))]), Some(NodeId(2))));
}

#[test]
fn a_clone_that_has_run_beside_its_original_remains_a_copy() {
    let (mut first, mut clone) = (original(1), start(3, 4, "abc", "abC", settled('c')));
    let hello = clone.hello(NodeId(1), Some("a"), IDLE.commit);
    first.found(NodeId(3), "c", ProcessId(Some(3)));
    let mut admit =
        |live_ticks, is_open| first.admit(&hello, Circumstances { contact: Contact { is_open, live_ticks }, ..IDLE });
    assert_eq!([admit(50, true), admit(51, true)], [Err(Objection::Taken); 2]);
    assert_eq!(admit(60, false), Err(Objection::Duplicate));
    clone.unmasked(NodeId(1));
    assert_eq!(dial(&mut clone, "a", &mut missing_third("abc", "c")), Err(Objection::Copy));
}

#[test]
fn no_process_counts_beside_a_running_original() {
    for (listed, marks) in
        [("abc", Marks::default()), ("abC", Marks::default()), ("abc", copied('c')), ("abC", copied('c'))]
    {
        let mut first = missing_third("abc", "c");
        find_third(&mut first);
        assert_eq!(dial(&mut start(3, 4, "abc", listed, marks), "a", &mut first), Err(Objection::Taken));
    }
}

#[test]
fn the_process_at_the_recorded_url_ousts_another_for_good() {
    let (mut first, mut clone) = (missing_third("abc", "c"), start(3, 4, "abc", "abc", Marks::default()));
    assert_eq!(dial(&mut clone, "a", &mut first), Ok(()));
    find_third(&mut first);
    assert_eq!(first.holder(NodeId(3)), Some(ProcessId(Some(3))));
    first.not_found(NodeId(3), "c");
    assert_eq!(dial(&mut clone, "a", &mut first), Err(Objection::Duplicate));
}

#[test]
fn a_copy_replaces_a_stopped_original_only_on_request() {
    let mut copy = start(3, 4, "abc", "abC", copied('c'));
    assert_eq!(dial(&mut copy, "a", &mut missing_third("abc", "c")), Err(Objection::Copy));
    let mut told = start(1, 1, "abc", "abC", Marks::default());
    told.not_found(NodeId(3), "c");
    assert_eq!(dial(&mut copy, "a", &mut told), Ok(()));
    assert!(copy.progress().unwrap().marks.is_copy);
    assert_eq!(dial(&mut missing_third("abC", "C"), "C", &mut copy), Ok(()), "after member update");
    assert!(!copy.progress().unwrap().marks.is_copy);
}

#[test]
fn copies_of_all_members_find_only_each_other() {
    let (mut first, mut third) = (start(1, 4, "abc", "ABC", copied('a')), start(3, 5, "abc", "ABC", copied('c')));
    assert!(dial(&mut third, "a", &mut original(1)).is_err());
    assert_eq!(dial(&mut third, "A", &mut first), Err(Objection::Unchecked));
    assert_eq!(dial(&mut first, "C", &mut third), Ok(()));
    assert_eq!(dial(&mut third, "A", &mut first), Ok(()));
    assert_eq!(third.hello(NodeId(1), Some("a"), IDLE.commit).protocol_min, PLACE_PROTOCOL);
    let mut clone = start(3, 6, "abc", "ABC", Marks::default());
    assert_eq!(dial(&mut clone, "a", &mut missing_third("abc", "c")), Err(Objection::Unlisted));
}

#[test]
fn flags_that_are_not_known_to_have_changed_do_not_undo_a_member_update() {
    for marks in [settled('c'), Marks::default()] {
        let third = start(3, 4, "abC", "abc", marks);
        assert_eq!(third.progress(), Some(Progress { marks: settled('c'), ..Progress::default() }));
    }
}

#[test]
fn an_original_that_was_left_behind_stays_out() {
    assert_eq!(dial(&mut original(3), "a", &mut missing_third("abC", "C")), Err(Objection::Elsewhere));
}

#[test]
fn a_member_that_has_missed_a_move_accepts_the_newer_record() {
    let hello = |commit| start(3, 4, "abC", "abC", Marks::default()).hello(NodeId(1), Some("a"), LogIndex(commit));
    assert_eq!(missing_third("abc", "c").admit(&hello(9), IDLE), Err(Objection::Elsewhere));
    assert_eq!(missing_third("abc", "c").admit(&hello(11), IDLE), Ok(()));
}

#[test]
fn a_peer_that_checks_no_places_must_connect_first() {
    let mut trusting = Roster::new(original(1).own, urls('a'));
    let mut copy = start(3, 4, "abc", "abC", copied('c'));
    assert_eq!(dial(&mut copy, "a", &mut trusting), Err(Objection::Uncheckable));
    assert_eq!(dial(&mut trusting, "C", &mut copy), Ok(()));
    assert_eq!(dial(&mut copy, "a", &mut trusting), Ok(()));
}
