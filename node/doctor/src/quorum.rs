//! Decides whether a cluster can do without one of its members, for `member can-stop` and `member remove`.

use crate::cause::{Cause, Problem};
use crate::cluster::{Answer, Cluster, Member, own_errors};
use crate::kind;
use crate::reports::Setups;

/// The voters of a cluster, and whether a quorum can count on each. Learners are omitted.
pub struct Voters<'a> {
    cluster: &'a Cluster,
    setups: &'a Setups,
    voters: Vec<(&'a Member, Health)>,
}

/// Whether a quorum can count on a voter. The texts are phrased to follow its name.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Health {
    Healthy,
    /// The voter may be a part of the quorum, now or in a moment, but that is not certain.
    Doubtful(String),
    /// The voter is of no use until it recovers.
    Broken(String),
}

/// Why a member must not stop now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The others are too few, however healthy they are.
    TooFewVoters(String),
    /// The others are not healthy enough yet.
    Unhealthy(String),
}

impl<'a> Voters<'a> {
    /// Assesses each voter. `confirmed` has the IDs of the members that have just completed a linearizable read.
    pub fn new(cluster: &'a Cluster, setups: &'a Setups, confirmed: &[u64]) -> Self {
        let assess = |member: &'a Member| {
            let health = match &member.answer {
                Ok(answer) => health_of_running(cluster, setups, member.id, answer, confirmed),
                Err(cause) => health_of_silent(cluster, setups, member, cause),
            };
            (member, health)
        };
        let voters = cluster.members.iter().filter(|member| !member.is_learner).map(assess).collect();
        Self { cluster, setups, voters }
    }

    /// Checks that the voters other than the member `id` have a healthy quorum. That member's own state does not matter.
    ///
    /// # Errors
    /// The objection, which names the problems of the others.
    pub fn check_stop(&self, id: u64) -> Result<(), Objection> {
        let (voters, healthy) = (self.voters.len(), self.healthy_without(id));
        let needed = quorum(voters);
        if self.others(id).count() < needed {
            return Err(Objection::TooFewVoters(format!(
                "a cluster of {} has no quorum without it. If you accept an outage until it is back, stop it without this check",
                counted(voters)
            )));
        }
        // A cluster that only lacks room may need restarts to get more.
        if let Some(cause) = self.cluster.write_failure().filter(|cause| cause.kind != kind::PUTS_REFUSED) {
            return Err(Objection::Unhealthy(format!("the cluster {}{}", cause.problem, self.problems_without(id))));
        }
        if healthy < needed {
            return Err(Objection::Unhealthy(format!(
                "a quorum needs {needed} healthy voters, and {healthy} would remain{}",
                self.problems_without(id)
            )));
        }
        Ok(())
    }

    /// Describes the consequence of removing the member `id`, if the cluster would then tolerate no failure. Removing a learner
    /// or a broken voter costs no tolerance, and a cluster refuses to remove its only voter.
    pub fn risk_of_removal(&self, id: u64) -> Option<String> {
        let (member, health) = self.voters.iter().find(|(member, _)| member.id == id)?;
        let (left, healthy) = (self.voters.len() - 1, self.healthy_without(id));
        // If the others have no quorum, the removal can commit only once this member works again.
        let is_dead = member.is_unstarted() || matches!(health, Health::Broken(_)) && healthy >= quorum(left + 1);
        if is_dead || left == 0 || healthy > quorum(left) {
            return None;
        }
        let effect = match left {
            _ if healthy < quorum(left) => "the cluster may lose its quorum",
            1 => "the data has a single copy",
            _ => "one more failure would stop the cluster",
        };
        let problems = self.problems_without(id);
        Some(format!("removing {} leaves {}, so {effect}{problems}", member.label(), counted(left)))
    }

    fn others(&self, id: u64) -> impl Iterator<Item = &(&'a Member, Health)> {
        self.voters.iter().filter(move |(member, _)| member.id != id)
    }

    fn healthy_others(&self, id: u64) -> Vec<&'a Member> {
        self.others(id).filter(|(_, health)| *health == Health::Healthy).map(|(member, _)| *member).collect()
    }

    /// Whether neither member can connect to the other. One connection carries both directions.
    fn is_cut(&self, one: &Member, other: &Member) -> bool {
        let fails = |from: &Member, to: &Member| self.setups.connects(self.cluster.id, from.id, to.id) == Some(false);
        fails(one, other) && fails(other, one)
    }

    /// Returns the most healthy voters that one of them could lead, without the member `id`.
    fn healthy_without(&self, id: u64) -> usize {
        let healthy = self.healthy_others(id);
        let led_by = |leader: &&Member| healthy.iter().filter(|other| !self.is_cut(leader, other)).count();
        healthy.iter().map(led_by).max().unwrap_or(0)
    }

    /// Returns a further sentence for each problem of the other voters.
    fn problems_without(&self, id: u64) -> String {
        let mut text = String::new();
        for (member, health) in self.others(id) {
            if let Health::Doubtful(problem) | Health::Broken(problem) = health {
                text += &format!(". {} {problem}", member.label());
            }
        }
        let healthy = self.healthy_others(id);
        for (at, one) in healthy.iter().enumerate() {
            for other in healthy[at + 1..].iter().filter(|other| self.is_cut(one, other)) {
                text += &format!(". {} and {} cannot connect to each other", one.label(), other.label());
            }
        }
        text
    }
}

