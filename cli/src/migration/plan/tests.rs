use quorate_etcd::peer::Version;

use quorate_doctor::cause::Problem;

use super::*;
use crate::migration::HashError;
use crate::migration::report::{Phase, Report};

/// Builds a healthy cluster from one word for each of the members m1, m2 and so on. `e` is etcd, `q` is Quorate before
/// the switch, and `s` is Quorate after it. A capital marks the leader, `l` a learner, and `-` a member that is down.
fn cluster(words: &str) -> Facts {
    let member = |(word, id): (&str, u64)| {
        let phase = match &word.to_lowercase()[..1] {
            "q" => Some(Phase::Following),
            "s" => Some(Phase::Switched),
            _ => None,
        };
        let report = phase.map(|phase| Report { phase, comparison: Comparison::Equal(9), ..Report::default() });
        Member {
            id,
            name: format!("m{id}"),
            is_learner: word.contains('l'),
            peer_urls: Vec::new(),
            endpoint: String::new(),
            program: if phase.is_some() { Program::Quorate(None) } else { Program::Etcd(Version::new(3, 6, 18)) },
            lag: if word.contains('-') { Err(Problem::ConnectionRefused.into()) } else { Ok(0) },
            bytes_in_use: 0,
            disk: Disk::Unchecked,
            report: report.filter(|_| !word.contains('-')),
        }
    };
    let words = || words.split(' ').zip(1..);
    Facts {
        members: words().map(member).collect(),
        leader: words().find(|(word, _)| word.starts_with(char::is_uppercase)).map(|(_, id)| id),
        cluster_version: Some(Version::new(3, 6, 0)),
        is_downgrading: Ok(false),
        has_v2_data: false,
        alarms: Vec::new(),
        closed_peer_urls: Vec::new(),
        hashes: Hashes::Compared { revision: 9, by_member: vec![(1, 5), (2, 5)] },
    }
}

/// Returns the stage, the next step or the problems, and the way back.
fn summary(facts: &Facts) -> String {
    let plan = Plan::new(facts);
    assert_eq!(plan.is_safe(), !matches!(plan.next, Step::Wait));
    let next = match plan.next {
        Step::Wait => plan.problems.iter().map(|problem| problem.kind).collect::<Vec<_>>().join(" "),
        Step::Replace(member) => format!("replace {}", member.name),
        Step::Switch(member) => format!("switch {}", member.name),
        Step::Done => "done".to_owned(),
    };
    let back = match plan.back {
        WayBack::Remove(member) => format!("remove {}", member.name),
        WayBack::Rejoin(member) => format!("rejoin {}", member.name),
        other => format!("{other:?}"),
    };
    format!("{:?}, {next}, {back}", plan.stage)
}

#[test]
fn learners_are_replaced_first_and_the_leader_last() {
    for (members, expected) in [
        ("E e e", "Etcd, replace m2, Unneeded"),
        ("e E e", "Etcd, replace m1, Unneeded"),
        ("E e e ql", "Canary, replace m2, remove m4"),
        ("E q e ql", "Mixed, replace m3, rejoin m2"),
        ("E q q el", "Mixed, replace m4, rejoin m2"),
        ("q q E e e", "Mixed, replace m4, rejoin m1"),
        ("E q q", "Mixed, switch m1, rejoin m2"),
        ("s S q", "Complete, done, Snapshot"),
        ("s S e", "Switched, replace m3, Snapshot"),
        ("S", "Complete, done, Snapshot"),
    ] {
        assert_eq!(summary(&cluster(members)), expected, "{members}");
    }
}

#[test]
fn v2_data_rules_out_an_online_migration_and_a_canary() {
    let facts = Facts { has_v2_data: true, ..cluster("E e e") };
    assert_eq!(summary(&facts), "Etcd, v2-data, Unneeded");
    assert!(!Plan::new(&facts).suggests_canary);
}

#[test]
fn no_step_is_safe_without_all_members_and_a_leader() {
    for (members, expected) in [
        ("E e- e", "Etcd, down, Unneeded"),
        ("E e e ql-", "Canary, down, remove m4"),
        ("E q q-", "Mixed, down, rejoin m3"),
        ("e- q q", "Mixed, down no-leader, StartEtcd"),
        ("q Q q", "Mixed, switching, rejoin m1"),
        ("e- S s", "Switched, down, Snapshot"),
        ("E e", "Etcd, too-few-voters, Unneeded"),
        ("E e ql", "Canary, too-few-voters, remove m3"),
    ] {
        assert_eq!(summary(&cluster(members)), expected, "{members}");
    }
}

