//! Clusters behind a gRPC proxy satisfy all invariants. One in five seeds of `quorate-sim --seeds` also has a proxy.

use crate::Scheduler::Queue;
use crate::devices::time::SECOND;
use crate::modes::report::Totals;
use crate::plan::swarm::Setup;

#[test]
#[ignore = "slow: simulates several runs"]
fn a_run_with_a_proxy_is_deterministic() {
    let setup = (0..).map(|seed| Setup::draw(seed, Some(10 * SECOND))).find(|setup| setup.proxy.is_some());
    let hash = || Queue.run(setup.clone().unwrap(), false).hash;
    assert_eq!(hash(), hash());
}

/// Runs the first seeds that have a proxy. `QUORATE_PROXY_SEEDS` is their number, and `QUORATE_PROXY_FROM` the seed at
/// which the search for them begins. Cache hits are rare, so up to 50 more seeds run until there has been one.
#[test]
#[ignore = "slow: simulates several runs"]
fn clients_of_a_proxy_get_what_members_would_give_them() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let setups = (number("QUORATE_PROXY_FROM", 0)..).map(|seed| Setup::draw(seed as u64, Some(20 * SECOND)));
    let mut totals = Totals::default();
    let seeds = number("QUORATE_PROXY_SEEDS", 14);
    for (done, setup) in setups.filter(|setup| setup.proxy.is_some()).take(seeds + 50).enumerate() {
        if done >= seeds && totals.proxy.cache_hits > 0 {
            break;
        }
        let report = Queue.run(setup, false);
        if let Some((violation, at)) = report.violation {
            panic!("`--seed {} --duration 20` broke a promise after {at} ns: {violation}", report.seed);
        }
        totals.add(&report.totals);
    }
    let proxy = totals.proxy;
    assert!(proxy.watchers_created > 100 && proxy.watchers_shared > 0 && proxy.progress_answers > 0, "{totals}");
    assert!(proxy.upstreams_broken > 0 && proxy.restarts > 0 && proxy.cache_hits > 0, "{totals}");
}
