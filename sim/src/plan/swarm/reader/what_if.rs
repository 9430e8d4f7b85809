//! Reads and checks the lines of a [what-if scenario](crate::plan::swarm::what_if).

use super::Reader;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::schedule::aim::{Role, parse_member};
use crate::plan::schedule::file::Span;
use crate::plan::schedule::{Fault, Standing};
use crate::plan::swarm::what_if::WhatIf;
use crate::plan::swarm::{MACHINES_MAX, Setup};

/// The settings that make a file a what-if scenario.
const WHAT_IF_SETTINGS: [&str; 4] = ["round-trip", "clients-near", "write-interval", "lease-ttl"];

/// The run continues for this long after its last fault has ended, so that each call that met the fault can time out.
pub(super) const AFTERMATH: Nanos = 6 * SECOND;
/// The time that a run allows for a change of the membership, before its aftermath.
const CHANGE_SPAN: Nanos = 3 * SECOND;
/// The most delay that counts as the network's own. The oracles that require progress disregard slower links.
const NETWORK_DELAY_MAX: Nanos = 5 * MILLI;

/// Returns how long the effects of `fault` on the clients may last.
pub(super) fn effective_span(fault: Fault) -> Nanos {
    match fault {
        Fault::Restore { pause, .. } => pause,
        _ if fault.changes_membership() => CHANGE_SPAN,
        _ => fault.span(),
    }
}

