//! The disaster trial: damages the disks of any number of members, including a majority and a cluster's only member.
//!
//! No member may then serve anything but the acknowledged data. A member that refuses to start must leave its data
//! unchanged, and the cluster must recover once an operator has put the missing parts back.

use quorate_api::etcdserverpb as pb;
use quorate_core::LogIndex;
use quorate_core::entry::{Recovered, RecoveryState};
use quorate_core::rng::Rng;
use quorate_member::boot::{BootError, BootOptions, BootResult, Conflict};
use quorate_member::rpc::Rpc;
use quorate_member::wal;

use super::cluster::{Disks, Stall, TIMEOUT, TrialCluster};
use super::damage::Damage;
use super::{Outcome, below};
use crate::components::member::log_model::last_index;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::addresses::peer_url;
use crate::plan::draw::one_of;

/// How long a cluster that need not recover is observed. It is enough for a bootstrap and an election.
pub(super) const OBSERVATION: Nanos = 4 * SECOND;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let (old, _) = prepare(cluster, rng)?;
    let (members, minority) = (old.len(), (old.len() - 1) / 2);
    let intact: Vec<Disks> = cluster.nodes.iter().map(|node| node.disks.copy()).collect();
    let mut damages = draw_damages(cluster, rng);
    for (member, damage) in damages.iter_mut().enumerate().filter(|(_, it)| **it == Some(Damage::OldLog)) {
        let is_state_newer =
            intact[member].state.durable() > Some(last_index(&wal::read(&mut old[member].log.copy())?));
        if is_state_newer && rng.chance(1, 2) {
            *damage = Some(Damage::OldLogAndStamp);
        }
    }
    cluster.steps.push(format!("all stop, and are damaged: {damages:?}"));
    for (member, damage) in damages.iter().enumerate() {
        let log = wal::read(&mut intact[member].log.clone())?;
        damage.inspect(|damage| damage.apply(&mut cluster.nodes[member].disks, &old[member], rng));
        if !cluster.must_join(member)? {
            check_first_start(cluster, member, *damage, &log)?;
        }
    }
    let must_recover = damages.iter().flatten().count() <= minority && !damages.contains(&Some(Damage::NewerFormat));
    if !supervise(cluster, if must_recover { TIMEOUT } else { OBSERVATION }, rng)? {
        require!(!must_recover, "the cluster does not repair a damaged minority");
        if damages.iter().filter(|damage| **damage == Some(Damage::Wiped)).count() > minority {
            return Ok(());
        }
        cluster.steps.push("the missing parts are put back".into());
        for (member, disks) in (0..members).zip(intact) {
            match &cluster.nodes[member].process {
                None if damages[member] != Some(Damage::Wiped) => cluster.nodes[member].disks = disks,
                Some(process) if process.is_state_lost() => {
                    cluster.stop(member)?;
                    cluster.nodes[member].disks.state = disks.state;
                }
                _ => {}
            }
        }
        require!(supervise(cluster, TIMEOUT, rng)?, "the cluster does not recover");
    }
    Ok(())
}

/// Starts a cluster, writes to it and stops it. Returns copies of the disks from before the last writes, and the member
/// that has missed those writes, if any.
pub(super) fn prepare(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome<(Vec<Disks>, Option<usize>)> {
    let (initial, members) = one_of(rng, &[(1, 1), (1, 1), (2, 2), (3, 3), (3, 3), (3, 3), (1, 3), (4, 4), (5, 5)]);
    cluster.bootstrap(initial)?;
    (initial..members).try_for_each(|_| cluster.grow())?;
    cluster.write(1 + rng.below(3))?;
    let old = cluster.nodes.iter().map(|node| node.disks.copy()).collect();
    let lagging = (members >= 3 && rng.chance(1, 2)).then_some((cluster.leader()? + 1) % members);
    if let Some(member) = lagging {
        cluster.steps.push(format!("{member} misses the last writes", member = Name(member)));
        cluster.run_for(2 * cluster.knobs.heartbeat)?;
        cluster.stop(member)?;
    }
    cluster.write(1 + rng.below(6))?;
    if rng.chance(1, 4) {
        cluster.add_member(true)?; // It never starts.
    } else if rng.chance(1, 3) {
        cluster.steps.push("a learner is added, but no member applies that".into());
        cluster.run_for(2 * cluster.knobs.heartbeat)?;
        cluster.nodes.iter_mut().for_each(|node| node.stall = Stall::Always);
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(members, 2380)], is_learner: true };
        cluster.begin_call(cluster.leader()?, Rpc::MemberAdd, &request);
    }
    cluster.stop_all()?;
    cluster.nodes.iter_mut().for_each(|node| node.stall = Stall::Never);
    Ok((old, lagging))
}

/// Draws the damage to each member. Several members often have the same, as they would after a common cause.
///
/// Exemption: if every disk is lost, the members form an empty cluster, unless they have an archive or
/// `--await-restore`. No trial loses all disks.
fn draw_damages(cluster: &TrialCluster, rng: &mut Rng) -> Vec<Option<Damage>> {
    let (members, common) = (cluster.nodes.len(), Damage::draw(rng));
    let mut damages = vec![None; members];
    for damage in &mut damages[..=below(rng, members)] {
        *damage = Some(if rng.chance(1, 2) { common } else { Damage::draw(rng) });
    }
    damages.rotate_left(below(rng, members));
    // A member that joins ignores its stamp, so it starts as if it were wiped.
    let joining = damages[cluster.initial_members..].iter_mut().flatten();
    joining.filter(|damage| **damage == Damage::LogAndStateMissing).for_each(|damage| *damage = Damage::Wiped);
    // If all initial members are empty and no other member runs, nothing shows that there has been a cluster.
    if damages[..cluster.initial_members].iter().all(|it| *it == Some(Damage::Wiped)) && !damages.contains(&None) {
        damages[0] = Some(Damage::LogAndStateMissing);
    }
    damages
}

