//! The proxy's own metrics. Those that etcd's proxy has too keep their names.

use std::sync::Mutex;

use prometheus::{IntCounter, IntGauge, Registry};
use quorate_member::budget::{Budget, Lane};
use quorate_member::proxy::watch::Savings;

use crate::telemetry::metrics::{Registrar, render_with_process};

pub(super) struct Metrics {
    registry: Registry,
    watchers_coalescing: IntGauge,
    /// Locked while it is brought up to date, so that concurrent scrapes do not add the same difference twice.
    events_coalescing: Mutex<IntCounter>,
    cache_keys: IntGauge,
    budget_bytes: IntGauge,
    budget_used_bytes: IntGauge,
    pub(super) cache_hits: IntGauge,
    pub(super) cache_misses: IntGauge,
}

impl Metrics {
    pub(super) fn new() -> Self {
        let registry = Registry::new();
        let new = Registrar(&registry);
        let gauge = |name: &str, help: &str| new.gauge(&format!("etcd_grpc_proxy_{name}"), help);
        let events_help = "Number of watch responses saved by sharing watches.";
        Self {
            watchers_coalescing: gauge(
                "watchers_coalescing_total",
                "Number of watchers that share another watcher's upstream watch.",
            ),
            events_coalescing: Mutex::new(new.counter("etcd_grpc_proxy_events_coalescing_total", events_help)),
            cache_keys: gauge("cache_keys_total", "Number of ranges in the cache."),
            budget_bytes: new.gauge("quorate_memory_budget_bytes", "Size of the memory budget in bytes."),
            budget_used_bytes: new
                .gauge("quorate_memory_budget_used_bytes", "Bytes of the memory budget that are in use."),
            cache_hits: gauge("cache_hits_total", "Number of serializable ranges served from the cache."),
            cache_misses: gauge("cache_misses_total", "Number of serializable ranges forwarded to a member."),
            registry,
        }
    }

    /// Renders the metrics in Prometheus text format.
    pub(super) fn render(&self, savings: Savings, cached_replies: usize, budget: &Budget) -> String {
        let used: u64 = [Lane::Replies, Lane::LargeReplies].map(|lane| budget.usage(lane).bytes).iter().sum();
        self.budget_bytes.set(budget.limits().reply_bytes.try_into().unwrap_or(i64::MAX));
        self.budget_used_bytes.set(used.try_into().unwrap_or(i64::MAX));
        self.watchers_coalescing.set(savings.watchers.try_into().unwrap_or(i64::MAX));
        self.cache_keys.set(cached_replies.try_into().unwrap_or(i64::MAX));
        let events = self.events_coalescing.lock().expect("no holder panics");
        events.inc_by(savings.responses.saturating_sub(events.get()));
        render_with_process(&self.registry, 0)
    }
}