impl Reader<'_> {
    /// Returns the settings of a what-if scenario, except for those in the table, or `None` for any other file.
    pub(super) fn read_what_if(&self) -> Result<Option<WhatIf>, String> {
        let is_realistic = self.value("defaults", |value| match value {
            "realistic" => Some(true),
            "random" => Some(false),
            _ => None,
        })?;
        let clients_near = self.value("clients-near", parse_member)?;
        let is_what_if = is_realistic == Some(true)
            || !self.file.distances.is_empty()
            || !self.file.expectations.is_empty()
            || WHAT_IF_SETTINGS.iter().any(|name| self.is_set(name))
            || self.changes_membership();
        Ok(is_what_if.then(|| WhatIf {
            is_realistic: is_realistic.unwrap_or(true),
            distances: self.file.distances.iter().map(|(_, line)| *line).collect(),
            clients_near: clients_near.unwrap_or(0),
            expectations: self.file.expectations.iter().map(|(_, line)| *line).collect(),
            ..WhatIf::default()
        }))
    }

    pub(super) fn is_realistic(&self) -> bool {
        self.what_if.as_ref().is_some_and(|what_if| what_if.is_realistic)
    }

    pub(super) fn changes_membership(&self) -> bool {
        self.faults().any(|it| it.fault.changes_membership())
    }

    /// Returns the number of machines that the initial members and the `add-member` lines need.
    pub(super) fn needed_machines(&self, members: usize) -> usize {
        let added = self.faults().filter_map(|it| match it.fault {
            Fault::AddMember { member, .. } => Some(member + 1),
            _ => None,
        });
        added.fold(members, usize::max).min(MACHINES_MAX)
    }

    /// Whether a fault has its effect only through administrators, who make changes that the file does not list.
    fn needs_admins(&self) -> bool {
        self.faults().any(|it| match it.fault {
            Fault::KeepLearner { .. } => true,
            Fault::LagMembers { .. } | Fault::Force { .. } => !self.changes_membership(),
            _ => false,
        })
    }

    /// Leaves the membership to the file's own changes, unless its settings or faults ask for administrators.
    pub(super) fn fit_membership(&self, setup: &mut Setup) {
        if self.is_realistic() {
            setup.use_default_membership_rules(self.is_set("strict-changes"));
        }
        let machines = self.needed_machines(setup.members).max(setup.members + 1);
        if let Some(churn) = setup.churn.as_mut().filter(|_| self.is_realistic() || self.changes_membership()) {
            churn.admins = self.needs_admins().into();
            churn.machines = machines;
            churn.pause = 500 * MILLI;
        }
    }

    /// Derives the network's delay from the round trips, and checks that a leader can be elected across them.
    pub(super) fn fit_round_trips(&self, setup: &mut Setup) -> Result<(), String> {
        let Some(what_if) = &setup.what_if else { return Ok(()) };
        if !what_if.lease_ttl.is_multiple_of(SECOND) {
            return Err(self.error("lease-ttl", "expected whole seconds"));
        }
        if !self.is_set("network-delay") {
            setup.network.delay_min = what_if.round_trips().map(|it| it / 2).fold(NETWORK_DELAY_MAX, Nanos::min);
        }
        let longest = what_if.round_trips().max().unwrap_or(0);
        if !self.is_set("election") && !what_if.is_realistic {
            setup.knobs.election = setup.knobs.election.max(5 * longest);
        }
        if setup.knobs.election >= 2 * longest {
            return Ok(());
        }
        let problem = format!(
            "the election timeout of {} is less than two round trips; write `set election={}`",
            Span(setup.knobs.election),
            Span(5 * longest)
        );
        match self.file.distances.iter().find(|(_, line)| line.round_trip == longest) {
            Some((number, line)) => Err(format!("line {number}: {line}: {problem}")),
            None => Err(self.error("round-trip", &problem)),
        }
    }

    /// Checks that the lines of a what-if scenario name members that exist, and that its changes are possible.
    pub(super) fn check_what_if(&self, setup: &Setup) -> Result<(), String> {
        let Some(what_if) = &setup.what_if else { return Ok(()) };
        setup.check_member(what_if.clients_near).map_err(|error| self.error("clients-near", &error))?;
        for (number, line) in &self.file.distances {
            let at_line = |error: String| format!("line {number}: {line}: {error}");
            line.members().try_for_each(|member| setup.check_member(member)).map_err(at_line)?;
            let machines = 0..setup.machines();
            if !machines.clone().any(|one| machines.clone().any(|other| line.connects(one, other))) {
                return Err(at_line("no other member is left; list one group in from=, and another in to=".into()));
            }
        }
        // Administrators may make any change possible, and shrinking may have removed the line that another one needs.
        if self.is_set("admins") || self.needs_admins() { Ok(()) } else { self.check_changes(setup.members) }
    }

    /// Follows the membership through the file, as far as its lines tell.
    fn check_changes(&self, members: usize) -> Result<(), String> {
        let mut standings = Vec::from_iter((0..MACHINES_MAX).map(|it| (it < members).then_some(Standing::Voter)));
        for (number, line) in &self.file.faults {
            let wrong = |problem: String| Err(format!("line {number}: {line}: {problem}"));
            let free = Name(standings.iter().position(Option::is_none).unwrap_or(members));
            let add_learner = |name: Name| format!("write `add-member member={name} as=learner` at an earlier time");
            if self.is_realistic() && line.names(Role::Learner) && !standings.contains(&Some(Standing::Learner)) {
                return wrong(format!("the cluster has no learner; {}", add_learner(free)));
            }
            // The run chooses the survivor, so the later lines cannot be checked.
            if line.example().iter().any(|it| matches!(it.fault, Fault::Force { .. })) {
                return Ok(());
            }
            for fault in line.example().into_iter().map(|it| it.fault).filter(Fault::changes_membership) {
                let member = fault.named_members()[0];
                let (name, Some(standing)) = (Name(member), standings.get_mut(member)) else { continue };
                *standing = match (fault, *standing) {
                    (Fault::AddMember { .. }, _) if line.fixed().is_none() => {
                        return wrong(format!("a new member has no role yet; write member={free}"));
                    }
                    // The run chooses the member, so the later lines cannot be checked.
                    _ if line.fixed().is_none() => return Ok(()),
                    (Fault::AddMember { standing, .. }, None) => Some(standing),
                    (Fault::AddMember { .. }, Some(_)) => {
                        return wrong(format!("{name} is a member already; write member={free}, or remove it first"));
                    }
                    (Fault::PromoteMember { .. }, Some(Standing::Learner)) => Some(Standing::Voter),
                    (Fault::PromoteMember { .. }, _) => {
                        return wrong(format!("{name} is not a learner; {}", add_learner(name)));
                    }
                    (_, Some(_)) => None,
                    (_, None) => return wrong(format!("{name} is not a member at that time; name another")),
                };
            }
        }
        Ok(())
    }
}