fn health_of_running(cluster: &Cluster, setups: &Setups, id: u64, answer: &Answer, confirmed: &[u64]) -> Health {
    // An alarm without a member concerns all of them.
    if cluster.alarms.iter().any(|(named, alarm)| alarm == "CORRUPT" && [0, id].contains(named)) {
        return Health::Broken("has a CORRUPT alarm".to_owned());
    }
    // Puts fail if a quorum needs a member that is short of room. That costs nothing if they fail already.
    let refuses_puts = cluster.write_failure().is_some_and(|cause| cause.kind == kind::PUTS_REFUSED);
    let is_shortage = |cause: &Cause| matches!(cause.kind, kind::DISK_SPACE | kind::MEMORY);
    let error = own_errors(&answer.status).find(|cause| !(refuses_puts && is_shortage(cause)));
    match error {
        Some(Cause { kind: kind::STALLED | kind::EXCLUDED, problem, .. }) => Health::Broken(problem),
        _ if answer.status.leader == 0 => Health::Doubtful("has no leader".to_owned()),
        _ if setups.lacks_vote(cluster.id, id) => Health::Doubtful("is recovering, and has no vote yet".to_owned()),
        Some(cause) => Health::Doubtful(cause.problem),
        None if !answer.has_caught_up => Health::Doubtful("lags behind the other members".to_owned()),
        None if !confirmed.contains(&id) => Health::Doubtful("does not complete a linearizable read".to_owned()),
        None => Health::Healthy,
    }
}

