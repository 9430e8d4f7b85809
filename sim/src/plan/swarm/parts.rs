//! The optional parts of a run, which a seed draws and a schedule file can switch on or off.

use std::time::Duration;

use quorate_core::replica::AutoCompaction;

use super::policies::{RECORDS_BYTES, SESSION_TTL};
use super::{Mode, Setup, Stream, archive, budget, draw, is_crowded_with, named_stream, proxy, stream, v2};
use crate::devices::time::SECOND;

/// An optional part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::plan) enum Part {
    Admins,
    LateStart,
    FormerData,
    Auth,
    Quota,
    AutoCompaction,
    LeaseBursts,
    Contenders,
    Controllers,
    Drills,
    V2Clients,
    Budget,
    Proxy,
    Archive,
    FailoverClients,
    QuietClients,
    PrefixQuotas,
    SharedLogins,
    AwaitRestore,
    StrictChanges,
}

impl Part {
    /// Whether the part is a *service*: the seed draws it last, because it depends on the load and the duration.
    pub(super) fn is_service(self) -> bool {
        matches!(self, Self::V2Clients | Self::Budget | Self::Proxy | Self::Archive | Self::FailoverClients)
    }

    /// Names the settings that exclude this part.
    pub(super) fn obstacles(self) -> &'static str {
        match self {
            Self::Admins | Self::StrictChanges => "late-start, fsync=off or mode=migration",
            Self::LateStart => "admins, fewer than 3 members, fsync=off or mode=migration",
            Self::FormerData => "late-start=off, admins, fewer than 3 members, fsync=off or mode=migration",
            Self::AwaitRestore => "quota-bytes, fsync=off or mode=migration",
            Self::Quota => "contenders, controllers, await-restore, disks=small, fsync=off or mode=migration",
            Self::Contenders | Self::Controllers => "quota-bytes, disks=small or fsync=off",
            Self::Archive => "a duration above 120s, fsync=off or mode=migration",
            Self::V2Clients | Self::FailoverClients | Self::QuietClients | Self::PrefixQuotas | Self::SharedLogins => {
                "fsync=off or mode=migration"
            }
            Self::Auth => "shared-logins or fsync=off",
            Self::AutoCompaction | Self::LeaseBursts | Self::Drills | Self::Budget | Self::Proxy => "fsync=off",
        }
    }
}

impl Setup {
    /// Whether the run has `part`.
    pub(super) fn has(&self, part: Part) -> bool {
        match part {
            Part::Admins => self.churn.is_some() && !self.is_migration(),
            Part::StrictChanges => self.has(Part::Admins) && self.churn.is_some_and(|churn| churn.strict),
            Part::LateStart => self.late_start.is_some(),
            Part::FormerData => self.has_former_data,
            Part::Auth => self.policies.auth,
            Part::Quota => self.policies.quota_bytes.is_some(),
            Part::AutoCompaction => self.policies.auto_compaction.is_some(),
            Part::LeaseBursts => self.policies.lease_bursts,
            Part::Contenders => self.contest.is_some(),
            Part::Controllers => self.control_plane.is_some(),
            Part::Drills => self.has_drills,
            Part::V2Clients => self.v2_pause.is_some(),
            Part::Budget => self.budget.is_some(),
            Part::Proxy => self.proxy.is_some(),
            Part::Archive => self.archive.is_some(),
            Part::FailoverClients => self.has_failover_clients,
            Part::QuietClients => self.has_quiet_clients,
            Part::PrefixQuotas => self.policies.prefix_quotas,
            Part::AwaitRestore => self.awaits_restore,
            Part::SharedLogins => self.policies.auth && self.policies.shares_logins,
        }
    }

    /// Whether `part` can be switched in this kind of run.
    pub(super) fn may_switch(&self, part: Part) -> bool {
        let is_ordinary = self.mode == Mode::Ordinary;
        match part {
            Part::Drills => true,
            Part::Admins | Part::StrictChanges | Part::V2Clients | Part::FailoverClients => is_ordinary,
            Part::QuietClients | Part::PrefixQuotas | Part::SharedLogins | Part::AwaitRestore => is_ordinary,
            Part::LateStart | Part::FormerData => is_ordinary && self.members >= 3,
            Part::Quota => is_ordinary && self.small_disks.is_none(),
            Part::Archive => is_ordinary && self.duration <= archive::DURATION_MAX,
            Part::Contenders | Part::Controllers => !self.skips_fsync() && self.small_disks.is_none(),
            Part::Auth | Part::AutoCompaction | Part::LeaseBursts | Part::Budget | Part::Proxy => !self.skips_fsync(),
        }
    }

