use proptest::prelude::*;

use super::*;

mod watches;

const LANE: Lane = Lane::LargeReplies;

/// A budget whose lane for large replies has 700 bytes.
fn budget() -> Budget {
    Budget::new(Limits::new(800))
}

fn at(seconds: u64) -> Instant {
    Instant(0) + Duration::from_secs(seconds)
}

fn granted(ticket: &mut Ticket) -> Option<Charge> {
    ticket.decision(None).map(Result::unwrap)
}

fn exposed(budget: &Budget, client: &Client, bytes: u64) -> Charge {
    let mut charge = budget.try_charge(client, LANE, bytes).unwrap();
    charge.expose(bytes);
    charge
}

#[test]
fn one_client_gets_half_of_a_lane() {
    let (budget, greedy) = (budget(), Client::new(1));
    let charges: Vec<_> = std::iter::from_fn(|| budget.try_charge(&greedy, LANE, 10)).collect();
    assert_eq!(charges.len(), 35);
    let _waiting = budget.queue(&greedy, LANE, 10).unwrap();
    assert!(budget.try_charge(&Client::new(2), LANE, 300).is_some());
}

#[test]
fn a_large_call_is_not_overtaken_and_does_not_delay_small_replies() {
    let (budget, [a, b, c]) = (budget(), [1, 2, 3].map(Client::new));
    let held = budget.try_charge(&a, LANE, 200).unwrap();
    let mut large = budget.queue(&b, LANE, 600).unwrap();
    assert!(budget.try_charge(&c, LANE, 50).is_none());
    assert!(budget.try_charge(&b, budget.limits().reply_lane(10), 10).is_some());
    drop(held);
    assert!(granted(&mut large).is_some());
}

#[test]
fn only_a_stalled_client_is_evicted_and_only_if_its_memory_is_needed() {
    let (budget, [stalled, slow, building, waiting]) = (budget(), [1, 2, 3, 4].map(Client::new));
    let _held = [exposed(&budget, &stalled, 200), exposed(&budget, &slow, 250)];
    let _building = budget.try_charge(&building, LANE, 250).unwrap();
    for second in 0..20 {
        slow.sent(64 << 10);
        budget.tick(at(second));
    }
    assert!(!stalled.is_evicted());
    let _ticket = budget.queue(&waiting, LANE, 700).unwrap();
    budget.tick(at(20));
    assert_eq!([stalled, slow, building, waiting].map(|it| it.is_evicted()), [true, false, false, false]);
}

#[test]
fn a_call_that_blocks_its_lane_is_refused_in_the_end() {
    let (budget, [a, b, c]) = (budget(), [1, 2, 3].map(Client::new));
    let _held = budget.try_charge(&a, LANE, 200).unwrap();
    let (mut large, mut small) = (budget.queue(&b, LANE, 600).unwrap(), budget.queue(&c, LANE, 100).unwrap());
    (0..10).for_each(|second| budget.tick(at(second)));
    assert!(large.decision(None).is_none() && small.decision(None).is_none());
    budget.tick(at(10));
    assert!(large.decision(None).unwrap().is_err());
    assert!(granted(&mut small).is_some());
}

#[test]
fn a_blocking_call_is_refused_although_the_calls_behind_it_give_up() {
    let (budget, [a, b, c]) = (budget(), [1, 2, 3].map(Client::new));
    let _held = budget.try_charge(&a, LANE, 200).unwrap();
    let mut large = budget.queue(&b, LANE, 600).unwrap();
    for second in [0, 5, 10] {
        let small = budget.queue(&c, LANE, 100).unwrap();
        budget.tick(at(second));
        drop(small);
        budget.tick(at(second + 1));
    }
    assert!(large.decision(None).unwrap().is_err());
}

#[test]
fn a_call_that_delays_nobody_keeps_waiting() {
    let (budget, [a, b]) = (budget(), [1, 2].map(Client::new));
    let held = budget.try_charge(&a, LANE, 200).unwrap();
    let mut large = budget.queue(&b, LANE, 600).unwrap();
    (0..60).for_each(|second| budget.tick(at(second)));
    drop(held);
    assert!(granted(&mut large).is_some());
}

#[test]
fn a_burst_of_large_requests_is_admitted_whatever_the_budget_holds() {
    for budget in [800, 1 << 40].map(|bytes| Budget::new(Limits::new(bytes))) {
        let [bursting, other] = [1, 2].map(Client::new);
        let request = |client, bytes| budget.try_charge(client, Lane::Requests, bytes);
        let _waiting_read = budget.park(&other, request(&other, 200 << 20).unwrap()).unwrap();
        let _small = request(&other, 40_000).unwrap();
        let burst: Vec<_> = std::iter::from_fn(|| request(&bursting, 1 << 20)).collect();
        assert_eq!(burst.len(), 224);
        assert!(request(&other, 1 << 20).is_some());
    }
}

