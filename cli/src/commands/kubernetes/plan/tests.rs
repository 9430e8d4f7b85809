//! Runs both decisions against a model of Kubernetes and the cluster, under generated faults and interruptions.

use std::collections::BTreeMap;

use quorate_core::rng::Rng;

use super::*;

const SIZES: [u32; 4] = [1, 3, 5, 7];

#[derive(Clone, Copy, Debug)]
struct Pod {
    volume: Volume,
    is_running: bool,
    /// Whether the volume holds everything that its member has acknowledged. Only then does the member's vote count.
    is_caught_up: bool,
    /// Whether the pod's node is down, so that the pod cannot start.
    is_blocked: bool,
}

#[derive(Debug)]
struct World {
    wanted: u32,
    /// The StatefulSet's number of pods.
    scale: u32,
    pods: [Pod; PODS_MAX as usize],
    record: Option<Record>,
    bootstrap: Bootstrap,
    /// The last pod after pod 0 that has ever existed. Kubernetes keeps its claim.
    last_claim: Option<Ordinal>,
    list: Option<Membership>,
    /// The voters of the Raft configuration, with their pods. The configuration follows the list after a delay.
    voters: BTreeMap<NodeId, Ordinal>,
    leader: Option<NodeId>,
    last_id: u64,
    /// The kinds of decision that were taken, so that the test can check its own coverage.
    seen: BTreeSet<String>,
}

impl World {
    fn new(wanted: u32) -> World {
        let pod = Pod { volume: Volume::Empty, is_running: false, is_caught_up: false, is_blocked: false };
        World {
            wanted,
            scale: 1,
            pods: [pod; PODS_MAX as usize],
            record: None,
            bootstrap: Bootstrap::Undecided,
            last_claim: None,
            list: None,
            voters: BTreeMap::new(),
            leader: None,
            last_id: 0,
            seen: BTreeSet::new(),
        }
    }

    fn note(&mut self, decision: impl std::fmt::Debug) {
        let text = format!("{decision:?}");
        let words = text.split(|c: char| !c.is_alphabetic()).take(if text.starts_with("Wait") { 2 } else { 1 });
        self.seen.insert(words.collect());
    }

    fn has_data(&self, id: NodeId, pod: Ordinal) -> bool {
        let pod = self.pods[pod as usize];
        pod.is_caught_up && matches!(pod.volume, Volume::Data { member, .. } if member == id)
    }

    fn is_up(&self, id: NodeId, pod: Ordinal) -> bool {
        self.has_data(id, pod) && self.pods[pod as usize].is_running
    }

    fn is_majority(voters: &BTreeMap<NodeId, Ordinal>, counts: impl Fn(NodeId, Ordinal) -> bool) -> bool {
        2 * voters.iter().filter(|(id, pod)| counts(**id, **pod)).count() > voters.len()
    }

    fn has_quorum(&self) -> bool {
        Self::is_majority(&self.voters, |id, pod| self.is_up(id, pod))
    }

    fn listed_voters(&self) -> BTreeMap<NodeId, Ordinal> {
        let members = self.list.iter().flat_map(|list| &list.members);
        members.filter(|member| !member.is_learner).map(|member| (member.id, member.pod.unwrap())).collect()
    }

    fn members(&mut self) -> &mut Vec<Member> {
        &mut self.list.as_mut().unwrap().members
    }

    /// Lets the cluster elect a leader, catch members up, and change its configuration.
    fn advance(&mut self, rng: &mut Rng) {
        if !self.has_quorum() {
            return;
        }
        for member in self.list.clone().unwrap().members {
            let pod = &mut self.pods[member.pod.unwrap() as usize];
            let is_own = matches!(pod.volume, Volume::Data { member: id, .. } if id == member.id);
            pod.is_caught_up |= pod.is_running && is_own && rng.chance(1, 2);
        }
        let listed = self.listed_voters();
        if Self::is_majority(&listed, |id, pod| self.is_up(id, pod)) && rng.chance(1, 2) {
            self.voters = listed;
        }
        let up: Vec<NodeId> = self.voters.iter().filter(|(id, pod)| self.is_up(**id, **pod)).map(|it| *it.0).collect();
        if self.leader.is_none_or(|leader| !up.contains(&leader)) || rng.chance(1, 30) {
            self.leader = Some(up[rng.below(up.len() as u64) as usize]);
        }
        // The server of a removed member exits.
        let list = self.list.as_ref().unwrap();
        for pod in &mut self.pods {
            if let Volume::Data { member, .. } = pod.volume {
                pod.is_running &= self.voters.contains_key(&member) || list.members.iter().any(|it| it.id == member);
            }
        }
    }

