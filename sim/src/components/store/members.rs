//! Changes the member records through the v3 and the v2 API, with valid and invalid URLs, and compares every reply with
//! a model of etcd's rules.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_member::service::WallClock;
use quorate_member::status::Status;
use serde_json::{Value, json};

use crate::components::standalone::{ID, Standalone, http};
use crate::components::{Outcome, succeeds};
use crate::plan::draw::one_of;
use crate::plan::swarm::pick;

/// Valid URLs, each with its normal form. They are only parsed.
const VALID: [(&str, &str); 7] = [
    ("http://m1.test:2380", "http://m1.test:2380"),
    ("http://a.test:10", "http://a.test:10"),
    (" HTTP://a.test:9 ", "http://a.test:9"),
    ("https://a.test:9", "https://a.test:9"),
    ("http://[2001:db8::1]:9", "http://[2001:db8::1]:9"),
    ("unix://a.test:9", "unix://a.test:9"),
    ("unixs:///peer", "unixs:///peer"),
];
const INVALID: [&str; 8] = [
    "a.test:9",
    "ftp://a.test:9",
    "unix://",
    "http://a.test",
    "http://a.test:65536",
    "http://a.test:9/",
    "http://[a.test]:9",
    "http://2001:db8::1:9",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Add { is_learner: bool },
    Update,
    Remove,
    Promote,
}

#[derive(Default)]
struct Model {
    members: BTreeMap<u64, pb::Member>,
    removed: BTreeSet<u64>,
    /// The IDs of added members, which depend only on their peer URLs and the second of the request.
    ids: BTreeMap<(Vec<String>, u64), u64>,
    second: u64,
    is_strict: bool,
    learners_max: usize,
}

/// Returns the record of a voter that has started.
pub(super) fn record(id: u64) -> Member {
    let (peer_urls, client_urls) = (vec![format!("http://m{id}.test:2380")], vec![format!("http://c{}.test:1", !id)]);
    Member { id: NodeId(id), name: format!("m{id}"), peer_urls, client_urls, is_learner: false }
}

pub(super) fn exercise(mut member: Standalone, rng: &mut Rng) -> Outcome {
    let mut model = Model { is_strict: rng.chance(2, 3), learners_max: one_of(rng, &[1, 2]), ..Model::default() };
    (member.settings.strict_reconfig_check, member.settings.learners_max) =
        (model.is_strict, model.learners_max as u32);
    let initial: Vec<Member> = (1..=1 + rng.below(4)).map(record).collect();
    for Member { id: NodeId(id), name, peer_urls, client_urls, is_learner } in initial.clone() {
        model.members.insert(id, pb::Member { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner });
    }
    member.prepare(Command::Members(MemberChange::Bootstrap(initial)))?;
    for _ in 0..40 {
        model.second += u64::from(rng.chance(1, 8));
        member.settings.wall_clock = WallClock::Simulated(model.second);
        let ids: Vec<u64> = model.members.keys().chain(model.removed.first()).copied().chain([0xabc]).collect();
        let id = one_of(rng, &ids);
        if let Some(started) = model.members.get_mut(&id).filter(|_| rng.chance(1, 4)) {
            (started.name, started.client_ur_ls) = (record(id).name, record(id).client_urls);
            member.prepare(Command::Publish(record(id)))?;
        }
        check_change(&mut member, &mut model, id, rng)?;
        let listed = succeeds("MemberList", member.call(pb::MemberListRequest::default()))?.members;
        same!("the members", Vec::from_iter(&listed), model.members.values().collect::<Vec<_>>());
    }
    let mut get = |path| member.call_v2(http("GET", path, ""));
    same!(
        "/v2/members",
        get("/v2/members").json(),
        json!({"members": Vec::from_iter(model.members.values().map(shown))})
    );
    let leader = model.members.get(&ID.0).map_or(json!({"message": "During election"}), shown);
    same!("/v2/members/leader", get("/v2/members/leader").json(), leader);
    let urls: BTreeSet<String> = model.members.values().flat_map(|it| it.client_ur_ls.clone()).collect();
    same!("/v2/machines", get("/v2/machines").text, Vec::from_iter(urls).join(", "));
    member.restore(rng)
}

/// Returns a member as the v2 API shows it.
fn shown(it: &pb::Member) -> Value {
    json!({"id": format!("{:x}", it.id), "name": it.name, "peerURLs": it.peer_ur_ls, "clientURLs": it.client_ur_ls})
}

