//! Tests of one adapter, with messages that the simulator's model of etcd does not send.

use std::sync::Arc;

use quorate_core::entry::{Configuration, Identity, Recovered, RecoveryState};
use quorate_core::{BootId, ClusterId, LogIndex, Term, raft};

use super::io::{Input, Output};
use super::*;
use crate::archive::Run;
use crate::etcd_dir::RawEntry;
use crate::peer::{Answer, Kind, Message};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const OWN: u64 = 1;
const LEADER: u64 = 2;
const CANDIDATE: u64 = 3;
/// The index of the member's last entry, which is committed.
const LAST: u64 = 6;

/// A Quorate voter beside two etcd voters.
struct Member {
    adapter: Adapter,
    driver: Driver,
    archive: Vec<Run>,
    now: Instant,
}

fn empty_replica() -> Replica {
    let config = replica::Config::new(raft::Config::new(1), BootId(1000));
    let (cluster, member, recovery_state) = (ClusterId(1), NodeId(OWN), RecoveryState::Normal);
    let voters = [OWN, LEADER, CANDIDATE].map(|id| (NodeId(id), incarnation(cluster, NodeId(id)))).into();
    let identity = Identity { cluster, member, incarnation: incarnation(cluster, member), recovery_state };
    let log = Recovered::new(identity, Configuration { voters, ..Configuration::default() });
    Replica::new(config, log, LogIndex(0), &[], Arc::default(), Instant(0))
}

impl Member {
    /// Returns a member that has just received its log from the leader of `term`.
    fn following(term: u64) -> Self {
        let (mut replica, now) = (empty_replica(), Instant(0));
        let config = Config { forbids_unplanned_switch: true, learners_max: 1 };
        let adapter = Adapter::start(config, &mut replica, StateHash::NotStarted, None, now).unwrap();
        let mut member = Self { adapter, driver: Driver::new(replica), archive: Vec::new(), now };
        let program = Program::Etcd { server: Version::OLDEST, cluster: Some(Version::OLDEST) };
        let answer = Some(Answer::Version(program));
        member.turn(vec![Input::Answer { from: NodeId(LEADER), question: Question::Version, answer }]);
        member.receive(Message { commit: LAST, ..append(term, (0, 0), &[1, 1, 1, 2, 2, term]) });
        assert_eq!(member.driver.replica().raft().status().commit, LogIndex(LAST));
        member
    }

    /// Runs turns until the archive has answered every search. Returns the other outputs.
    fn turn(&mut self, mut inputs: Vec<Input>) -> Vec<Output> {
        let mut others = Vec::new();
        loop {
            let (mut effects, mut out) = (Effects::default(), Vec::new());
            self.adapter.run_turn(self.now, &mut self.driver, (&mut Vec::new(), &mut inputs), (&mut effects, &mut out));
            for output in out {
                match output {
                    Output::Archive(run) => self.archive.push(run),
                    Output::Find(lookup) => inputs.push(Input::Found(lookup, lookup.trace(self.archive.iter()).ok())),
                    output => others.push(output),
                }
            }
            if inputs.is_empty() {
                return others;
            }
        }
    }

    /// Returns the indexes of the entries that the member passes on in response.
    fn receive(&mut self, message: Message) -> Vec<u64> {
        let entries = self.turn(vec![Input::Message(message)]).into_iter().flat_map(|output| match output {
            Output::Send(message) if message.kind() == Kind::Append => message.entries,
            _ => Vec::new(),
        });
        entries.map(|entry| entry.index).collect()
    }

    fn lose_leader(&mut self) {
        self.now = self.now + 10 * ELECTION_TIMEOUT;
        self.turn(Vec::new());
    }
}

fn append(term: u64, (log_term, index): (u64, u64), entry_terms: &[u64]) -> Message {
    let entries = (index + 1..).zip(entry_terms).map(|(index, &term)| RawEntry { term, index, ..RawEntry::default() });
    Message { log_term, index, entries: entries.collect(), ..Message::new(Kind::Append, LEADER, OWN, term) }
}

fn heartbeat(term: u64, commit: u64) -> Message {
    Message { commit, ..Message::new(Kind::Heartbeat, LEADER, OWN, term) }
}

/// Returns the pre-vote of an etcd that is in `term`.
fn pre_vote(from: u64, term: u64, (log_term, index): (u64, u64)) -> Message {
    Message { log_term, index, ..Message::new(Kind::PreVote, from, OWN, term + 1) }
}