    /// Runs one round of `kubernetes start`. If `is_cut_off`, the pod reaches no other pod.
    fn start(&mut self, ordinal: Ordinal, is_cut_off: bool) {
        let pod = self.pods[ordinal as usize];
        if ordinal >= self.scale || pod.is_running || pod.is_blocked {
            return;
        }
        let others = match &self.list {
            _ if is_cut_off || self.pods.iter().all(|pod| !pod.is_running) => Others::Silent,
            Some(list) if self.has_quorum() => Others::Answer(list.clone()),
            _ => Others::NoAnswer,
        };
        let start =
            how_to_start(ordinal, pod.volume, self.record.map(|record| record.cluster), self.bootstrap, &others);
        self.note(start);
        let started = match (start, pod.volume) {
            (Start::Wait(_), _) => return,
            (Start::Create, Volume::Empty) => {
                assert!(self.list.is_none(), "pod {ordinal} created a second cluster");
                self.last_id += 1;
                let (cluster, id) = (ClusterId(self.last_id), NodeId(self.last_id));
                self.list =
                    Some(Membership { cluster, members: vec![Member { id, pod: Some(ordinal), is_learner: false }] });
                self.voters = self.listed_voters();
                Pod { volume: Volume::Data { cluster, member: id, is_founder: true }, is_caught_up: true, ..pod }
            }
            (Start::Join, Volume::Empty) | (Start::Replace, _) => {
                let list = self.list.as_ref().unwrap();
                if let Volume::Data { member, .. } = pod.volume {
                    let is_needed = self.voters.contains_key(&member) || list.members.iter().any(|it| it.id == member);
                    assert!(!is_needed, "pod {ordinal} discarded the data of a member");
                }
                let member = list.of_pod(ordinal).expect("the server joins only if it is listed").id;
                Pod {
                    volume: Volume::Data { cluster: list.cluster, member, is_founder: false },
                    is_caught_up: false,
                    ..pod
                }
            }
            (Start::Resume, Volume::Empty) => panic!("pod {ordinal} has nothing to resume"),
            _ => pod,
        };
        self.pods[ordinal as usize] = Pod { is_running: true, ..started };
    }

    fn observe(&self) -> Option<Cluster> {
        let list = self.list.clone().filter(|_| self.has_quorum())?;
        let is_healthy = |member: &&Member| {
            self.is_up(member.id, member.pod.unwrap()) && (member.is_learner || self.voters.contains_key(&member.id))
        };
        let healthy: BTreeSet<NodeId> = list.members.iter().filter(is_healthy).map(|member| member.id).collect();
        let is_removing = self.voters.keys().any(|id| list.members.iter().all(|member| member.id != *id));
        Some(Cluster { leader: self.leader.filter(|id| healthy.contains(id)), list, healthy, is_removing })
    }

    fn set_scale(&mut self, scale: u32) {
        self.scale = scale;
        self.last_claim = self.last_claim.max((1..scale).next_back());
        self.pods.iter_mut().skip(scale as usize).for_each(|pod| pod.is_running = false);
    }