#[test]
fn received_bytes_are_progress_for_requests_but_not_for_replies() {
    for (lane, is_evicted) in [(Lane::Requests, false), (LANE, true)] {
        let (budget, [sending, waiting]) = (budget(), [1, 2].map(Client::new));
        let mut held = budget.try_charge(&sending, lane, 200).unwrap();
        held.expose(200);
        let _ticket = budget.queue(&waiting, lane, u64::MAX).unwrap();
        for second in 0..9 {
            sending.received(64 << 10);
            budget.tick(at(second));
        }
        assert_eq!(sending.is_evicted(), is_evicted);
    }
}

#[test]
fn a_client_that_leaves_too_many_small_replies_unread_is_evicted() {
    let (budget, client) = (budget(), Client::new(1));
    let mut unread = Vec::new();
    while !client.is_evicted() {
        unread.push(budget.charge_free(&client, 32 << 10));
    }
    assert!(unread.len() > 4_000 && !budget.has_free_bytes(&client));
    drop(unread);
    assert!(budget.has_free_bytes(&client));
}

#[test]
fn a_quiet_clients_proposal_passes_any_flood() {
    for (flood_bytes, count) in [(1 << 20, 100), (100, 20_000)] {
        let (budget, [greedy, quiet]) = (budget(), [1, 2].map(Client::new));
        let admitted = |admission: &mut Admission| match admission {
            Admission::Immediate(_) => true,
            Admission::Queued(ticket) => granted(ticket).map(|it| *admission = Admission::Immediate(it)).is_some(),
        };
        let mut flood: Vec<_> = (0..count).map(|_| budget.admit_proposal(&greedy, flood_bytes).unwrap()).collect();
        let in_flight = flood.iter_mut().map(admitted).filter(|it| *it).count() as u64;
        assert!(in_flight <= 1_500 && in_flight * flood_bytes <= 4 << 20, "{in_flight} are in flight");
        for bytes in [100, 1 << 20] {
            assert!(admitted(&mut budget.admit_proposal(&quiet, bytes).unwrap()));
        }
    }
}

#[derive(Clone, Debug)]
enum Action {
    Try(usize, u64),
    Queue(usize, u64),
    Cancel(usize),
    Release(usize),
    Shrink(usize, u64),
    Tick,
}

fn action() -> impl Strategy<Value = Action> {
    let bytes = || prop_oneof![0..50_u64, 0..900_u64];
    prop_oneof![
        (0..4_usize, bytes()).prop_map(|(client, bytes)| Action::Try(client, bytes)),
        (0..4_usize, bytes()).prop_map(|(client, bytes)| Action::Queue(client, bytes)),
        (0..4_usize, bytes()).prop_map(|(client, bytes)| Action::Queue(client, bytes)),
        any::<usize>().prop_map(Action::Cancel),
        any::<usize>().prop_map(Action::Release),
        (any::<usize>(), bytes()).prop_map(|(which, bytes)| Action::Shrink(which, bytes)),
        Just(Action::Tick),
    ]
}

/// Moves the granted tickets to `charges`, and checks that each client's calls are decided in order.
fn collect(tickets: &mut Vec<Ticket>, charges: &mut Vec<Charge>) {
    let mut waiting = Vec::new();
    tickets.retain_mut(|ticket| {
        let Some(decision) = ticket.decision(None) else {
            waiting.push(ticket.client.clone());
            return true;
        };
        assert!(!waiting.contains(&ticket.client), "a call has overtaken an earlier call of its client");
        charges.extend(decision);
        false
    });
}

