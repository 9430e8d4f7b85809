//! The faults of a migration. Unlike those of other runs, they may end with an etcd that is left behind and exits.

use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_launcher::Signal;
use tokio::time::sleep;

use super::Migration;
use crate::run::name_of;
use crate::run::nemesis::{Episode, Fault, RECOVERY_MAX, cut};

const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Pause, Fault::Partition];

/// A fault that has begun.
#[derive(Debug)]
struct Hit {
    fault: Fault,
    victim: usize,
    /// Whether the victim is an etcd that may still consider itself the leader after it was deposed.
    may_become_stale: bool,
    text: String,
    from: Duration,
}

impl Migration<'_> {
    /// Kills, pauses or partitions `victim` or a random member for a while, and waits until the cluster has recovered.
    pub(super) async fn inject_fault(&mut self, victim: Option<usize>) -> anyhow::Result<()> {
        if !self.plan.has_faults {
            return Ok(());
        }
        let running = if self.is_switched { self.quorates() } else { self.cluster.numbers() };
        let any = self.choose(&running);
        let leader = if victim.is_none() { self.cluster.leader().await } else { None };
        let victim = victim.or(leader.filter(|_| self.operator.rng.chance(1, 3))).unwrap_or(any);
        // A Quorate majority waits three election timeouts for etcd, so only the long faults can cause a switch.
        let tenths = if self.operator.rng.chance(1, 5) { 45 } else { 3 + self.operator.rng.below(22) as u32 };
        let hit = self.hit(victim, leader == Some(victim))?;
        sleep(self.plan.election_timeout * tenths / 10).await;
        self.heal(hit).await
    }

    /// Injects a fault into the last etcd until a Quorate member has taken the lead.
    pub(super) async fn leave_behind(&mut self) -> anyhow::Result<()> {
        let Some(&etcd) = self.etcds.first() else { return Ok(()) };
        let (hit, began) = (self.hit(etcd, true)?, Instant::now());
        while !self.is_switched {
            ensure!(began.elapsed() < RECOVERY_MAX, "no switch within {RECOVERY_MAX:?} after {}", hit.text);
            sleep(Duration::from_millis(100)).await;
            self.read_reports().await?;
        }
        // Behind a partition, the etcd cannot learn that it must exit.
        self.check_refuses(etcd).await?;
        self.heal(hit).await
    }

    fn hit(&mut self, victim: usize, is_leader: bool) -> anyhow::Result<Hit> {
        let (fault, from, is_etcd) = (self.choose(&FAULTS), self.now(), self.etcds.contains(&victim));
        let may_become_stale = is_etcd && is_leader && fault != Fault::Kill;
        if may_become_stale {
            self.leases.expect_stale_leader(2 * RECOVERY_MAX);
        }
        let verb = match fault {
            Fault::Kill => {
                // The kill would hide that the member has exited by itself.
                ensure!(is_etcd || self.cluster.is_running(victim), "Quorate on m{victim} has exited unexpectedly");
                self.cluster.kill(victim);
                "killed"
            }
            Fault::Pause => {
                self.cluster.signal(victim, Signal::STOP);
                "paused"
            }
            _ => {
                cut(self.cluster, |from, to| from == victim || to == victim)?;
                "cut off"
            }
        };
        let (program, role) = (if is_etcd { "etcd" } else { "Quorate" }, if is_leader { " (leader)" } else { "" });
        Ok(Hit { fault, victim, may_become_stale, text: format!("{program} on m{victim}{role} {verb}"), from })
    }

    async fn heal(&mut self, hit: Hit) -> anyhow::Result<()> {
        match hit.fault {
            Fault::Kill => self.cluster.spawn(hit.victim)?,
            Fault::Pause => self.cluster.signal(hit.victim, Signal::CONT),
            _ => cut(self.cluster, |_, _| false)?,
        }
        if hit.may_become_stale {
            self.leases.expect_stale_leader(self.plan.election_timeout);
        }
        let program = if self.etcds.contains(&hit.victim) { "etcd" } else { "quorate" };
        let name = format!("{}-{program}", name_of(&hit.fault));
        let episode = Episode { is_fault: true, ..self.episode(&name, hit.text, hit.from) };
        self.recover(episode).await
    }
}
