//! The memory and the threads that all calls of a member share.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::Extensions;
use futures_util::StreamExt as _;
use quorate_core::Instant;
use quorate_member::budget::{Backlogs, Budget, Charge, Client, Lane, Limits, Refused};
use quorate_member::status::{Code, Status};
use quorate_system::memory::Memory;

use super::format::charged;
use crate::listener::new_client;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};
use crate::timeouts::RequestData;
use crate::workers::Workers;

/// A member's memory budget and thread pool. Clones share them.
#[derive(Clone)]
pub(crate) struct Resources {
    pub(crate) budget: Budget,
    pub(crate) workers: Workers,
    pub(crate) backlogs: Arc<Backlogs>,
    /// The client of calls that do not come from a connection.
    pub(crate) own_client: Client,
}

impl Resources {
    pub(crate) fn new(budget_bytes: u64) -> Self {
        Self::with_limits(Self::limits(budget_bytes))
    }

    /// Returns the limits for a budget of `budget_bytes` in this process.
    pub(crate) fn limits(budget_bytes: u64) -> Limits {
        Limits::scaled(budget_bytes, |full_bytes| Memory::of_process().scale(full_bytes))
    }

    pub(crate) fn with_limits(limits: Limits) -> Self {
        let budget = Budget::new(limits);
        Self { backlogs: Backlogs::new(budget.clone()), budget, workers: Workers::default(), own_client: new_client() }
    }

    /// Returns the client that sent the request with these extensions.
    pub(crate) fn client<'a>(&'a self, extensions: &'a Extensions) -> &'a Client {
        extensions.get().unwrap_or(&self.own_client)
    }

    /// Waits until `client` may send a request of `bytes`. A small request needs no charge.
    pub(crate) async fn charge_request(&self, client: &Client, bytes: usize) -> Result<Option<Charge>, Status> {
        if bytes as u64 <= self.budget.limits().small_bytes {
            return Ok(None);
        }
        let mut charge = match self.budget.try_charge(client, Lane::Requests, bytes as u64) {
            Some(charge) => charge,
            None => self.budget.queue(client, Lane::Requests, bytes as u64)?.await?,
        };
        charge.expose(charge.bytes());
        Ok(Some(charge))
    }

    /// Waits for the memory of `data`, which is part of a reply to `client`. The result keeps its charge until it is dropped.
    pub(crate) async fn charge_reply(&self, client: &Client, data: Bytes) -> Result<Bytes, Status> {
        let limits = self.budget.current_limits();
        let bytes = data.len() as u64;
        // The metrics must not wait for the clients whose stall they would show.
        if bytes <= limits.small_bytes || bytes <= limits.free_bytes && self.budget.has_free_bytes(client) {
            return Ok(charged(data.into(), self.budget.charge_free(client, bytes)));
        }
        let lane = limits.reply_lane(bytes);
        let mut charge = match self.budget.try_charge(client, lane, bytes) {
            Some(charge) => charge,
            None => {
                let _parked = self.budget.try_charge(client, Lane::Parked, bytes).ok_or(Refused)?;
                self.budget.queue(client, lane, bytes)?.await?
            }
        };
        charge.expose(bytes);
        Ok(charged(data.into(), charge))
    }

    /// Reads an HTTP body to its end, or until it is longer than `limit`. Once it turns out to be large, it is charged
    /// before more of it is read.
    pub(crate) async fn read_body(
        &self,
        body: Body,
        extensions: &Extensions,
        limit: usize,
    ) -> Result<(Bytes, Option<Charge>), Status> {
        let stated = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        let (mut body, mut text, mut charge) = (RequestData::new(body), Vec::new(), None);
        while let Some(data) = body.next().await {
            text.extend_from_slice(&data.map_err(|error| Status::new(Code::Cancelled, error.to_string()))?);
            if text.len() > limit {
                count_refusal(Limit::RequestBytes);
                break;
            }
            if charge.is_none() && text.len() as u64 > self.budget.limits().small_bytes {
                let charged = self.charge_request(self.client(extensions), stated.unwrap_or(limit).min(limit)).await;
                charge = charged.inspect_err(|status| count_refusal(status.limit))?;
            }
        }
        charge.iter_mut().for_each(Charge::conceal);
        Ok((text.into(), charge))
    }

    /// Returns a future that drives the budget's timeouts. It never completes.
    pub(crate) fn evict_stalled_clients(&self) -> impl Future<Output = ()> + Send + 'static {
        const INTERVAL: Duration = Duration::from_millis(250);
        let budget = self.budget.clone();
        async move {
            // Counting ticks ignores the time for which this process was paused, during which no client could read.
            let mut now = Instant(0);
            loop {
                tokio::time::sleep(INTERVAL).await;
                now = now + INTERVAL;
                budget.tick(now);
            }
        }
    }

    /// Updates the gauges.
    pub(crate) fn report(&self, metrics: &Metrics) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let [requests, proposals, large_proposals, replies, large_replies, parked] =
            Lane::ALL.map(|it| self.budget.usage(it));
        metrics.budget_bytes.set(signed(self.budget.current_limits().reply_bytes));
        metrics.budget_used_bytes.set(signed(replies.bytes + large_replies.bytes));
        metrics.request_bytes.set(signed(requests.bytes + parked.bytes));
        for (queue, waiting) in [
            ("requests", requests.waiting),
            ("proposals", proposals.waiting + large_proposals.waiting),
            ("replies", replies.waiting + large_replies.waiting),
            ("threads", self.workers.waiting()),
        ] {
            metrics.waiting_calls.with_label_values(&[queue]).set(signed(waiting as u64));
        }
    }
}

/// A request extension with the charge that the JSON gateway has taken for the request. The call takes the charge over, so
/// that it can park it.
#[derive(Clone)]
pub(crate) struct Prepaid(Arc<Mutex<Option<Charge>>>);

impl Prepaid {
    pub(crate) fn new(charge: Charge) -> Self {
        Self(Arc::new(Mutex::new(Some(charge))))
    }

    pub(super) fn take(&self) -> Option<Charge> {
        self.0.lock().expect("no holder panics").take()
    }
}

/// A future that calls `on_cancel` and continues in a task of its own if it is dropped early.
///
/// A proposal stays in consensus when its client cancels the call, so it must stay charged. Otherwise a client could
/// exceed its share by using short deadlines.
pub(super) struct RunToEnd<T: Send + 'static, C: Fn()> {
    future: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    on_cancel: C,
}

impl<T: Send + 'static, C: Fn()> RunToEnd<T, C> {
    pub(super) fn new(future: impl Future<Output = T> + Send + 'static, on_cancel: C) -> Self {
        Self { future: Some(Box::pin(future)), on_cancel }
    }
}

impl<T: Send + 'static, C: Fn() + Unpin> Future for RunToEnd<T, C> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let output = std::task::ready!(self.future.as_mut().expect("it has not finished").as_mut().poll(context));
        self.future = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static, C: Fn()> Drop for RunToEnd<T, C> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            (self.on_cancel)();
            runtime.spawn(future);
        }
    }
}