proptest! {
    #[test]
    fn charges_add_up_and_every_wait_ends(actions in prop::collection::vec(action(), 1..200)) {
        let (budget, clients) = (budget(), [0, 1, 2, 3].map(Client::new));
        let (mut tickets, mut charges, mut second) = (Vec::new(), Vec::<Charge>::new(), 0);
        for action in actions {
            match action {
                Action::Try(client, bytes) => charges.extend(budget.try_charge(&clients[client], LANE, bytes)),
                Action::Queue(client, bytes) => tickets.extend(budget.queue(&clients[client], LANE, bytes)),
                Action::Cancel(which) if !tickets.is_empty() => drop(tickets.remove(which % tickets.len())),
                Action::Release(which) if !charges.is_empty() => drop(charges.remove(which % charges.len())),
                Action::Shrink(which, bytes) if !charges.is_empty() => {
                    let which = which % charges.len();
                    charges[which].expose(bytes);
                }
                _ => {
                    second += 2;
                    budget.tick(at(second));
                }
            }
            collect(&mut tickets, &mut charges);
            let bytes = charges.iter().map(Charge::bytes).sum();
            prop_assert_eq!(budget.usage(LANE), Usage { bytes, waiting: tickets.len() });
            prop_assert!(bytes <= 700);
        }
        while !tickets.is_empty() {
            charges.clear();
            let before = tickets.len();
            collect(&mut tickets, &mut charges);
            prop_assert!(tickets.len() < before, "calls wait although nothing is charged");
        }
        charges.clear();
        prop_assert_eq!(budget.usage(LANE), Usage::default());
        prop_assert!(budget.with(|state| state.tickets.is_empty() && state.pools.iter().all(Pool::is_empty)));
    }

    #[test]
    fn a_free_thread_serves_every_client_that_has_no_job_running(
        jobs in prop::collection::vec((0..4_u64, any::<bool>(), any::<Option<usize>>()), 1..200),
    ) {
        let (mut turns, mut waiting, mut running) = (Turns::new(2, 3), Vec::new(), Vec::new());
        for (number, (client, is_long, finished)) in jobs.into_iter().enumerate() {
            let job = (Client::new(client), if is_long { Cost::Long } else { Cost::Short }, number);
            turns.push(&job.0, job.1, number);
            waiting.push(job);
            if let Some(which) = finished.filter(|_| !running.is_empty()) {
                let (client, cost, _) = running.remove(which % running.len());
                turns.finish(&client, cost);
            }
            while let Some(job) = turns.start() {
                let oldest = waiting.iter().position(|other| (&other.0, other.1) == (&job.0, job.1)).unwrap();
                prop_assert_eq!(&waiting.remove(oldest), &job);
                running.push(job);
            }
            prop_assert_eq!(turns.waiting(), waiting.len());
            for (client, cost, _) in &waiting {
                let threads = if *cost == Cost::Long { 3 } else { 2 };
                let busy: Vec<_> = running.iter().filter(|job| job.1 == *cost).collect();
                let own = busy.iter().filter(|job| job.0 == *client).count();
                prop_assert!(busy.len() <= threads && own < threads);
                prop_assert!(busy.len() == threads || own == threads - 1);
            }
        }
    }
}

#[test]
fn clients_take_turns_on_the_threads() {
    let (mut turns, [greedy, other, quiet]) = (Turns::new(2, 2), [1, 2, 3].map(Client::new));
    for client in [&greedy; 50].into_iter().chain([&other; 50]).chain([&quiet]) {
        turns.push(client, Cost::Long, ());
    }
    let order = std::iter::from_fn(|| turns.start().inspect(|(client, cost, ())| turns.finish(client, *cost)));
    assert_eq!(order.map(|(client, ..)| client).position(|client| client == quiet), Some(2));
}

#[test]
fn a_resized_budget_serves_the_calls_that_were_waiting() {
    let budget = Budget::new(Limits::new(800));
    let [a, b, c] = [1, 2, 3].map(Client::new);
    let first = budget.try_charge(&a, Lane::LargeReplies, 700).unwrap();
    let mut waiting = [&b, &c].map(|client| budget.queue(client, Lane::LargeReplies, 600).unwrap());
    budget.resize(&Limits::new(1_600));
    let second = waiting[0].decision(None).unwrap().unwrap();
    budget.resize(&Limits::new(80));
    drop(first);
    assert!(waiting[1].decision(None).is_none());
    drop(second);
    assert_eq!(waiting[1].decision(None).unwrap().unwrap().bytes(), 600);
    assert_eq!(budget.try_charge(&a, Lane::LargeReplies, 700).unwrap().bytes(), 70);
}

#[test]
fn charges_and_tickets_can_be_dropped_after_a_panic_in_the_budget() {
    let (budget, client) = (budget(), Client::new(1));
    let charge = budget.try_charge(&client, LANE, 300).unwrap();
    let ticket = budget.queue(&client, LANE, 300).unwrap();
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _held = (charge, ticket);
        budget.with(|_| panic!("the first panic"))
    }));
    assert_eq!(outcome.unwrap_err().downcast_ref(), Some(&"the first panic"));
}
