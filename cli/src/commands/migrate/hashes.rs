//! Hashes the key-value history of all voters up to one revision, while clients write and compact.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb::{HashKvRequest, HashKvResponse, ResponseHeader, StatusRequest};
use quorate_core::error::Error;
use quorate_member::status::Reason;
use tonic::Status;

use crate::client::Client;
use crate::failure::status_text;
use crate::migration::{HashError, Hashes, Member};

/// The number of attempts. A compaction that has not finished on all members can spoil an attempt.
const ATTEMPTS: u32 = 4;
/// The first pause between two attempts. It doubles each time.
const PAUSE: Duration = Duration::from_millis(250);
/// After this time only hashes that differ are checked again, and only once, because every hash stalls an etcd.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
/// The timeout for a hash, unless `--command-timeout` is given. etcd reads its whole database for a hash.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A voter, and a client for it.
type Voter<'a> = (&'a Member, Arc<Client>);

/// Compares the voters that have caught up. Learners refuse the call.
pub(super) async fn compare(client: &Client, members: &[Member], is_timeout_given: bool) -> Hashes {
    let config = client.config();
    let command_timeout = if is_timeout_given { config.command_timeout } else { Some(TIMEOUT) };
    let voters = members
        .iter()
        .filter(|member| !member.is_learner && member.lag == Ok(0))
        .map(|member| (member, Arc::new(client.at(&member.endpoint).with_timeout(command_timeout).silent())));
    let voters: Vec<Voter<'_>> = voters.collect();
    let began = Instant::now();
    let mut hashes = attempt(&voters, true).await.unwrap_or_else(Hashes::Unknown);
    for number in 1..ATTEMPTS {
        let may_retry = began.elapsed() < RETRY_WITHIN || (number == 1 && matches!(hashes, Hashes::Compared { .. }));
        if hashes.agree() || voters.is_empty() || !may_retry {
            break;
        }
        tokio::time::sleep(PAUSE * (1 << (number - 1))).await;
        hashes = attempt(&voters, number % 2 == 0).await.unwrap_or_else(Hashes::Unknown);
    }
    hashes
}

/// Hashes up to the latest revision that all voters have, which is passed in the request if `names_revision` is set.
/// That works while clients write. But if it is the compacted revision, etcd may answer with a hash that it computed
/// before the compaction, so an idle cluster is also asked for its current hashes.
async fn attempt(voters: &[Voter<'_>], names_revision: bool) -> Result<Hashes, HashError> {
    let revision_of = |header: &Option<ResponseHeader>| header.as_ref().map_or(0, |header| header.revision);
    let statuses = ask_all(voters, |client| async move { client.status(StatusRequest {}).await }).await?;
    let revisions = statuses.iter().map(|status| revision_of(&status.header));
    let revision = revisions.clone().min().ok_or(HashError::NoVoter)?;
    let names_revision = names_revision || revisions.max() != Some(revision);
    let request = HashKvRequest { revision: if names_revision { revision } else { 0 } };
    let hashes = ask_all(voters, |client| async move { client.hash_kv(request).await }).await?;
    let is_comparable = |hash: &HashKvResponse| {
        hash.compact_revision == hashes[0].compact_revision && (names_revision || revision_of(&hash.header) == revision)
    };
    if !hashes.iter().all(is_comparable) {
        return Err(HashError::Compacting);
    }
    let by_member = voters.iter().zip(&hashes).map(|((member, _), hash)| (member.id, hash.hash)).collect();
    Ok(Hashes::Compared { revision, by_member })
}

/// Calls one voter at a time, so that the others keep serving. Returns the responses in order, or the first error.
async fn ask_all<T, F>(voters: &[Voter<'_>], call: impl Fn(Arc<Client>) -> F) -> Result<Vec<T>, HashError>
where
    F: Future<Output = Result<T, Status>>,
{
    let explain = |name: &str, status: &Status| match Reason::within(status.message()) == Error::PermissionDenied {
        true => HashError::PermissionDenied,
        false => HashError::Call { member: name.to_owned(), message: status_text(status) },
    };
    let mut responses = Vec::new();
    for (member, client) in voters {
        responses.push(call(Arc::clone(client)).await.map_err(|status| explain(&member.name, &status))?);
    }
    Ok(responses)
}
