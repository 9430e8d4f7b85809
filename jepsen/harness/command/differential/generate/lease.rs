//! Generates lease calls. No lease expires during a script, because TTLs are long and leases with short TTLs are
//! revoked at once.

use quorate_api::etcdserverpb as pb;

use super::Generator;
use crate::differential::identities::FIRST_CHOSEN_LEASE;
use crate::differential::op::Op;

/// A TTL in seconds that is longer than any script takes.
const LONG: i64 = 3600;

impl Generator {
    pub(super) fn lease_grant(&mut self, invalid: bool) {
        let mut grant = pb::LeaseGrantRequest { ttl: LONG + self.between(0, 1000), id: 0 };
        if !self.server_chooses_leases || self.chance(3, 4) {
            grant.id = self.pick(&[1, 2, 3, 4, 5, 6, 77, -1, -2, i64::MIN + 1, 0x0123_4567_89ab_cdef]);
        }
        if invalid {
            match self.below(4) {
                0 => grant.ttl = self.pick(&[9_000_000_001, i64::MAX]),
                1 => grant.ttl = 9_000_000_000,
                2 => return self.short_lease(),
                _ => grant.id = self.lease(),
            }
        }
        if grant.id == 0 && !self.server_chooses_leases {
            grant.id = 1;
        }
        self.call(grant);
    }

    /// A TTL that the server raises to its minimum.
    fn short_lease(&mut self) {
        let ttl = self.pick(&[0, 1, -1, i64::MIN, 2]);
        let id = 31_337;
        self.call(pb::LeaseGrantRequest { ttl, id });
        self.call(pb::LeaseRevokeRequest { id });
    }

    pub(super) fn lease_revoke(&mut self, invalid: bool) {
        let id = if invalid { self.missing_lease() } else { self.lease() };
        self.call(pb::LeaseRevokeRequest { id });
    }

    pub(super) fn time_to_live(&mut self, invalid: bool) {
        let id = if invalid { self.missing_lease() } else { self.lease() };
        let keys = self.chance(2, 3);
        self.call(pb::LeaseTimeToLiveRequest { id, keys });
    }

    pub(super) fn lease_list(&mut self, _: bool) {
        self.call(pb::LeaseLeasesRequest {});
    }

    pub(super) fn keep_alive(&mut self, invalid: bool) {
        let mut ids: Vec<i64> = (0..self.below(3)).map(|_| self.lease()).collect();
        if invalid {
            let lease = self.missing_lease();
            ids.insert(0, lease);
        }
        self.next.push_back(Op::KeepAlive { member: self.member, user: self.user, ids });
    }

    /// A lease that never existed or was revoked.
    fn missing_lease(&mut self) -> i64 {
        let former = FIRST_CHOSEN_LEASE + self.between(0, self.chosen_leases);
        if self.chance(1, 3) && !self.leases.contains(&former) { former } else { self.no_lease() }
    }
}