/// Checks a member's decision before it has asked the others. `log` is its log before the damage.
fn check_first_start(cluster: &mut TrialCluster, member: usize, damage: Option<Damage>, log: &Recovered) -> Outcome {
    let refusal = try_start(cluster, member, None)?;
    let (can_replay, has_helpers) = (log.start_index == LogIndex(0), cluster.nodes.len() >= 3);
    let process = cluster.nodes[member].process.as_ref();
    let kept_log = process.filter(|it| it.boot_result == BootResult::Opened && it.status().last == last_index(log));
    let has_state = kept_log.map(|process| !process.is_state_lost());
    let asks = matches!(refusal, Some(BootError::AskOthers(_)));
    // The log of a cluster that has grown may not show yet that the third voter is committed.
    let handles_lost_state = (has_state == Some(false) && has_helpers) || (asks && cluster.initial_members < 3);
    let is_right = match damage {
        None => has_state == Some(true),
        Some(Damage::Wiped) => process.is_some_and(|it| it.status().recovery_state == RecoveryState::Bootstrapping),
        Some(Damage::LogMissing | Damage::LogAndStateMissing) => {
            asks && refusal.as_ref().and_then(BootError::conflict) == Some(&Conflict::LogMissing)
        }
        Some(Damage::OldLog | Damage::OldLogAndStamp | Damage::Segment(_)) => asks || has_state == Some(true),
        Some(Damage::NewerFormat) => refusal.as_ref().is_some_and(|error| !error.may_be_restored()),
        Some(_) if can_replay => has_state == Some(true),
        Some(Damage::OldState) => has_state == Some(true) || handles_lost_state,
        Some(Damage::StateMissing | Damage::StateCorrupt | Damage::RowMalformed) => handles_lost_state,
    };
    let started = process.map(|it| (&it.boot_result, it.is_state_lost(), it.status()));
    require!(
        is_right,
        "{member} reacts wrongly to its disks: refusal {refusal:?}, start {started:?}",
        member = Name(member)
    );
    Ok(())
}

/// Tries to start a member. Returns its refusal, after checking that its data is unchanged.
pub(super) fn try_start(
    cluster: &mut TrialCluster,
    member: usize,
    answer: Option<BootOptions>,
) -> Outcome<Option<BootError>> {
    let contents = |disks: &Disks| (wal::read(&mut disks.log.clone()).ok(), disks.state.inventory());
    let before = contents(&cluster.nodes[member].disks);
    let Err(error) = cluster.start(member, answer) else { return Ok(None) };
    require!(
        contents(&cluster.nodes[member].disks) == before,
        "{member} changes its data and fails: {error}",
        member = Name(member)
    );
    Ok(Some(error))
}

/// Restarts the members that are down or excluded once per second. Returns whether all members serve within `timeout`.
fn supervise(cluster: &mut TrialCluster, timeout: Nanos, rng: &mut Rng) -> Outcome<bool> {
    let members = cluster.nodes.len();
    for _ in 0..timeout / SECOND {
        for member in 0..members {
            let stateless = cluster.nodes[member].process.as_ref().filter(|process| process.is_state_lost());
            let is_told = stateless.is_some_and(|own| cluster.processes().any(|other| other.excludes(own)));
            cluster.nodes[member].is_excluded |= is_told;
            if cluster.nodes[member].is_excluded {
                cluster.steps.push(format!("{member} is excluded", member = Name(member)));
                cluster.stop(member)?;
            }
            if cluster.nodes[member].process.is_none() {
                restart(cluster, member, rng)?;
            }
        }
        let all_serve = cluster.run_until(SECOND, |cluster| (0..members).all(|member| cluster.serves(member)))?;
        cluster.check_data()?;
        if all_serve {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Starts a member, which asks the others if it has to. A start that replaces the log may be interrupted once.
pub(super) fn restart(cluster: &mut TrialCluster, member: usize, rng: &mut Rng) -> Outcome {
    let must_join = cluster.must_join(member)?;
    let joined = cluster.ask_members(member, false).filter(|_| must_join);
    if (must_join && joined.is_none()) || !matches!(try_start(cluster, member, joined)?, Some(BootError::AskOthers(_)))
    {
        return Ok(());
    }
    let Some(answer) = cluster.ask_members(member, true) else { return Ok(()) };
    let sound = cluster.processes().filter(|it| it.status().recovery_state == RecoveryState::Normal).count();
    let log = cluster.nodes[member].disks.log.clone();
    log.set_crash_point(u32::try_from(rng.below(24))?);
    let mut result = cluster.start(member, Some(answer));
    let has_crashed = log.take_crash();
    log.heal();
    if has_crashed {
        cluster.steps.push(format!("{member} loses power while it starts over", member = Name(member)));
        log.power_cut(rng);
        result = cluster.start(member, cluster.ask_members(member, true));
    }
    if result.is_ok() {
        cluster.steps.push(format!("{member} starts over", member = Name(member)));
        require!(
            2 * sound > cluster.nodes.len(),
            "{member} gives up its data with {sound} sound peers",
            member = Name(member)
        );
        let state = cluster.process(member).status().recovery_state;
        require!(state == RecoveryState::Recovering, "{member} starts over as {state:?}", member = Name(member));
    }
    Ok(())
}
