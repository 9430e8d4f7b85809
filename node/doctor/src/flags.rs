//! Compares the members' flags, and reports the unsafe ones. The members classify their own flags.

use std::collections::BTreeMap;

use quorate_api::quorate::flags::v1::{Flag, Scope};
use quorate_member::status::Code;

use crate::reports::members;
use crate::{Cluster, Examined, Finding, kind};

/// etcd reports its quota too, so [`kind::UNEQUAL_QUOTAS`] compares it.
const QUOTA: &str = "quota-backend-bytes";

/// The flags of the members that respond, by cluster ID and member ID.
#[derive(Default)]
pub struct Listings(pub BTreeMap<(u64, u64), Result<Vec<Flag>, Unlisted>>);

/// Why a member that responds has not listed its flags.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Unlisted {
    Etcd,
    Older,
    Denied,
    Failed(String),
}

impl Unlisted {
    /// Classifies the error of a Quorate member. Its JSON gateway answers an unknown path with `NotFound`.
    pub fn of_error(code: Code, message: &str) -> Self {
        match code {
            Code::Unimplemented | Code::NotFound => Self::Older,
            Code::PermissionDenied => Self::Denied,
            _ => Self::Failed(message.to_owned()),
        }
    }

    /// Describes the reason, phrased to follow the member's name.
    pub fn problem(&self) -> String {
        match self {
            Self::Etcd => "runs etcd, which does not list its flags".to_owned(),
            Self::Older => "runs an older Quorate, which does not list its flags".to_owned(),
            Self::Denied => "lists its flags only for the root role".to_owned(),
            Self::Failed(error) => format!("has not listed its flags ({error})"),
        }
    }
}

/// Returns the text that is equal on two members if the flag has the same effect on both. It is not for printing,
/// because it may have the fingerprint of a key.
fn effect(flag: &Flag) -> &str {
    if flag.effect.is_empty() { &flag.value } else { &flag.effect }
}

/// Numbers the different effects among `all` members' flags, if their values do not show them, as with the contents of
/// files. Returns the number of `flag`.
pub fn variant<'a>(flag: &Flag, all: impl IntoIterator<Item = &'a Flag>) -> Option<usize> {
    let mut effects = Vec::new();
    for other in all {
        if !other.effect.is_empty() && !effects.contains(&&other.effect) {
            effects.push(&other.effect);
        }
    }
    effects.iter().position(|effect| **effect == flag.effect).filter(|_| effects.len() > 1).map(|index| index + 1)
}

/// Returns whether members disagree about one flag. A flag of which each member has its own value never counts.
pub fn differ<'a>(flags: impl IntoIterator<Item = &'a Flag>) -> bool {
    let mut effects = flags.into_iter().filter(|flag| flag.scope() != Scope::Own).map(effect);
    effects.next().is_some_and(|first| effects.any(|other| other != first))
}

/// Describes an unsafe flag, phrased to follow the member's name. Returns `None` for any other flag.
pub fn risk(Flag { name, value, risk, .. }: &Flag) -> Option<String> {
    let value = if value == "true" { String::new() } else { format!("={value}") };
    (!risk.is_empty()).then(|| format!("runs with --{name}{value}, so {risk}"))
}

impl Listings {
    pub(crate) fn findings(&self, examined: &Examined) -> Vec<Finding> {
        let mut found = Vec::new();
        for cluster in &examined.clusters {
            let suffix = examined.suffix(cluster);
            let mut shared = BTreeMap::<&str, Vec<(String, &Flag)>>::new();
            for (member, flag) in self.of_cluster(cluster) {
                if let Some(problem) = risk(flag) {
                    let subject = format!("{member}{suffix}");
                    found.push(Finding { subject, kind: kind::UNSAFE_FLAG, problem, advice: flag.remedy.clone() });
                }
                if flag.scope() == Scope::Shared && flag.name != QUOTA {
                    shared.entry(&flag.name).or_default().push((member, flag));
                }
            }
            shared.retain(|_, flags| differ(flags.iter().map(|(_, flag)| *flag)));
            found.extend(shared.iter().map(|(name, flags)| Finding {
                subject: format!("cluster{suffix}"),
                kind: kind::UNEQUAL_FLAGS,
                problem: format!("has members that differ in --{name}: {}", by_value(flags)),
                advice: advice(name, flags),
            }));
        }
        found
    }

