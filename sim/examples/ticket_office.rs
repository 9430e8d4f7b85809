//! Tests a small service against a simulated Quorate cluster. Two clerks sell the same seats while members are killed
//! and isolated. Run it with `cargo run --release --example ticket_office`.
//!
//! A careful clerk sells a seat with a transaction that fails if the seat is taken. A careless clerk reads the seat and
//! then writes it in a second request. The simulation finds a seat that careless clerks sell twice.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::time::sleep;
use quorate_core::Revision;
use quorate_core::request::{Compare, CompareResult, CompareTarget, KeyRange, PutRequest, RequestOp, TxnRequest};
use quorate_sim::Fault;
use quorate_sim::cluster::{Client, Cluster, Config, Failure, simulate};

/// The number of seats for sale.
const SEATS: usize = 60;

/// The way in which a clerk sells a seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clerk {
    /// Checks and takes the seat in one transaction.
    Careful,
    /// Reads the seat, and takes it in a second request if it was free.
    Careless,
}

/// The tickets that were sold, each with its seat and buyer.
pub(crate) type Tickets = Arc<Mutex<Vec<(usize, String)>>>;

impl Clerk {
    /// Tries to sell `seat` to `buyer`, and returns whether the buyer got it. If the outcome of a request is unknown,
    /// the clerk reads the seat to find out.
    async fn sell(self, client: &Client, seat: usize, buyer: &str) -> bool {
        let key = format!("seat/{seat}");
        loop {
            let sold = match self {
                Self::Careful => client.txn(take(&key, buyer)).await.map(|txn| txn.succeeded),
                Self::Careless => match client.get(key.clone()).await {
                    Ok(Some(_)) => Ok(false),
                    Ok(None) => client.put(key.clone(), buyer.to_owned()).await.map(|()| true),
                    Err(failure) => Err(failure),
                },
            };
            match sold {
                Ok(sold) => return sold,
                Err(Failure::Unknown) => {
                    if let Ok(Some(kv)) = client.get(key.clone()).await {
                        return kv.value.0 == buyer.as_bytes();
                    }
                }
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    }
}

/// Builds a transaction that puts the key only if it does not exist.
fn take(key: &str, buyer: &str) -> TxnRequest {
    let put = PutRequest::new(key.to_owned().into_bytes(), buyer.to_owned().into_bytes());
    let range = KeyRange::Key(key.to_owned().into_bytes().into());
    let free = Compare { range, result: CompareResult::Equal, target: CompareTarget::Create(Revision(0)) };
    TxnRequest { compare: vec![free], success: vec![RequestOp::Put(put)], failure: Vec::new() }
}

async fn work(clerk: Clerk, name: &'static str, client: Client, tickets: Tickets) {
    for seat in 0..SEATS {
        let buyer = format!("{name}'s customer {seat}");
        if clerk.sell(&client, seat, &buyer).await {
            tickets.lock().expect("one task at a time").push((seat, buyer));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Simulates one evening of sales, and returns the tickets that were sold.
///
/// # Panics
/// Panics if an oracle finds a violation.
pub(crate) fn evening(seed: u64, clerk: Clerk) -> Vec<(usize, String)> {
    simulate(seed, move || async move {
        let cluster = Cluster::start(Config { seed, ..Config::default() }).expect("the configuration is valid");
        let tickets = Tickets::default();
        let clerks =
            ["Ada", "Ben"].map(|name| madsim::task::spawn(work(clerk, name, cluster.client(), tickets.clone())));
        for round in 0..4_u64 {
            sleep(Duration::from_millis(900 + 100 * (seed % 5))).await;
            let member = cluster.leader().unwrap_or(0);
            cluster.strike(match (seed + round) % 3 {
                0 => Fault::kill(member, Duration::from_millis(700)),
                1 => Fault::isolate(member, Duration::from_secs(2)),
                _ => Fault::power_cut(member, Duration::from_millis(500)),
            });
        }
        for clerk in clerks {
            clerk.await.expect("no clerk panics");
        }
        let totals = cluster.finish().await.expect("no oracle finds a violation");
        assert!(totals.kills + totals.power_cuts > 0, "faults were injected");
        let sold = tickets.lock().expect("one task at a time");
        sold.clone()
    })
}

/// Returns a seat that was sold more than once, if there is one.
#[must_use]
pub(crate) fn sold_twice(tickets: &[(usize, String)]) -> Option<usize> {
    (0..SEATS).find(|seat| tickets.iter().filter(|(sold, _)| sold == seat).count() > 1)
}

#[allow(dead_code, reason = "the test that includes this file has a main of its own")]
fn main() {
    for clerk in [Clerk::Careful, Clerk::Careless] {
        let twice = (0..20).find_map(|seed| sold_twice(&evening(seed, clerk)).map(|seat| (seed, seat)));
        match twice {
            Some((seed, seat)) => println!("{clerk:?} clerks sold seat {seat} twice in evening {seed}"),
            None => println!("{clerk:?} clerks sold no seat twice in 20 evenings"),
        }
    }
}