/// Sends a random change. `id` is the member that it concerns, unless it adds one.
fn check_change(member: &mut Standalone, model: &mut Model, id: u64, rng: &mut Rng) -> Outcome {
    let add = Action::Add { is_learner: rng.chance(1, 3) };
    let action = pick(rng, &[(3, add), (1, Action::Update), (2, Action::Remove), (1, Action::Promote)]);
    let (mut given, mut urls): (Vec<String>, Vec<String>) = (0..pick(rng, &[(1, 0), (8, 1), (4, 2)]))
        .map(|_| one_of(rng, &VALID))
        .map(|(text, normal)| (text.to_owned(), normal.to_owned()))
        .unzip();
    let in_given_order = urls.clone();
    urls.sort();
    if rng.chance(1, 6) {
        given.push(one_of(rng, &INVALID).into());
        urls.clear();
    }
    let (expected, what) = (model.check(action, id, &urls), format!("{action:?} of {id:x} with {given:?}"));
    let in_v2 = match action {
        Action::Add { is_learner: false } => Some(("POST", String::new(), 201)),
        Action::Update => Some(("PUT", format!("/{id:x}"), 204)),
        Action::Remove => Some(("DELETE", format!("/{id:x}"), 204)),
        _ => None,
    };
    let added = if let Some((method, path, success)) = in_v2.filter(|_| rng.chance(1, 2)) {
        let page = member.call_v2(http(method, &format!("/v2/members{path}"), json!({"peerURLs": given}).to_string()));
        let is_gone = action == Action::Remove && model.removed.contains(&id);
        let status = match expected {
            Ok(()) => success,
            Err(Error::BadMemberUrls) => 400,
            Err(Error::MemberNotFound) if is_gone => 410,
            Err(Error::MemberNotFound) => 404,
            Err(Error::MemberExists | Error::PeerUrlExists) => 409,
            Err(_) => 500,
        };
        same!("{what}", page.reply.status, status);
        page.json()
    } else {
        let found = match action {
            Action::Add { is_learner } => {
                member.call(pb::MemberAddRequest { peer_ur_ls: given, is_learner }).map(|reply| reply.member)
            }
            Action::Update => {
                urls = in_given_order;
                member.call(pb::MemberUpdateRequest { id, peer_ur_ls: given }).map(|_| None)
            }
            Action::Remove => member.call(pb::MemberRemoveRequest { id }).map(|_| None),
            Action::Promote => member.call(pb::MemberPromoteRequest { id }).map(|_| None),
        };
        same!("{what}", found.clone().map(drop), expected.clone().map_err(Status::from));
        found.ok().flatten().as_ref().map(shown).unwrap_or_default()
    };
    if expected.is_ok() { model.change(action, id, urls, &added) } else { Ok(()) }
}

impl Model {
    /// Returns the result of a change. `urls` is empty if the request has an invalid URL.
    fn check(&self, action: Action, id: u64, urls: &[String]) -> Result<(), Error> {
        let refuse = |is_refused: bool, error| if is_refused { Err(error) } else { Ok(()) };
        let (adds, target) = (matches!(action, Action::Add { .. }), self.members.get(&id));
        refuse((adds || action == Action::Update) && urls.is_empty(), Error::BadMemberUrls)?;
        let stays = |it: &&pb::Member| !it.is_learner && (action != Action::Remove || it.id != id);
        let voters = self.members.values().filter(stays).count();
        let started = self.members.values().filter(stays).filter(|it| !it.name.is_empty()).count();
        let is_learner = target.is_some_and(|it| it.is_learner);
        let keeps_quorum = match action {
            Action::Add { is_learner } => is_learner || 2 * started > voters + 1 || (voters, started) == (1, 1),
            Action::Update => true,
            Action::Remove => is_learner || 2 * started > voters,
            Action::Promote => 2 * (started + 1) > voters + 1,
        };
        refuse(self.is_strict && !keeps_quorum, Error::NotEnoughStarted)?;
        refuse(!adds && target.is_none(), Error::MemberNotFound)?;
        let mut taken = self.members.values().filter(|it| adds || it.id != id).flat_map(|it| &it.peer_ur_ls);
        let is_taken = taken.any(|url| urls.contains(url));
        match action {
            Action::Add { is_learner } => {
                let id = self.ids.get(&(urls.to_vec(), self.second));
                refuse(id.is_some_and(|id| self.removed.contains(id)), Error::MemberNotFound)?;
                refuse(id.is_some(), Error::MemberExists)?;
                refuse(is_taken, Error::PeerUrlExists)?;
                refuse(is_learner && self.members.len() - voters >= self.learners_max, Error::TooManyLearners)
            }
            Action::Update => refuse(is_taken, Error::PeerUrlExists),
            Action::Remove => refuse(voters == 0, Error::NotEnoughStarted),
            Action::Promote => refuse(!is_learner, Error::MemberNotLearner),
        }
    }

    /// Makes a change that has succeeded. `added` is the new member as the reply shows it.
    fn change(&mut self, action: Action, id: u64, urls: Vec<String>, added: &Value) -> Outcome {
        match action {
            Action::Add { is_learner } => {
                let id = u64::from_str_radix(added["id"].as_str().unwrap_or_default(), 16);
                let id = succeeds("reading the new ID", id)?;
                self.ids.insert((urls.clone(), self.second), id);
                let new = pb::Member { id, peer_ur_ls: urls, is_learner, ..Default::default() };
                same!("the added member", added, &shown(&new));
                require!(self.members.insert(id, new).is_none(), "two members have the same ID");
            }
            Action::Update => self.members.get_mut(&id).expect("it was checked").peer_ur_ls = urls,
            Action::Promote => self.members.get_mut(&id).expect("it was checked").is_learner = false,
            Action::Remove => self.removed.extend(self.members.remove(&id).map(|it| it.id)),
        }
        Ok(())
    }
}