    /// Names the Quorate members whose flags were not checked.
    pub(crate) fn skipped(&self, examined: &Examined) -> Vec<String> {
        let mut notes = Vec::new();
        for (cluster, member) in members(examined) {
            let note = match self.0.get(&(cluster.id, member.id)) {
                None | Some(Ok(_) | Err(Unlisted::Etcd)) => continue,
                Some(Err(Unlisted::Denied)) => {
                    "The flags were not checked, because that needs the root role.".to_owned()
                }
                Some(Err(reason)) => {
                    format!(
                        "{}{} {}, so they were not checked.",
                        member.label(),
                        examined.suffix(cluster),
                        reason.problem()
                    )
                }
            };
            if !notes.contains(&note) {
                notes.push(note);
            }
        }
        notes
    }

    /// Returns each flag with the name of its member.
    fn of_cluster<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = (String, &'a Flag)> {
        cluster.members.iter().flat_map(|member| {
            let flags = self.0.get(&(cluster.id, member.id)).and_then(|listing| listing.as_ref().ok());
            flags.into_iter().flatten().map(|flag| (member.label(), flag))
        })
    }
}

/// Returns a text such as `0 on m1; 2s on m2, m3`.
fn by_value(flags: &[(String, &Flag)]) -> String {
    let mut groups = BTreeMap::<String, Vec<&str>>::new();
    for (member, flag) in flags {
        let value = match variant(flag, flags.iter().map(|(_, flag)| *flag)) {
            Some(number) => format!("{} (variant {number})", flag.value),
            None if flag.value.is_empty() => "not set".to_owned(),
            None => flag.value.clone(),
        };
        groups.entry(value).or_default().push(member);
    }
    Vec::from_iter(groups.iter().map(|(value, members)| format!("{value} on {}", members.join(", ")))).join("; ")
}

fn advice(name: &str, flags: &[(String, &Flag)]) -> String {
    let all = || flags.iter().map(|(_, flag)| *flag);
    let align = format!("give all members the same --{name}, and restart the changed ones one at a time");
    match all().any(|flag| variant(flag, all()).is_some()) {
        true => format!("copy the same file to all members, which reload it. If that is not enough, {align}"),
        false => align,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Answer, Member};

    /// Returns the problems and the notes for the members m1, m2 and m3.
    fn check(listings: [Result<Flag, Unlisted>; 3]) -> Vec<String> {
        let member = |id| Member { id, name: format!("m{id}"), is_learner: false, answer: Ok(Answer::default()) };
        let cluster = Cluster { members: (1..=3).map(member).collect(), ..Cluster::default() };
        let examined = Examined { clusters: vec![cluster], ..Examined::default() };
        let listings = Listings((1..).zip(listings).map(|(id, it)| ((0, id), it.map(|flag| vec![flag]))).collect());
        let problems = listings.findings(&examined).into_iter().map(|it| format!("{} {}", it.subject, it.problem));
        problems.chain(listings.skipped(&examined)).collect()
    }

    fn flag(scope: Scope, value: &str) -> Flag {
        Flag { name: "f".to_owned(), value: value.to_owned(), scope: scope.into(), ..Flag::default() }
    }

    #[test]
    fn only_a_difference_that_clients_see_is_a_finding() {
        let of = |scope| check(["", "2s", "2s"].map(|value| Ok(flag(scope, value))));
        assert_eq!(of(Scope::Shared), ["cluster has members that differ in --f: 2s on m2, m3; not set on m1"]);
        assert_eq!([of(Scope::Tuning), of(Scope::Own)], [[""; 0]; 2]);
        let same_file = |path| Ok(Flag { effect: "contents 1".to_owned(), ..flag(Scope::Shared, path) });
        assert_eq!(check(["/a", "/b", "/c"].map(same_file)), [""; 0]);
        let same_path = |effect: &str| Ok(Flag { effect: effect.to_owned(), ..flag(Scope::Shared, "/a") });
        let expected = "cluster has members that differ in --f: /a (variant 1) on m1, m3; /a (variant 2) on m2";
        assert_eq!(check(["x", "y", "x"].map(same_path)), [expected]);
    }

    #[test]
    fn an_unsafe_flag_is_a_finding_beside_members_that_list_nothing() {
        let risky = Flag { risk: "it hurts".to_owned(), ..flag(Scope::Shared, "true") };
        let older = "m2 runs an older Quorate, which does not list its flags, so they were not checked.";
        assert_eq!(
            check([Err(Unlisted::Etcd), Err(Unlisted::Older), Ok(risky)]),
            ["m3 runs with --f, so it hurts", older]
        );
        assert_eq!(check([const { Err(Unlisted::Denied) }; 3]).len(), 1);
    }
}
