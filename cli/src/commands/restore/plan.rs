//! Describes what a restore would change, before it begins.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::etcdserverpb::{AuthStatusRequest, RangeRequest, StatusRequest};
use quorate_api::quorate::restore::v1::{RestoreResponse, RestoreStatusRequest};
use quorate_core::Incarnation;
use quorate_core::restore::PAUSE_TIMEOUT;
use quorate_etcd::go::format_duration;
use quorate_member::client::backoff;
use quorate_system::secrets::redact;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::comparison::{Comparison, Keys, all_keys};
use super::snapshot::Snapshot;
use super::{count_keys, refusal};
use crate::client::Client;
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Args;
use crate::json::object;
use crate::print::{Show, Style, Text};
use crate::progress::Progress;

/// How long the command waits for the pause of another restore. That is enough if the other command has died.
const FOREIGN_PAUSE_MAX: Duration = PAUSE_TIMEOUT.saturating_mul(2);

/// The cluster before the restore.
#[derive(Debug, Default)]
pub(super) struct Present {
    pub(super) cluster: u64,
    /// Whether the cluster awaits a restore, and therefore has nothing to lose.
    pub(super) is_awaiting: bool,
    pub(super) keys: u64,
    /// The incarnations of the voters.
    pub(super) incarnations: BTreeSet<Incarnation>,
    revision: i64,
    has_auth: bool,
}

impl Present {
    /// Reads the cluster's state. Fails if it has no quorum, or cannot restore.
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let RestoreResponse { awaits_restore: is_awaiting, incarnations, .. } = unpaused_status(client).await?;
        let incarnations = incarnations.into_iter().map(Incarnation).collect();
        let header = client.status(StatusRequest {}).await.map_err(refusal)?.header.unwrap_or_default();
        let empty = Self {
            cluster: header.cluster_id,
            is_awaiting,
            incarnations,
            revision: header.revision,
            ..Self::default()
        };
        if is_awaiting {
            return Ok(empty);
        }
        let keys = client.range(RangeRequest { count_only: true, ..all_keys() }).await.map_err(refusal)?.count;
        let has_auth = client.auth_status(AuthStatusRequest {}).await.map_err(refusal)?.enabled;
        Ok(Self { keys: keys.unsigned_abs(), has_auth, ..empty })
    }
}

/// Returns the cluster's status, once no other restore pauses it.
async fn unpaused_status(client: &Client) -> Result<RestoreResponse> {
    let began = Instant::now();
    let mut progress = None;
    for polls in 0.. {
        let reply = client.restore_status(RestoreStatusRequest { id: 0 }).await.map_err(refusal)?;
        if !reply.is_paused {
            return Ok(reply);
        }
        if began.elapsed() > FOREIGN_PAUSE_MAX {
            break;
        }
        progress.get_or_insert_with(|| Progress::endless("waiting for the pause of another restore to end"));
        sleep(backoff(polls)).await;
    }
    Err(Failure::error("another restore is running, and has paused the cluster. Wait for its command, or stop it"))
}

/// The effects of a restore.
pub(super) struct Plan<'a> {
    name: String,
    snapshot: &'a Snapshot,
    present: &'a Present,
    keeps_users: bool,
    pause: Duration,
    pub(super) comparison: Option<Comparison>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(name: &str, snapshot: &'a Snapshot, present: &'a Present, args: &Args, pause: Duration) -> Self {
        let keeps_users = present.has_auth && !args.bool("replace-users");
        Self { name: escape::name(redact(name).as_bytes()), snapshot, present, keeps_users, pause, comparison: None }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let Self { name, snapshot, present, .. } = self;
        let time = snapshot.time.as_ref().map(|time| format!(", as of {time}")).unwrap_or_default();
        let state = match present.is_awaiting {
            true => "which awaits a restore".to_owned(),
            false => format!("{} at revision {}", count_keys(present.keys), present.revision),
        };
        let mut lines = vec![
            format!("Backup:  {name}, {} at revision {}{time}", count_keys(snapshot.keys), snapshot.revision),
            format!("Cluster: {:x}, {state}", present.cluster),
        ];
        lines.extend(self.comparison.iter().flat_map(changes));
        if !present.is_awaiting {
            lines.push("Leases, prefix quotas and v2 data are replaced too, and the history is discarded.".to_owned());
        }
        if !self.pause.is_zero() {
            let pause = format_duration(self.pause);
            lines.push(format!("The cluster will serve no data for at least {pause}, so that its clients give up their locks and caches."));
        } else if !present.is_awaiting {
            lines.push("The cluster will serve no data for a moment, while it is saved and replaced.".to_owned());
        }
        if snapshot.detached > 0 {
            let keys = count_keys(snapshot.detached as u64);
            lines.push(format!("The backup lacks the lease of {keys}, which will not expire."));
        }
        lines.extend(self.users().map(str::to_owned));
        if snapshot.has_v2_auth {
            lines.push("The v2 API will require a login. If it does not yet, it gets the backup's users.".to_owned());
        }
        lines
    }

    fn users(&self) -> Option<&'static str> {
        Some(match (self.present.has_auth, self.snapshot.has_auth) {
            _ if self.keeps_users => "The cluster keeps its users. To use those of the backup, add --replace-users.",
            (true, true) => {
                "The backup's users and passwords replace the present ones, and all clients must log in again."
            }
            (true, false) => "Authentication will be DISABLED, as it is in the backup.",
            (false, true) => "Authentication will be enabled, with the backup's users and passwords.",
            (false, false) if self.present.is_awaiting => return None,
            (false, false) => "The backup's users replace the present ones. Authentication stays disabled.",
        })
    }
}

fn changes(Comparison { deleted, reverted, created }: &Comparison) -> Vec<String> {
    let mut lines = Vec::new();
    for (verb, Keys { count, examples }) in [("deletes", deleted), ("reverts", reverted), ("brings back", created)] {
        if *count > 0 {
            lines.push(format!("The restore {verb} {}:", count_keys(*count)));
            lines.extend(examples.iter().map(|key| format!("  {key}")));
            lines.extend((*count > examples.len() as u64).then(|| "  ...".to_owned()));
        }
    }
    if lines.is_empty() { vec!["The cluster has the same keys and values as the backup.".to_owned()] } else { lines }
}

impl Show for Plan<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.lines().iter().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let counts = self.comparison.as_ref().map(|it| [it.deleted.count, it.reverted.count, it.created.count]);
        let [deleted, reverted, created] = counts.unwrap_or([0, 0, self.snapshot.keys]);
        Some(object! {
            keys: self.snapshot.keys,
            replaces_users: !self.keeps_users,
            pause_seconds: self.pause.as_secs_f64(),
            deleted,
            reverted,
            created,
        })
    }
}