#[test]
fn the_way_back_never_costs_the_quorum() {
    assert_eq!(summary(&cluster("E q")), "Mixed, too-few-voters, RestoreVoters");
    assert_eq!(summary(&cluster("E q e-")), "Mixed, down, RestoreVoters");
    assert_eq!(summary(&cluster("E q e- e e")), "Mixed, down, rejoin m2");
    let mut facts = cluster("E q e");
    facts.members[2].lag = Ok(3);
    assert_eq!(summary(&facts), "Mixed, lagging, RestoreVoters");
    let mut facts = cluster("E q q-");
    facts.members[1].lag = Err(Cause { kind: DIVERGED, ..Cause::unknown("") });
    assert_eq!(summary(&facts), "Mixed, diverged down, rejoin m3");

    for (kind, back) in [(DIVERGED, "rejoin m2"), (HALTED, "AllowSwitch")] {
        let mut facts = cluster("E q q");
        facts.members[1..].iter_mut().for_each(|member| member.lag = Err(Cause { kind, ..Cause::unknown("") }));
        assert_eq!(summary(&facts), format!("Mixed, {kind} {kind}, {back}"));
    }
}

#[test]
fn there_is_a_way_back_if_the_only_quorate_member_has_crashed() {
    for (members, expected) in [("q- E e", "Etcd, down, rejoin m1"), ("ql- E e e", "Etcd, down, remove m1")] {
        let mut facts = cluster(members);
        facts.members[0].program = Program::Unknown;
        assert_eq!(summary(&facts), expected);
    }
}

#[test]
fn each_problem_is_named() {
    type Change = fn(&mut Facts);
    let table: [(Change, &str); 17] = [
        (|it| it.members[1].report.as_mut().unwrap().no_connection_to = vec![4], "peer-unreachable"),
        (|it| it.members[1].report.as_mut().unwrap().no_connection_from = vec![1, 3], "peer-unreachable"),
        (|it| it.closed_peer_urls = vec![3], "peer-unreachable"),
        (|it| it.members[1].lag = Ok(3), "lagging"),
        (|it| it.members[2].program = Program::Unknown, "unidentified"),
        (|it| it.members[1].report = None, "no-report"),
        (|it| it.members[1].report = Some(Report::default()), "not-compared"),
        (|it| it.members[3].report = Some(Report::default()), "not-compared"),
        (
            |it| {
                it.members[1].lag = Err(Report { halted: Some(String::new()), ..Report::default() }.refusal().unwrap())
            },
            "halted",
        ),
        (|it| it.members[2].program = Program::Etcd(Version::new(3, 6, 13)), "too-old"),
        (|it| it.members[2].program = Program::Etcd(Version::new(3, 8, 0)), "too-new"),
        (|it| it.cluster_version = Some(Version::new(3, 4, 0)), "too-old"),
        (|it| it.is_downgrading = Ok(true), "downgrade"),
        (|it| it.is_downgrading = Err(tonic::Status::unavailable("")), "downgrade-unknown"),
        (|it| it.alarms.push("NOSPACE".to_owned()), "alarm"),
        (|it| it.hashes = Hashes::Unknown(HashError::NoVoter), "hashes-unknown"),
        (|it| it.hashes = Hashes::Compared { revision: 9, by_member: vec![(1, 5), (2, 5), (3, 6)] }, "hashes-differ"),
    ];
    for (change, kind) in table {
        let mut facts = cluster("E q e ql");
        change(&mut facts);
        assert_eq!(summary(&facts), format!("Mixed, {kind}, rejoin m2"));
    }
}

#[test]
fn a_canary_is_suggested_even_if_no_voter_can_be_replaced() {
    let suggests = |facts: &Facts| Plan::new(facts).suggests_canary;
    assert_eq!(["E e e", "E", "E e- e", "E e e ql"].map(|it| suggests(&cluster(it))), [true, true, false, false]);
    assert!(!suggests(&Facts { is_downgrading: Ok(true), ..cluster("E e e") }));
}

#[test]
fn a_majority_of_quorate_risks_an_unplanned_switch_unless_it_is_forbidden() {
    let risks = |facts: &Facts| Plan::new(facts).risks_unplanned_switch;
    let clusters = ["E e e", "E q e", "E q q", "E q e e e", "E q q e e"];
    assert_eq!(clusters.map(|it| risks(&cluster(it))), [false, true, true, false, true]);
    let mut facts = cluster("E q q");
    for report in facts.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        report.forbids_unplanned_switch = true;
    }
    assert!(!risks(&facts));
}

#[test]
fn a_machine_outside_the_peer_network_proves_nothing() {
    assert_eq!(summary(&Facts { closed_peer_urls: vec![2, 3], ..cluster("E e e") }), "Etcd, replace m2, Unneeded");
}

#[test]
fn etcd_is_not_hashed_while_a_member_is_awaited() {
    let needs = ["E q e", "E e ql", "E q- e", "S s s-"].map(|it| needs_hashes(&cluster(it)));
    assert_eq!(needs, [true, true, false, true]);
}

#[test]
fn a_small_disk_on_any_etcd_holds_up_the_first_step() {
    let mut facts = cluster("e e E");
    facts.members[2].disk = Disk::Short(quorate_storage::room::Room::at(".".as_ref(), None).shortage(1 << 60).unwrap());
    assert!(summary(&facts).contains("disk-space"));
}
