//! Rare cases of startup and shutdown. The simulator covers the common cases under faults.

use quorate_core::entry::{Configuration, Identity, Recovered, RecoveryState};
use quorate_core::replica;
use quorate_core::replica::io::Input;
use quorate_core::request::Member;
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::{BootId, ClusterId, Incarnation, NodeId, raft};

use super::*;
use crate::applier;
use crate::driver::Driver;
use crate::driver::io::{Effects, Event};

const ID: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
pub(crate) const SERVING: Gate = Gate {
    phase: Phase::Serving,
    leadership: Leadership::Known,
    is_diverged: false,
    is_removed: false,
    is_aside: false,
    stall: None,
    is_stopping: false,
    pauses_ports: false,
    restores: Restores::NONE,
};

/// The only voter of a cluster, with a disk that takes no time.
struct Alone {
    driver: Driver,
    store: Store,
    now: Instant,
}

impl Alone {
    /// `creates_record` is false for a member that was started with `--initial-cluster-state existing`.
    fn start(creates_record: bool) -> Self {
        let own = Member { id: ID, name: "m".into(), peer_urls: vec![], client_urls: vec![], is_learner: false };
        let config = replica::Config {
            request_timeout: REQUEST_TIMEOUT,
            initial_members: if creates_record { vec![own.clone()] } else { vec![] },
            publish: Some(Member { client_urls: vec!["http://m:2379".into()], ..own }),
            ..replica::Config::new(raft::Config::new(1), BootId(2))
        };
        let (incarnation, recovery_state) = (Incarnation(1), RecoveryState::Normal);
        let identity = Identity { cluster: ClusterId(1), member: ID, incarnation, recovery_state };
        let recovered =
            Recovered::new(identity, Configuration { voters: [(ID, incarnation)].into(), ..Configuration::default() });
        let store = Store::load(ID, &MemRows::default()).unwrap();
        let replica = Replica::new(config, recovered, LogIndex(0), &[], store.members(), Instant(0));
        Self { driver: Driver::new(replica), store, now: Instant(0) }
    }

    /// Runs the member until it reaches `phase`, and returns how long that took.
    fn run_until(&mut self, phase: Phase) -> Duration {
        let (began, mut events) = (self.now, Vec::new());
        for _ in 0..1_000 {
            let mut effects = Effects::default();
            self.driver.run_turn(self.now, &mut events, &mut effects);
            events.extend(effects.persist_through.map(|write| Event::Input(Input::Persisted { write })));
            for input in effects.applier {
                let applier::Input::Apply(entries) = input else { panic!("{input:?}") };
                let applied = self.store.execute(&entries, &MemRows::default()).applied;
                events.push(Event::Input(Input::Applied { applied, durable: LogIndex(0) }));
            }
            if events.is_empty() && self.driver.gate().phase() == phase {
                return self.now.since(began);
            }
            if events.is_empty() {
                self.now = self.driver.deadline();
            }
        }
        panic!("the member is {:?}, not {phase:?}", self.driver.gate());
    }
}

#[test]
fn a_member_serves_as_soon_as_it_is_published() {
    let mut member = Alone::start(true);
    assert!(member.run_until(Phase::Serving) < SECOND);
    assert_eq!(member.store.members().get(ID).unwrap().client_urls, ["http://m:2379"]);
}

#[test]
fn a_cluster_without_member_records_serves_after_a_timeout() {
    assert_eq!(Alone::start(false).run_until(Phase::Serving), REQUEST_TIMEOUT);
}

#[test]
fn a_member_that_is_stopped_while_it_starts_never_admits_a_call() {
    let mut member = Alone::start(false);
    member.run_until(Phase::Starting);
    member.driver.stop(SECOND);
    assert_eq!(member.run_until(Phase::Stopped), Duration::ZERO);
    assert_eq!(member.driver.gate().admit(false), Admission::Refuse(Error::Stopped));
}

#[test]
fn a_client_that_stays_delays_the_stop_by_one_request_timeout() {
    let mut member = Alone::start(true);
    member.run_until(Phase::Serving);
    member.driver.stop(SECOND);
    assert_eq!(member.run_until(Phase::Draining), Duration::ZERO);
    assert_eq!(member.driver.gate().interruption(StreamKind::Endless, true), None, "GOAWAY comes first");
    assert_eq!(member.run_until(Phase::Closing), GOAWAY_LEAD);
    assert_eq!(member.driver.gate().interruption(StreamKind::Endless, true), Some(Error::Stopped));
    assert_eq!(member.driver.gate().interruption(StreamKind::Finite, true), None);
    assert_eq!(member.run_until(Phase::Stopped), REQUEST_TIMEOUT);
}

#[test]
fn a_missing_leader_is_reported_to_calls_after_an_election_and_to_streams_later() {
    let decisions = |leadership| {
        let gate = Gate { leadership, ..SERVING };
        assert_eq!((gate.admit(false), gate.interruption(StreamKind::Endless, false)), (Admission::Serve, None));
        (gate.admit(true), gate.interruption(StreamKind::Endless, true))
    };
    assert_eq!(decisions(Leadership::Changing), (Admission::Wait, None));
    assert_eq!(decisions(Leadership::Missing), (Admission::Refuse(Error::NoLeader), None));
    assert_eq!(decisions(Leadership::Lost), (Admission::Refuse(Error::NoLeader), Some(Error::NoLeader)));
}
