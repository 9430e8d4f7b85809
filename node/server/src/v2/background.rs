//! The work of the v2 API that no request starts.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_core::Instant;
use quorate_core::auth::Author;
use quorate_core::operation::OperationResult;
use quorate_core::raft::Role;
use quorate_core::replica::io::{Request, Response};
use quorate_core::v2::{Command, Reply, Ticker};
use quorate_member::lifecycle::Phase;
use tracing::warn;

use super::{V2, wall_clock};
use crate::grpc::Server;

/// Wakes the watches after each change of the v2 data, and proposes the ticks by which keys expire. It sleeps while the
/// cluster has no v2 data, and never returns.
pub(crate) async fn run(api: Arc<V2>) {
    let member = &api.server.member;
    let (mut states, mut statuses) = (member.v2_changes(), member.status_changes());
    let (mut ticker, mut proposals) = (Ticker::default(), FuturesUnordered::new());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let (role, leader) = {
            let status = statuses.borrow_and_update();
            (status.role, status.leader)
        };
        api.statistics.note_leader(leader);
        api.watches.advance(&state);
        let (now, leads) = (member.now(), role == Role::Leader);
        if let Some(tick) = ticker.poll(now, wall_clock(), leads, &state) {
            proposals.push(member.submit(Request::CommandBy(Author::Member, Command::Tick(tick).into())));
        }
        let deadline = ticker.deadline(leads, &state);
        tokio::select! {
            Ok(()) = states.changed() => {}
            Ok(()) = statuses.changed() => {}
            Some(answer) = proposals.next() => {
                let took_effect =
                    matches!(answer, Ok(Response::Outcome(OperationResult::V2(it))) if *it == Reply::Ticked(true));
                ticker.answered(member.now(), took_effect);
            }
            () = tokio::time::sleep(deadline.max(now).since(now)), if deadline != Instant::FAR => {}
            else => std::future::pending().await,
        }
    }
}

/// Once the member has caught up, warns if only one of the two APIs requires authentication.
pub(crate) async fn warn_if_open(server: Arc<Server>, is_served: bool) {
    server.member.reached(Phase::Serving).await;
    let published = server.member.published();
    if is_served && published.view.auth().is_enabled() && !published.view.v2().auth().is_enabled() {
        warn!(
            "the v2 API serves only v3's administrators, because only v3 authentication is enabled; set up v2 users \
             as docs/guides/v2.md shows, or remove --enable-v2"
        );
    }
    if published.view.v2().auth().is_enabled() && !published.view.auth().is_enabled() {
        warn!(
            "the v3 API is open to clients without credentials, although v2 authentication is enabled; enable v3 \
             authentication too, because the v3 API controls the members and the backups"
        );
    }
}