    /// Runs one round of `kubernetes scale`, and checks that its step is safe.
    fn scale(&mut self, is_cut_off: bool) -> Step {
        let cluster = self.observe().filter(|_| !is_cut_off);
        let release = Release {
            pods: self.scale,
            record: self.record,
            bootstrap: Some(self.bootstrap),
            last_claim: self.last_claim,
        };
        let step = next_step(self.wanted, release, cluster.as_ref());
        self.note(step);
        match step {
            Step::SetPods(pods) => {
                let needed = self.voters.values().max().into_iter().copied().chain(self.listed_voters().into_values());
                assert!(pods > self.scale || needed.max() < Some(pods), "{step:?} deletes the pod of a voter");
                self.set_scale(pods);
            }
            Step::WriteRecord(record) => self.record = Some(record),
            Step::WriteBootstrap(state) => self.bootstrap = state,
            Step::Add(pod) => {
                self.last_id += 1;
                let id = NodeId(self.last_id);
                assert!(self.members().iter().all(|member| member.pod != Some(pod)), "{step:?} repeats a peer URL");
                self.members().push(Member { id, pod: Some(pod), is_learner: true });
            }
            Step::Promote(learner) => self.members().iter_mut().find(|it| **it == learner).unwrap().is_learner = false,
            Step::MoveLeader(member) => self.leader = Some(member.id),
            Step::Remove(member) => {
                assert_ne!(self.leader, Some(member.id), "the leader was removed");
                self.members().retain(|other| *other != member);
            }
            Step::Wait(_) | Step::Done => {}
        }
        let listed = self.listed_voters();
        if let Step::Promote(_) | Step::Remove(Member { is_learner: false, .. }) = step {
            assert!(Self::is_majority(&listed, |id, pod| self.is_up(id, pod)), "{step:?} leaves no quorum");
            let list = self.list.as_ref().unwrap();
            let is_ready = |pod| list.of_pod(pod).is_some_and(|member| self.is_up(member.id, pod));
            assert!((0..self.wanted).all(is_ready), "{step:?} although a member that stays is down");
        }
        if let Some(record) = self.record {
            assert!(
                self.voters.values().chain(listed.values()).all(|pod| *pod < record.pods),
                "{step:?} omits a voter"
            );
        }
        step
    }

    /// Replaces a pod's volume with an empty one, unless the cluster could not survive that.
    fn lose_volume(&mut self, ordinal: Ordinal) {
        let survives = |voters| Self::is_majority(voters, |id, pod| pod != ordinal && self.has_data(id, pod));
        if survives(&self.voters) && survives(&self.listed_voters()) {
            self.wipe(ordinal);
        }
    }

    fn wipe(&mut self, ordinal: Ordinal) {
        let pod = &mut self.pods[ordinal as usize];
        *pod = Pod { volume: Volume::Empty, is_running: false, is_caught_up: false, ..*pod };
    }

    fn random_event(&mut self, rng: &mut Rng) {
        let pod = rng.below(PODS_MAX.into()) as Ordinal;
        match rng.below(200) {
            0..3 => self.wanted = SIZES[rng.below(4) as usize],
            3..10 => self.pods[pod as usize].is_running = false,
            10..12 => self.pods[pod as usize] = Pod { is_running: false, is_blocked: true, ..self.pods[pod as usize] },
            12..22 => self.pods[pod as usize].is_blocked = false,
            22..25 => self.lose_volume(pod),
            // The StatefulSet is created again, or an operator runs `kubectl scale`.
            25 if self.list.is_some() => self.set_scale(pod),
            26 if self.bootstrap == Bootstrap::Existing => self.record = None,
            // The release is installed again. If nothing at all is left of a cluster, a new one is the right result.
            27 if self.list.is_none() || self.record.is_some() || self.last_claim.is_some() => {
                self.bootstrap = Bootstrap::Undecided;
                self.set_scale(0);
                self.set_scale(1);
            }
            28..70 => _ = self.scale(rng.chance(1, 10)),
            70..110 => self.advance(rng),
            _ => self.start(pod, rng.chance(1, 5)),
        }
    }

    /// Ends all faults, and runs until the cluster has the wanted size.
    fn settle(&mut self, rng: &mut Rng) {
        self.pods.iter_mut().for_each(|pod| pod.is_blocked = false);
        for _ in 0..300 {
            (0..PODS_MAX).for_each(|pod| self.start(pod, false));
            self.advance(rng);
            if self.scale(false) == Step::Done {
                let pods: BTreeSet<Ordinal> = self.voters.values().copied().collect();
                assert_eq!((pods, self.scale), ((0..self.wanted).collect(), self.wanted));
                assert_eq!(self.members().len(), self.voters.len());
                return;
            }
        }
        panic!("the cluster did not reach its size: {self:#?}");
    }
}