    /// Switches `part` on or off, if this kind of run allows that. Switching it on switches off the parts that exclude it.
    pub(super) fn switch(&mut self, part: Part, is_on: bool) {
        if self.has(part) == is_on || !self.may_switch(part) {
            return;
        }
        if is_on {
            self.make_room_for(part);
        }
        let rng = &mut named_stream(self.seed, "switched on").split(part as u64);
        match part {
            Part::Admins => {
                self.churn = is_on.then(|| draw::churn_of(rng, self.members));
                self.fit_clocks();
            }
            Part::StrictChanges => {
                self.switch(Part::Admins, true);
                self.churn.iter_mut().for_each(|churn| churn.strict = is_on);
            }
            Part::LateStart => (self.late_start, self.has_former_data) = (is_on.then_some(SECOND), false),
            Part::FormerData => {
                self.switch(Part::LateStart, true);
                self.has_former_data = is_on;
            }
            Part::Auth => {
                (self.policies.auth, self.policies.session_ttl) = (is_on, SESSION_TTL);
                self.policies.shares_logins = false;
            }
            Part::Quota => self.policies.quota_bytes = is_on.then_some(12_000),
            Part::AutoCompaction => {
                self.policies.auto_compaction = is_on.then_some(AutoCompaction::Periodic(Duration::from_secs(1)));
            }
            Part::LeaseBursts => self.policies.lease_bursts = is_on,
            Part::Contenders => self.contest = is_on.then(|| draw::contest_of(rng)),
            Part::Controllers => self.control_plane = is_on.then(|| draw::control_plane_of(rng)),
            Part::Drills => self.has_drills = is_on,
            Part::V2Clients => self.v2_pause = is_on.then(|| self.draw_v2_pause()),
            Part::Budget => self.budget = is_on.then(|| self.draw_budget()),
            Part::Proxy => self.proxy = is_on.then(|| self.draw_proxy()),
            Part::Archive => self.archive = is_on.then(|| self.draw_archive()),
            Part::FailoverClients => self.has_failover_clients = is_on,
            Part::QuietClients => self.has_quiet_clients = is_on,
            Part::PrefixQuotas => self.policies.prefix_quotas = is_on,
            Part::AwaitRestore => self.awaits_restore = is_on,
            Part::SharedLogins => {
                self.switch(Part::Auth, true);
                self.policies.shares_logins = is_on;
            }
        }
        // The reference predicts what the operator and the v2 clients see, and the states that an archive must hold.
        self.policies.uses_reference |=
            self.policies.has_operator() || self.v2_pause.is_some() || self.archive.is_some();
    }

    /// Switches off the parts that exclude `part`, and raises the quota for its records.
    fn make_room_for(&mut self, part: Part) {
        let excluded: &[Part] = match part {
            Part::Admins => &[Part::LateStart],
            Part::LateStart => &[Part::Admins],
            Part::Quota => &[Part::Contenders, Part::Controllers, Part::AwaitRestore],
            Part::Contenders | Part::Controllers | Part::AwaitRestore => &[Part::Quota],
            _ => &[],
        };
        excluded.iter().for_each(|other| self.switch(*other, false));
        if matches!(part, Part::Admins | Part::Auth) && self.small_disks.is_none() {
            self.policies.quota_bytes.iter_mut().for_each(|bytes| *bytes += RECORDS_BYTES);
        }
    }

    /// Gives each machine its two clocks, after the number of machines has changed.
    pub(super) fn fit_clocks(&mut self) {
        let added = self.clocks.len()..self.machines();
        self.clocks
            .extend(added.map(|machine| (stream(self.seed, Stream::Clock, 2_000 + machine).below(1_000 * SECOND), 0)));
        self.clocks.truncate(self.machines());
        self.wall_clocks.resize(self.machines(), 0);
    }

    /// Draws the parts that a printed schedule lacks unless it lists them, because release 0.4.0 did not have them.
    pub(super) fn draw_additions(&mut self) {
        let seed = self.seed;
        let is_drawn = |name, one_in| named_stream(seed, name).chance(1, one_in) || is_crowded_with(seed, name);
        self.switch(Part::QuietClients, is_drawn("quiet-clients", 8));
        self.switch(Part::PrefixQuotas, self.policies.has_operator() && is_drawn("prefix-quotas", 4));
        self.switch(Part::SharedLogins, self.policies.auth && is_drawn("shared-logins", 2));
    }

    /// Gives the run the [services](Part::is_service) of its seed, in place of those that it has.
    pub(crate) fn draw_services(&mut self) {
        (self.v2_pause, self.budget, self.proxy, self.archive) = (None, None, None, None);
        self.has_failover_clients = false;
        self.switch(Part::V2Clients, v2::is_drawn(self.seed));
        self.switch(Part::Budget, budget::is_drawn(self.seed));
        self.switch(Part::Proxy, proxy::is_drawn(self.seed));
        self.switch(Part::Archive, archive::is_drawn(self.seed));
        self.switch(Part::FailoverClients, self.draws_failover_clients());
        self.fit_services();
    }

    /// Adapts the services that the run has, and the sizes of small disks, to its load and its duration.
    pub(super) fn fit_services(&mut self) {
        self.budget = self.budget.map(|_| self.draw_budget());
        self.archive = self.archive.map(|_| self.draw_archive());
        self.small_disks = self.small_disks.map(|_| self.draw_small_disks());
        self.requires_failover = self.has_failover_clients && self.draws_required_failover();
    }
}