/// Returns the messages that a restored cluster sends during and after its first election.
fn messages_after_restore() -> [Message; 3] {
    [pre_vote(LEADER, 1, (1, 3)), append(2, (1, 3), &[2]), heartbeat(2, 0)]
}

#[test]
fn a_restored_cluster_gets_no_entries_whichever_of_its_messages_arrive() {
    for term in [2, 4] {
        for subset in 1..8 {
            let mut member = Member::following(term);
            member.lose_leader();
            for (_, message) in (0..).zip(messages_after_restore()).filter(|(bit, _)| subset & (1 << bit) != 0) {
                assert!(member.receive(message).is_empty());
            }
            member.lose_leader();
            assert!(member.receive(pre_vote(CANDIDATE, term, (2, 4))).is_empty(), "term {term}, messages {subset:03b}");
            assert_eq!(member.adapter.stalemate(), Some(Stalemate::NewLog(NodeId(LEADER))));
        }
    }
}

#[test]
fn a_restore_is_noticed_before_the_former_leader_has_timed_out() {
    for message in messages_after_restore() {
        let mut member = Member::following(4);
        member.receive(message.clone());
        member.lose_leader();
        assert!(member.receive(pre_vote(CANDIDATE, 4, (2, 4))).is_empty(), "{message:?}");
    }
}

#[test]
fn entries_are_passed_on_again_after_a_leader_has_shown_the_same_history() {
    for message in messages_after_restore() {
        let mut member = Member::following(4);
        member.receive(message);
        member.receive(heartbeat(4, LAST));
        member.lose_leader();
        assert_eq!(member.receive(pre_vote(CANDIDATE, 4, (2, 4))), [5, LAST]);
    }
}

#[test]
fn late_heartbeats_and_new_leaders_are_not_mistaken_for_a_restore() {
    for message in [heartbeat(2, 4), heartbeat(4, 0), heartbeat(5, 0)] {
        let mut member = Member::following(4);
        member.receive(message.clone());
        member.lose_leader();
        assert_eq!(member.receive(pre_vote(CANDIDATE, 4, (2, 4))), [5, LAST], "{message:?}");
    }
}

#[test]
fn a_leader_that_lacks_a_committed_entry_halts_the_member() {
    let mut member = Member::following(4);
    member.receive(append(5, (2, 4), &[5]));
    assert_eq!(member.adapter.status().halted.as_deref(), Some(unrelated::OTHER_HISTORY));
}

#[test]
fn a_message_with_a_wrong_sender_or_receiver_is_ignored() {
    let mut member = Member::following(4);
    for (from, to) in [(LEADER, CANDIDATE), (0, OWN), (OWN, OWN)] {
        member.receive(Message { from, to, ..heartbeat(5, 0) });
        assert_eq!(member.driver.replica().raft().status().term, Term(4));
    }
}

#[test]
fn a_snapshot_that_cannot_be_converted_halts_the_member() {
    let mut member = Member::following(4);
    member.turn(vec![Input::Unsupported("it has v2 keys".into())]);
    assert_eq!(member.adapter.status().halted.as_deref(), Some("it has v2 keys"));
}

#[test]
fn a_rejected_transfer_starts_again_at_the_hint() {
    let mut member = Member::following(4);
    member.lose_leader();
    assert_eq!(member.receive(pre_vote(CANDIDATE, 4, (3, 5))), [LAST]);
    let reply = Message::new(Kind::AppendReply, CANDIDATE, OWN, 4);
    assert_eq!(member.receive(Message { reject: true, index: 5, reject_hint: 4, log_term: 2, ..reply }), [5, LAST]);
}

#[test]
fn a_forced_member_cannot_remove_a_member_that_follows_etcd() {
    let Member { mut adapter, mut driver, now, .. } = Member::following(2);
    let notice = || vec![Event::Frame(NodeId(4), quorate_core::format::codec::encode(&PeerMessage::Removed).0)];
    let mut effects = Effects::default();
    adapter.run_turn(now, &mut driver, (&mut notice(), &mut Vec::new()), (&mut effects, &mut Vec::new()));
    assert!(!effects.is_removed);
    driver.run_turn(now, &mut notice(), &mut effects);
    assert!(effects.is_removed, "the driver alone accepts the notice");
}
