//! Normalises the identities that servers choose and that differ between any two clusters: IDs, addresses, the first
//! term and tokens. Each is replaced by a value that both clusters share. Everything else is compared as it is.
//!
//! No client can depend on these values. Cluster and member IDs follow from each cluster's addresses, and etcd derives
//! tokens and lease IDs from random numbers or the time. Terms and leaders depend on random election timeouts, and Raft
//! indexes and database sizes also on the timing of disk commits. `Hash` and `Snapshot` cover etcd's member IDs, so
//! only `HashKV` is compared exactly. etcd lists leases and a lease's keys, and notifies watchers, in random order.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use quorate_api::etcdserverpb::{self as pb, request_op, response_op};
use quorate_api::mvccpb;

use crate::api::{Answer, Reply, Request};

/// In scripts and normalised answers, leases whose IDs the server chose are numbered from this ID, in the order of
/// their grants.
pub(crate) const FIRST_CHOSEN_LEASE: i64 = 0x7000_0000_0000_0000;

/// One cluster's identities.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identities {
    /// The cluster ID.
    pub(crate) cluster: u64,
    /// Member IDs in order of the members' numbers.
    pub(crate) members: Vec<u64>,
    /// `host:port` of clients and peers, in order of the members' numbers.
    pub(crate) hosts: Vec<(String, String)>,
    /// Maps each lease ID that the server chose to its normalised ID.
    leases: BTreeMap<i64, i64>,
    /// Each user's last token.
    tokens: BTreeMap<String, String>,
    /// For each member, the term that counts as 0, because an election takes a random number of terms.
    pub(crate) first_terms: BTreeMap<usize, u64>,
    /// Whether a header has had a later term.
    pub(crate) has_new_term: bool,
    /// When the cluster was set up, which is no later than the start of the script.
    began: Option<Instant>,
}

impl Identities {
    /// Returns the identities of a cluster whose members listen on `hosts`. Their IDs are not known yet.
    pub(crate) fn new(hosts: Vec<(String, String)>) -> Self {
        Self { hosts, began: Some(Instant::now()), ..Self::default() }
    }

    /// Returns the server's ID for the lease with this normalised ID.
    pub(crate) fn real_lease(&self, lease: i64) -> i64 {
        self.leases.iter().find(|(_, normalised)| **normalised == lease).map_or(lease, |(real, _)| *real)
    }

    /// Returns the token that `user` sends.
    pub(crate) fn token(&self, user: Option<&str>) -> Option<&str> {
        user.map(|user| self.tokens.get(user).map_or("unknown.1", String::as_str))
    }

    fn lease(&self, lease: &mut i64) {
        if let Some(normalised) = self.leases.get(lease) {
            *lease = *normalised;
        }
    }

    /// Records the next lease whose ID the server chose.
    pub(crate) fn add_lease(&mut self, real: i64) {
        let normalised = FIRST_CHOSEN_LEASE + i64::try_from(self.leases.len()).expect("few");
        self.leases.entry(real).or_insert(normalised);
    }

    /// Gives the next added member this number and these addresses.
    pub(crate) fn expect_member(&mut self, number: usize, hosts: (String, String)) {
        self.members.truncate(number);
        self.hosts.truncate(number);
        self.hosts.push(hosts);
    }

    fn localise_member(&self, id: &mut u64) {
        *id = (1..).zip(&self.members).find(|(number, _)| *number == *id).map_or(*id, |(_, real): (u64, _)| *real);
    }

    fn localise_urls(&self, urls: &mut [String]) {
        for url in urls {
            for (at, (client, peer)) in self.hosts.iter().enumerate() {
                *url = url.replace(&format!("client-{at}"), client).replace(&format!("peer-{at}"), peer);
            }
        }
    }

    /// Normalises the lease ID at the end of the key of a lock or an election.
    fn key(&self, key: &mut Bytes) {
        let Some((name, id)) = str::from_utf8(key).ok().and_then(|key| key.rsplit_once('/')) else { return };
        if let Some(lease) = i64::from_str_radix(id, 16).ok().and_then(|id| self.leases.get(&id)) {
            *key = format!("{name}/{lease:x}").into();
        }
    }

