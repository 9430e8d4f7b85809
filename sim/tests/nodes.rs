//! The members are madsim nodes, so madsim's own API controls them.

use std::time::Duration;

use madsim::net::NetSim;
use madsim::rand::{Rng as _, thread_rng};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::{TimeHandle, sleep};
use quorate_sim::cluster::{Client, Cluster, Config, simulate};
use quorate_sim::{Fault, Scheduler};

const SECOND: Duration = Duration::from_secs(1);

/// madsim's controls, each with the one that undoes it.
const CONTROLS: [[fn(NodeId); 2]; 3] = [
    [|node| NetSim::current().clog_node(node), |node| NetSim::current().unclog_node(node)],
    [|node| Handle::current().pause(node), |node| Handle::current().resume(node)],
    [|node| Handle::current().kill(node), |node| Handle::current().restart(node)],
];

/// Starts three members, and returns a client of each.
async fn start(scheduler: Scheduler, seed: u64) -> (Cluster, [Client; 3]) {
    let cluster = Cluster::start(Config { seed, scheduler, ..Config::default() }).unwrap();
    sleep(4 * SECOND).await;
    let clients = clients(&cluster);
    (cluster, clients)
}

fn clients(cluster: &Cluster) -> [Client; 3] {
    [(); 3].map(|()| cluster.client().with_patience(2 * SECOND))
}

#[test]
fn a_leader_that_madsim_clogs_pauses_or_kills_is_replaced_and_later_catches_up() {
    for [begin, end] in CONTROLS {
        simulate(5, move || async move {
            let (cluster, of) = start(Scheduler::default(), 5).await;
            let leader = cluster.leader().unwrap();
            begin(cluster.nodes()[leader]);
            sleep(4 * SECOND).await;
            assert_ne!(cluster.leader().unwrap(), leader);
            of[(leader + 1) % 3].put("a", "1").await.unwrap();
            assert!(of[leader].get("a").await.is_err());
            end(cluster.nodes()[leader]);
            sleep(4 * SECOND).await;
            assert_eq!(clients(&cluster)[leader].get("a").await.unwrap().unwrap().value.0, "1");
            cluster.finish().await.unwrap();
        });
    }
}

#[test]
fn the_latency_and_loss_of_madsims_network_apply_except_on_the_queue() {
    for scheduler in [Scheduler::Madsim, Scheduler::Queue] {
        simulate(5, move || async move {
            let ((cluster, [client, ..]), time) = (start(scheduler, 5).await, TimeHandle::current());
            NetSim::current().update_config(|config| config.send_latency = SECOND / 5..SECOND / 4);
            let began = time.elapsed();
            client.put("a", "1").await.unwrap();
            assert_eq!(time.elapsed() - began > 2 * SECOND / 5, scheduler == Scheduler::Madsim);
            NetSim::current().update_config(|config| config.packet_loss_rate = 1.0);
            assert_eq!(client.put("a", "2").await.is_err(), scheduler == Scheduler::Madsim);
            cluster.finish().await.unwrap();
        });
    }
}

#[test]
fn a_leader_outlasts_buggify_and_a_jump_of_the_clock_but_not_clogged_links() {
    simulate(5, || async {
        let (cluster, of) = start(Scheduler::Madsim, 5).await;
        let leader = cluster.leader().unwrap();
        madsim::buggify::enable();
        madsim::time::advance(10 * SECOND);
        for _ in 0..50 {
            of[0].clone().with_patience(SECOND / 2).put("a", "1").await.unwrap();
            assert_eq!(cluster.leader(), Some(leader));
        }
        cluster.nodes().iter().for_each(|other| NetSim::current().clog_link(cluster.nodes()[leader], *other));
        sleep(4 * SECOND).await;
        assert_ne!(cluster.leader().unwrap(), leader);
        cluster.finish().await.unwrap();
    });
}

#[test]
fn faults_use_madsims_controls() {
    simulate(5, || async {
        let (cluster, _) = start(Scheduler::Madsim, 5).await;
        let node = cluster.nodes()[0];
        let strike = async |faults: &[Fault]| {
            faults.iter().for_each(|fault| cluster.strike(*fault));
            sleep(SECOND / 100).await;
        };

        strike(&[Fault::kill(0, SECOND)]).await;
        assert!(Handle::current().is_exit(node));
        sleep(SECOND).await;
        assert!(!Handle::current().is_exit(node));

        strike(&[Fault::Pause { member: 0, span: 1_000_000_000 }]).await;
        let task = Handle::current().get_node(node).unwrap().spawn(async {});
        sleep(SECOND / 2).await;
        assert!(!task.is_finished());
        sleep(SECOND).await;
        assert!(task.is_finished());

        strike(&[0, 1].map(|member| Fault::isolate(member, 3 * SECOND))).await;
        let messages = NetSim::current().stat().msg_count;
        sleep(2 * SECOND).await;
        assert_eq!(NetSim::current().stat().msg_count, messages);
        sleep(4 * SECOND).await;
        assert!(NetSim::current().stat().msg_count > messages);
        cluster.finish().await.unwrap();
    });
}

#[test]
#[ignore = "slow: simulates several runs"]
fn the_oracles_accept_any_mix_of_controls_and_faults() {
    for seed in 0..40 {
        simulate(seed, move || async move {
            let cluster = Cluster::start(Config { seed, ..Config::default() }).unwrap();
            for client in clients(&cluster) {
                madsim::task::spawn(async move {
                    for number in 0..100 {
                        _ = (client.put("a", number.to_string()).await, client.get("a").await);
                        _ = client.grant(quorate_core::Ttl(2)).await;
                        sleep(SECOND / 2).await;
                    }
                });
            }
            for _ in 0..30 {
                let [member, control, action, pause] = [3, 3, 6, 3].map(|end| thread_rng().gen_range(0..end));
                let faults = [
                    Fault::isolate(member, SECOND),
                    Fault::Pause { member, span: 1 << 30 },
                    Fault::kill(member, SECOND),
                ];
                match action {
                    0 => cluster.strike(faults[control]),
                    _ => CONTROLS[control][usize::from(action > 1)](cluster.nodes()[member]),
                }
                sleep([Duration::ZERO, SECOND / 4, 4 * SECOND][pause]).await;
            }
            assert_eq!(cluster.finish().await.err(), None, "seed {seed}");
        });
    }
}
