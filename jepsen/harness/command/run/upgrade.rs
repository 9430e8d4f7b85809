//! Upgrades a cluster, rolls it back, and finalizes the upgrade.

use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message as _;
use quorate_api::quorate::upgrade::v1::{FinalizeRequest, LevelsRequest, LevelsResponse};
use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;
use tokio::time::sleep;

use crate::run::cluster::Cluster;
use crate::run::nemesis::RECOVERY_MAX;

/// How long all members run the same version before the next step.
const SETTLING: Duration = Duration::from_secs(3);

/// The two servers of a run with `--upgrade-from`.
#[derive(Clone, Debug)]
pub(crate) struct Versions {
    pub(crate) old: PathBuf,
    pub(crate) new: PathBuf,
}

impl Versions {
    /// Upgrades all members, and rolls all of them back. Then upgrades some, so that later faults hit mixed versions.
    pub(crate) async fn upgrade_and_roll_back(&self, cluster: &mut Cluster, rng: &mut Rng) -> anyhow::Result<String> {
        let mut members = cluster.numbers();
        for program in [&self.new, &self.old] {
            members.sort_by_cached_key(|_| rng.next_u64());
            install(cluster, &members, program, rng).await?;
            sleep(SETTLING).await;
        }
        members.retain(|_| rng.chance(1, 2));
        install(cluster, &members, &self.new, rng).await?;
        Ok(format!("all members upgraded and rolled back, then {} upgraded again", members.len()))
    }

    /// Upgrades all members, finalizes the upgrade, and checks every member's level. Returns a description.
    pub(crate) async fn finalize(&self, cluster: &mut Cluster, rng: &mut Rng) -> anyhow::Result<String> {
        let members = cluster.numbers();
        install(cluster, &members, &self.new, rng).await?;
        sleep(SETTLING).await;
        let LevelsResponse { active: before, supported: level, .. } = levels(cluster, members[0]).await?;
        let request = FinalizeRequest { level }.encode_to_vec().into();
        cluster.connection(members[0]).ask_encoded::<()>(Rpc::Finalize.path(), request, RECOVERY_MAX).await?;
        sleep(SETTLING).await;
        for number in members {
            cluster.wait_until_serving(number, RECOVERY_MAX).await?;
            let active = levels(cluster, number).await?.active;
            anyhow::ensure!(
                active == level,
                "m{number} is at feature level {active} after level {level} was finalized"
            );
        }
        Ok(format!("feature level {before} before the upgrade was finalized, and {level} after"))
    }
}

/// Restarts `members` with `program`, one at a time. Half of them are killed, so that it must recover their logs.
async fn install(cluster: &mut Cluster, members: &[usize], program: &Path, rng: &mut Rng) -> anyhow::Result<()> {
    for &number in members {
        if rng.chance(1, 2) {
            cluster.kill(number);
        } else {
            cluster.terminate(number).await?;
        }
        cluster.set_program(number, program, Vec::new());
        cluster.spawn(number)?;
        cluster.wait_until_serving(number, RECOVERY_MAX).await?;
    }
    Ok(())
}

async fn levels(cluster: &Cluster, number: usize) -> anyhow::Result<LevelsResponse> {
    let request = LevelsRequest {}.encode_to_vec().into();
    cluster.connection(number).ask_encoded(Rpc::Levels.path(), request, RECOVERY_MAX).await
}
