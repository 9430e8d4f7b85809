//! A member that has its log but has lost its applied state waits here until the cluster has excluded its incarnation.
//!
//! Its votes and acknowledgements still count, so it takes part in consensus as before, and tells the others that its
//! state is lost. The leader raises the alarm that excludes it once a quorum is sure to remain without it
//! (`quorate_core::replica`, exclusion.rs). The member applies nothing, that alarm included, so it has to ask the
//! others whether they have applied it. That may take long: until a member that is down is back, or one that was
//! rebuilt has caught up.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::rows::Rows;
use quorate_member::url::Url;
use tracing::{info, warn};

use super::{Directory, join};
use crate::runtime::Member;

/// Between two rounds in which all others are asked.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Every so many rounds it logs what it waits for.
const ROUNDS_PER_LOG: u32 = 30;

/// Asks the others until one says that the cluster has excluded `incarnation`, which is `member`'s, and tells the
/// member. Ends without that once a snapshot has given it a state. The others are reached where `directory` says, and
/// at `configured`.
pub async fn wait<S>(
    member: Member<S>,
    directory: Arc<Directory>,
    configured: Vec<Url>,
    incarnation: pb::MemberIncarnation,
) where
    S: Rows + Send + Sync + 'static,
{
    for round in 0_u32.. {
        let mut urls = [directory.others(), configured.clone()].concat();
        urls.sort();
        urls.dedup();
        let (mut answers, mut last_error) = (0, None);
        for url in urls {
            match join::is_excluded(&url, &incarnation, directory.connector()).await {
                Ok(true) => {
                    warn!(
                        url = url.to_string(),
                        "another member reports that the cluster has excluded this incarnation"
                    );
                    return member.exclude();
                }
                Ok(false) => answers += 1,
                Err(error) => last_error = Some(format!("{url}: {error}")),
            }
        }
        if round.is_multiple_of(ROUNDS_PER_LOG) {
            info!(
                answers,
                last_error,
                "this member has its log but no applied state; it serves no clients until the other members form a \
                 quorum without it and exclude this incarnation"
            );
        }
        tokio::time::sleep(ASK_INTERVAL).await;
        if !member.status().is_diverged {
            return;
        }
    }
}