    /// Replaces the normalised IDs and addresses in a request with those of this cluster.
    pub(crate) fn localise(&self, request: &mut Request) {
        match request {
            Request::Put(put) => put.lease = self.real_lease(put.lease),
            Request::Txn(txn) => self.localise_txn(txn),
            Request::LeaseGrant(grant) => grant.id = self.real_lease(grant.id),
            Request::LeaseRevoke(revoke) => revoke.id = self.real_lease(revoke.id),
            Request::LeaseTimeToLive(ask) => ask.id = self.real_lease(ask.id),
            Request::MemberAdd(add) => self.localise_urls(&mut add.peer_ur_ls),
            Request::MemberUpdate(update) => {
                self.localise_member(&mut update.id);
                self.localise_urls(&mut update.peer_ur_ls);
            }
            Request::MemberRemove(remove) => self.localise_member(&mut remove.id),
            Request::MemberPromote(promote) => self.localise_member(&mut promote.id),
            Request::MoveLeader(transfer) => self.localise_member(&mut transfer.target_id),
            _ => {}
        }
    }

    fn localise_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            if let Some(pb::compare::TargetUnion::Lease(lease)) = &mut compare.target_union {
                *lease = self.real_lease(*lease);
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(request_op::Request::RequestPut(put)) => put.lease = self.real_lease(put.lease),
                Some(request_op::Request::RequestTxn(txn)) => self.localise_txn(txn),
                _ => {}
            }
        }
    }

    /// Normalises the answer of `member` to `request`.
    pub(crate) fn normalise(&mut self, member: usize, request: &Request, answer: &mut Answer) {
        let Ok(reply) = answer else { return };
        if let Some(header) = reply.header() {
            self.header(member, header);
        }
        match reply {
            Reply::Range(range) => self.kvs(&mut range.kvs),
            Reply::Put(put) => self.kvs(put.prev_kv.as_mut_slice()),
            Reply::DeleteRange(delete) => self.kvs(&mut delete.prev_kvs),
            Reply::Txn(txn) => self.txn(txn),
            Reply::LeaseGrant(grant) => {
                if matches!(request, Request::LeaseGrant(grant) if grant.id == 0) {
                    self.add_lease(grant.id);
                }
                self.lease(&mut grant.id);
            }
            Reply::LeaseTimeToLive(left) => {
                self.lease(&mut left.id);
                left.keys.sort_unstable(); // etcd does not define their order
                self.remaining(left);
            }
            Reply::LeaseLeases(list) => {
                for lease in &mut list.leases {
                    self.lease(&mut lease.id);
                }
                list.leases.sort_unstable_by_key(|lease| lease.id); // etcd orders them by what is left of their time
            }
            Reply::MemberList(list) => self.members(&mut list.members),
            // The conversion test learns no IDs, and uses the real ones.
            Reply::MemberAdd(added) if !self.members.is_empty() => {
                self.members.extend(added.member.as_ref().map(|member| member.id));
                self.members(added.member.as_mut_slice());
                self.members(&mut added.members);
            }
            Reply::MemberRemove(list) => self.members(&mut list.members),
            Reply::MemberUpdate(list) => self.members(&mut list.members),
            Reply::MemberPromote(list) => self.members(&mut list.members),
            Reply::Lock(lock) => self.key(&mut lock.key),
            Reply::Campaign(campaign) => {
                if let Some(leader) = &mut campaign.leader {
                    self.key(&mut leader.key);
                    self.lease(&mut leader.lease);
                }
            }
            Reply::Hash(reply) => reply.hash = 0, // etcd hashes its database, which includes the member IDs
            Reply::Status(status) => self.status(member, status),
            Reply::Authenticate(granted) => {
                if let Request::Authenticate(asked) = request
                    && !granted.token.is_empty()
                {
                    self.tokens.insert(asked.name.clone(), std::mem::replace(&mut granted.token, "token".to_owned()));
                }
            }
            _ => {}
        }
    }

    /// Sets the remaining TTL of a lease to the granted TTL, unless they differ by more than the time that can have
    /// passed.
    fn remaining(&self, left: &mut pb::LeaseTimeToLiveResponse) {
        let age = self.began.map_or(0, |began| began.elapsed().as_secs());
        // Servers answer in whole seconds, rounded down.
        let passed_max = i64::try_from(age).unwrap_or(i64::MAX).saturating_add(1);
        if left.granted_ttl > 0 && (0..=passed_max).contains(&(left.granted_ttl - left.ttl)) {
            left.ttl = left.granted_ttl;
        }
    }

    /// Normalises a header. The cluster gets ID 1, and its members get 1, 2, 3.
    pub(crate) fn header(&mut self, member: usize, header: &mut pb::ResponseHeader) {
        self.header_since(member, None, header);
    }

    /// Returns the term that counts as 0 in the replies of `member`.
    pub(crate) fn first_term(&self, member: usize) -> Option<u64> {
        self.first_terms.get(&member).copied()
    }

    /// Returns the distance of `term` from the first one. The conversion test restarts its members, and has no first term.
    fn term(&self, member: usize, term: u64) -> u64 {
        self.first_term(member).map_or(0, |first| term.wrapping_sub(first))
    }

    /// Normalises a header. For a stream, `opened_in` is the first term at the time when it was opened.
    pub(crate) fn header_since(&mut self, member: usize, opened_in: Option<u64>, header: &mut pb::ResponseHeader) {
        self.has_new_term |= self.first_term(member).is_some_and(|first| header.raft_term > first);
        if header.cluster_id == self.cluster {
            header.cluster_id = 1;
        }
        if self.members.get(member) == Some(&header.member_id) {
            header.member_id = 1 + member as u64;
        }
        // A stream's message may date from any of the random elections since it was opened.
        let is_undated =
            opened_in.zip(self.first_term(member)).is_some_and(|(from, to)| (from..to).contains(&header.raft_term));
        header.raft_term = if is_undated { 0 } else { self.term(member, header.raft_term) };
    }

    fn member(&self, id: u64) -> u64 {
        self.members.iter().position(|known| *known == id).map_or(id, |at| 1 + at as u64)
    }

    /// Normalises the leases of keys.
    pub(crate) fn kvs(&self, kvs: &mut [mvccpb::KeyValue]) {
        for kv in kvs {
            self.key(&mut kv.key);
            self.lease(&mut kv.lease);
        }
    }

    /// Normalises the chunks of a range.
    pub(crate) fn chunks(&mut self, member: usize, chunks: &mut [pb::RangeStreamResponse]) {
        for range in chunks.iter_mut().filter_map(|chunk| chunk.range_response.as_mut()) {
            if let Some(header) = &mut range.header {
                self.header(member, header);
            }
            self.kvs(&mut range.kvs);
        }
    }

    fn txn(&self, txn: &mut pb::TxnResponse) {
        for response in &mut txn.responses {
            match &mut response.response {
                Some(response_op::Response::ResponseRange(range)) => self.kvs(&mut range.kvs),
                Some(response_op::Response::ResponsePut(put)) => self.kvs(put.prev_kv.as_mut_slice()),
                Some(response_op::Response::ResponseDeleteRange(delete)) => self.kvs(&mut delete.prev_kvs),
                Some(response_op::Response::ResponseTxn(txn)) => self.txn(txn),
                None => {}
            }
        }
    }

    fn members(&self, members: &mut [pb::Member]) {
        let is_sorted = members.is_sorted_by_key(|member| member.id);
        for member in members.iter_mut() {
            member.id = self.member(member.id);
            for url in member.client_ur_ls.iter_mut().chain(&mut member.peer_ur_ls) {
                for (at, (client, peer)) in self.hosts.iter().enumerate() {
                    *url = url.replace(client, &format!("client-{at}")).replace(peer, &format!("peer-{at}"));
                }
            }
        }
        members.sort_by_key(|member| member.id);
        // The order of the real IDs differs between clusters, but a list that is not in that order must still differ.
        if !is_sorted {
            members.reverse();
        }
    }

    fn status(&self, member: usize, status: &mut pb::StatusResponse) {
        status.leader = u64::from(self.members.contains(&status.leader)); // two clusters may elect different ones
        for error in &mut status.errors {
            *error = error.trim_end().replace("  ", " "); // builds of etcd differ in their spaces
        }
        status.raft_term = self.term(member, status.raft_term);
        // Indexes and sizes differ, but must be positive.
        status.raft_index = status.raft_index.min(1);
        status.raft_applied_index = status.raft_applied_index.min(1);
        status.db_size = status.db_size.min(1);
        status.db_size_in_use = status.db_size_in_use.min(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_that_has_passed_may_be_missing_from_a_lease() {
        let identities = Identities::new(Vec::new());
        let masked = |granted_ttl, ttl| {
            let mut left = pb::LeaseTimeToLiveResponse { granted_ttl, ttl, ..Default::default() };
            identities.remaining(&mut left);
            left.ttl
        };
        assert_eq!((masked(900, 900), masked(900, 899)), (900, 900));
        assert_eq!(masked(900, 500), 500, "400 seconds in no time");
        assert_eq!(masked(900, 901), 901, "more than was granted");
        assert_eq!(masked(0, -1), -1, "no such lease");
    }
}