fn health_of_silent(cluster: &Cluster, setups: &Setups, member: &Member, cause: &Cause) -> Health {
    if member.is_unstarted() {
        return Health::Broken("was added but has never started".to_owned());
    }
    // The connections to a hung process stay open for some seconds.
    let is_connected = *cause != Problem::Hung.into()
        && cluster.members.iter().any(|other| setups.connects(cluster.id, other.id, member.id) == Some(true));
    match cause.kind {
        kind::STARTING | kind::NO_LEADER => Health::Doubtful(cause.problem.clone()),
        // Only this client may be unable to use the member.
        kind::ACCESS | kind::TLS | kind::CERTIFICATE => Health::Doubtful(cause.problem.clone()),
        kind::UNREACHABLE | kind::SILENT if is_connected => Health::Doubtful(cause.problem.clone()),
        _ => Health::Broken(cause.problem.clone()),
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn counted(voters: usize) -> String {
    if voters == 1 { "one voter".to_owned() } else { format!("{voters} voters") }
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::StatusResponse;

    use super::*;
    use crate::reports::Reported;
    use crate::setup::Setup;

    /// The inputs of an assessment, for the members `m1`, `m2` and so on.
    struct Survey {
        cluster: Cluster,
        setups: Setups,
        confirmed: Vec<u64>,
    }

    impl Survey {
        fn healthy(size: u64) -> Self {
            let member = |id| {
                let status = StatusResponse { leader: 1, ..Default::default() };
                let answer = Answer { status, has_caught_up: true, ..Default::default() };
                Member { id, name: format!("m{id}"), is_learner: false, answer: Ok(answer) }
            };
            let cluster = Cluster { members: (1..=size).map(member).collect(), ..Default::default() };
            Self { cluster, setups: Setups([].into()), confirmed: (1..=size).collect() }
        }

        fn answer(&mut self, id: usize) -> &mut Answer {
            self.cluster.members[id - 1].answer.as_mut().unwrap()
        }

        fn stop(&mut self, id: usize) {
            self.cluster.members[id - 1].answer = Err(Problem::ConnectionRefused.into());
        }

        fn set_up(&mut self, id: u64, page: &str) {
            self.setups.0.insert((0, id), Reported::new(Setup::parse(page), None));
        }

        fn voters(&self) -> Voters<'_> {
            Voters::new(&self.cluster, &self.setups, &self.confirmed)
        }

        fn objection(&self, id: u64) -> String {
            match self.voters().check_stop(id) {
                Ok(()) => String::new(),
                Err(Objection::TooFewVoters(text) | Objection::Unhealthy(text)) => text,
            }
        }
    }

    #[test]
    fn each_problem_of_a_voter_keeps_the_others_from_stopping_but_not_itself() {
        type Change = fn(&mut Survey);
        let problems: [(Change, &str); 9] = [
            (|it| it.stop(2), "refuses connections"),
            (|it| it.answer(2).status.leader = 0, "has no leader"),
            (|it| it.answer(2).has_caught_up = false, "lags"),
            (|it| it.confirmed.retain(|id| *id != 2), "does not complete"),
            (|it| it.answer(2).status.errors.push("stalled: no sync".into()), "is stalled"),
            (|it| it.answer(2).status.errors.push("short of disk space".into()), "is short"),
            (|it| it.cluster.alarms.push((2, "CORRUPT".into())), "has a CORRUPT alarm"),
            (|it| it.set_up(2, r#"{"lacks_vote":true}"#), "is recovering"),
            (|it| it.cluster.members[1].answer = Err(Problem::Starting.into()), "is starting"),
        ];
        for (change, text) in problems {
            let [mut three, mut five] = [3, 5].map(Survey::healthy);
            change(&mut three);
            change(&mut five);
            assert!(three.objection(1).contains(&format!("1 would remain. m2 {text}")), "{}", three.objection(1));
            assert_eq!([three.objection(2), five.objection(1)], ["", ""], "{text}");
        }
    }

    #[test]
    fn learners_do_not_make_up_a_quorum() {
        let mut survey = Survey::healthy(3);
        survey.cluster.members[2].is_learner = true;
        assert!(matches!(survey.voters().check_stop(1), Err(Objection::TooFewVoters(_))));
        assert_eq!((survey.voters().check_stop(3), survey.voters().risk_of_removal(3)), (Ok(()), None));
    }

    #[test]
    fn a_member_must_not_stop_if_it_is_the_only_link_between_the_others() {
        let mut survey = Survey::healthy(3);
        survey.set_up(2, r#"{"peers":[{"id":"3","failure":"timeout"}]}"#);
        assert_eq!(survey.objection(1), "");
        survey.set_up(3, r#"{"peers":[{"id":"2","failure":"timeout"}]}"#);
        assert!(survey.objection(1).ends_with("m2 and m3 cannot connect to each other"));
        assert_eq!(survey.objection(2), "");
    }

    #[test]
    fn a_cluster_without_room_can_be_restarted_but_a_paused_one_cannot() {
        let mut survey = Survey::healthy(3);
        survey.cluster.alarms.push((2, "NOSPACE".into()));
        for id in 1..=3 {
            survey.answer(id).status.errors = vec!["puts are refused".into(), "short of memory".into()];
        }
        assert_eq!(survey.objection(1), "");
        survey.answer(1).status.errors = vec!["paused for a restore".into()];
        assert!(survey.objection(1).starts_with("the cluster is paused"));
    }

    #[test]
    fn a_removal_is_risky_if_it_takes_a_working_voter_and_leaves_none_to_spare() {
        let is_risky = |size, stopped: &[usize]| {
            let mut survey = Survey::healthy(size);
            stopped.iter().for_each(|id| survey.stop(*id));
            survey.voters().risk_of_removal(2).is_some()
        };
        assert_eq!([1, 2, 3, 4, 5].map(|size| is_risky(size, &[])), [false, true, true, false, false]);
        assert_eq!([is_risky(3, &[2]), is_risky(5, &[2, 3]), is_risky(5, &[3])], [false, false, true]);
        assert_eq!(Survey::healthy(1).voters().risk_of_removal(1), None);
    }

    #[test]
    fn a_member_that_is_about_to_work_does_not_count_as_dead() {
        let [mut restarted, mut electing, mut pair] = [3, 3, 2].map(Survey::healthy);
        restarted.cluster.members[1].answer = Err(Problem::Starting.into());
        (1..=3).for_each(|id| electing.answer(id).status.leader = 0);
        pair.stop(2);
        assert!([restarted, electing, pair].iter().all(|survey| survey.voters().risk_of_removal(2).is_some()));
    }

    #[test]
    fn a_member_that_only_this_client_cannot_reach_does_not_count_as_dead() {
        let mut survey = Survey::healthy(3);
        survey.stop(2);
        survey.set_up(1, r#"{"peers":[{"id":"2"}]}"#);
        assert!(survey.voters().risk_of_removal(2).is_some());
        survey.cluster.members[1].answer = Err(Problem::Hung.into());
        assert_eq!(survey.voters().risk_of_removal(2), None);
    }
}
