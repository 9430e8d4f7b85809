//! Waits until the cluster excludes the incarnation of a member that has its log but has lost its applied state.
//!
//! The member's votes and acknowledgements still count, so it continues to take part in consensus and reports that its
//! state is lost. The leader raises the alarm that excludes the member once a quorum is certain to remain without it
//! (see `exclusion.rs` in `quorate_core::replica`). The member cannot apply entries, including that alarm, so it polls
//! the other members. The wait can be long, because a member that is down may have to return first, or a rebuilt member
//! may have to catch up.

use std::sync::Arc;

use quorate_api::quorate::peer::v1 as pb;
use quorate_member::peer::EXCLUSION_POLL_INTERVAL;
use quorate_member::url::Url;
use tracing::{info, warn};

use super::{Directory, join};
use crate::runtime::Member;

/// The wait is logged once per this many rounds.
const ROUNDS_PER_LOG: u32 = 30;

/// Polls the other members until one reports that `incarnation` is excluded, and then notifies `member`. Returns early
/// if a snapshot restores the member's state. Polls the URLs in `directory` and in `configured`.
pub async fn wait(member: Member, directory: Arc<Directory>, configured: Vec<Url>, incarnation: pb::MemberIncarnation) {
    for round in 0_u32.. {
        let Answers { is_excluded, answers, last_error } = ask(&directory, &configured, &incarnation).await;
        if is_excluded {
            return member.exclude();
        }
        if round.is_multiple_of(ROUNDS_PER_LOG) {
            info!(
                answers,
                last_error,
                "this member has its log but no applied state; it serves no clients until the other members form a \
                 quorum without it and exclude this incarnation"
            );
        }
        tokio::time::sleep(EXCLUSION_POLL_INTERVAL).await;
        if !member.status().is_diverged {
            return;
        }
    }
}

/// The result of [`ask`].
#[derive(Default)]
pub(crate) struct Answers {
    pub(crate) is_excluded: bool,
    answers: u32,
    last_error: Option<String>,
}

/// Asks the members in `directory` and in `configured`, once each, whether `incarnation` is excluded.
pub(crate) async fn ask(directory: &Directory, configured: &[Url], incarnation: &pb::MemberIncarnation) -> Answers {
    let mut urls = [&directory.others(), configured].concat();
    urls.sort();
    urls.dedup();
    let mut result = Answers::default();
    for url in urls {
        match join::is_excluded(&url, incarnation, directory.connector()).await {
            Ok(true) => {
                warn!(url = url.to_string(), "another member reports that the cluster has excluded this incarnation");
                return Answers { is_excluded: true, ..result };
            }
            Ok(false) => result.answers += 1,
            Err(error) => result.last_error = Some(format!("{url}: {error}")),
        }
    }
    result
}