#[test]
fn scaling_is_safe_under_faults_and_finishes_when_they_end() {
    let mut seen = BTreeSet::new();
    for seed in 0..300 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let mut world = World::new(SIZES[rng.below(4) as usize]);
        for _ in 0..3 {
            (0..rng.below(800)).for_each(|_| world.random_event(&mut rng));
            world.settle(&mut rng);
        }
        // Even the loss of every volume must not lead to a second cluster.
        (0..PODS_MAX).for_each(|pod| world.wipe(pod));
        (0..100).for_each(|_| world.random_event(&mut rng));
        assert!(world.pods.iter().all(|pod| !pod.is_running));
        seen.append(&mut world.seen);
    }
    let expected = "Add Create Done Join MoveLeader Promote Remove Replace Resume SetPods WaitNoQuorum WaitNotAdded \
                    WaitRemoval WaitUndecided WaitUnhealthy WriteBootstrap WriteRecord";
    assert_eq!(Vec::from_iter(seen).join(" "), expected);
}

const OURS: ClusterId = ClusterId(0xc1);
const THEIRS: ClusterId = ClusterId(0xc2);
const INSTALLED: Release = Release { pods: 1, record: None, bootstrap: Some(Bootstrap::Undecided), last_claim: None };

/// Returns a list of three voters, in which pod N has the ID N.
fn three(cluster: ClusterId) -> Membership {
    let member = |pod: Ordinal| Member { id: NodeId(pod.into()), pod: Some(pod), is_learner: false };
    Membership { cluster, members: (0..3).map(member).collect() }
}

#[test]
fn a_volume_of_another_cluster_or_pod_is_neither_used_nor_replaced() {
    let data = |cluster, id| Volume::Data { cluster, member: NodeId(id), is_founder: false };
    let answer = Others::Answer(three(OURS));
    let refusal = Start::Wait(StartBlocker::OtherCluster { found: THEIRS, expected: OURS });
    assert_eq!(how_to_start(1, data(THEIRS, 9), Some(OURS), Bootstrap::New, &Others::Silent), refusal);
    assert_eq!(how_to_start(1, data(THEIRS, 9), None, Bootstrap::New, &answer), refusal);
    assert_eq!(
        how_to_start(1, data(OURS, 2), Some(OURS), Bootstrap::New, &answer),
        Start::Wait(StartBlocker::OtherMember(NodeId(2)))
    );
    assert_eq!(
        how_to_start(1, data(OURS, 9), Some(OURS), Bootstrap::New, &Others::Answer(three(THEIRS))),
        Start::Resume
    );
}

#[test]
fn without_a_record_a_running_pod_still_prevents_a_second_cluster() {
    assert_eq!(
        how_to_start(0, Volume::Empty, None, Bootstrap::New, &Others::NoAnswer),
        Start::Wait(StartBlocker::NoQuorum)
    );
    assert_eq!(how_to_start(0, Volume::Empty, None, Bootstrap::New, &Others::Answer(three(OURS))), Start::Join);
    assert_eq!(how_to_start(0, Volume::Unreadable, None, Bootstrap::New, &Others::Silent), Start::Resume);
}

#[test]
fn a_cluster_that_somebody_else_manages_is_not_changed() {
    let step = |list: Membership| {
        let healthy = list.members.iter().map(|member| member.id).collect();
        let cluster = Cluster { list, healthy, leader: Some(NodeId(0)), is_removing: false };
        next_step(
            1,
            Release { pods: 3, record: Some(Record { cluster: OURS, pods: 3 }), bootstrap: None, ..INSTALLED },
            Some(&cluster),
        )
    };
    assert_eq!(step(three(THEIRS)), Step::Wait(ScaleBlocker::OtherCluster { found: THEIRS, expected: OURS }));
    let mut list = three(OURS);
    list.members[1].pod = None;
    assert_eq!(step(list), Step::Wait(ScaleBlocker::UnknownMember(NodeId(1))));
}

#[test]
fn a_volume_that_has_held_data_never_creates_a_cluster() {
    assert_eq!(next_step(3, INSTALLED, None), Step::WriteBootstrap(Bootstrap::New));
    let start = how_to_start(0, Volume::Remnants, None, Bootstrap::New, &Others::Silent);
    assert_eq!(start, Start::Wait(StartBlocker::NoQuorum));
}
