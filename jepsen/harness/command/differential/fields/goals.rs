//! Derives from the descriptors of etcd's API what the probes must send and show.

use std::collections::BTreeSet;

use prost_reflect::{Kind, MessageDescriptor};

use super::probe::Group;
use super::step::{self, Step};

/// A requirement for a method, or for the field at a path such as `KV/Txn.success.request_put.lease`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    /// The method is called.
    Called(String),
    /// The field or enum value is sent as the only field of its message.
    Alone(String),
    /// Two fields of the message at this path are sent together.
    Together(String, [String; 2]),
    /// etcd accepts a request with the field or enum value, and its answers change without it.
    Effect(String),
    /// etcd refuses a request with the field or enum value, and its answers change without it.
    Refusal(String),
}

/// Fields that are sent and compared like all others, but change none of etcd's answers.
const WITHOUT_EFFECT: &[&str] = &[
    // etcd overwrites it with the hash of `password`.
    "Auth/UserAdd.hashedPassword",
    // The key and its revision identify the leader.
    "Election/Proclaim.leader.name",
    "Election/Resign.leader.name",
    "Election/Resign.leader.lease",
    // It only delays the reply.
    "KV/Compact.physical",
    // It is the default order, and a stream supports no other.
    "KV/RangeStream.sort_order=ASCEND",
];

/// Fields whose effect is a refusal.
const REFUSED: &[&str] = &[
    // The probe's learner is never started, so it is not ready.
    "Cluster/MemberPromote.ID",
    // Only the empty name exists.
    "Health/Check.service",
    // A stream does not support these options.
    "KV/RangeStream.sort_order=DESCEND",
    "KV/RangeStream.min_mod_revision",
    "KV/RangeStream.max_mod_revision",
    "KV/RangeStream.min_create_revision",
    "KV/RangeStream.max_create_revision",
];

/// Returns the goals for all methods of etcd.
pub(super) fn all() -> BTreeSet<Goal> {
    let mut goals = BTreeSet::new();
    for method in step::methods() {
        goals.insert(Goal::Called(step::name(method)));
        walk(&method.input(), &step::name(method), &[], &mut goals);
    }
    // Only Quorate refuses to leave a member without URLs, so the probe always sends `peerURLs`. The member list shows them.
    goals.remove(&Goal::Effect("Cluster/MemberUpdate.peerURLs".into()));
    goals.remove(&Goal::Alone("Cluster/MemberUpdate.ID".into()));
    goals
}

/// Adds the goals for `message`, unless it is nested in a message of its own type.
fn walk(message: &MessageDescriptor, path: &str, outer: &[&MessageDescriptor], goals: &mut BTreeSet<Goal>) {
    if outer.contains(&message) {
        return;
    }
    for field in message.fields() {
        let label = format!("{path}.{}", field.name());
        if let Kind::Message(inner) = field.kind() {
            walk(&inner, &label, &[outer, &[message]].concat(), goals);
        }
        let labels = match field.kind() {
            // Outside a list, the value 0 is sent by leaving the field out.
            Kind::Enum(it) => it
                .values()
                .filter(|it| it.number() != 0 || field.is_list())
                .map(|it| format!("{label}={}", it.name()))
                .collect(),
            _ => vec![label],
        };
        for label in labels {
            goals.insert(Goal::Alone(label.clone()));
            goals.insert(if REFUSED.contains(&label.as_str()) { Goal::Refusal(label) } else { Goal::Effect(label) });
        }
        for other in message.fields().filter(|other| field.name() < other.name()) {
            if field.containing_oneof().is_none() || field.containing_oneof() != other.containing_oneof() {
                goals.insert(Goal::Together(path.into(), [field.name().into(), other.name().into()]));
            }
        }
    }
}

/// Returns the goals that the probes reach by sending their requests, whatever the answers are.
pub(super) fn sent_by(groups: &[Group]) -> BTreeSet<Goal> {
    let mut goals = BTreeSet::new();
    for probe in groups.iter().flat_map(|group| &group.probes) {
        goals.insert(Goal::Called(step::name(probe.subject.method)));
        for step in probe.given.iter().chain(&probe.before).chain(&probe.after) {
            if let Step::Call(call) = step {
                goals.insert(Goal::Called(step::name(call.method)));
            }
        }
        for family in probe.families() {
            for fields in family.variants.keys() {
                goals.extend(match Vec::from_iter(fields)[..] {
                    [only] => Some(Goal::Alone(family.labels[only].clone())),
                    [one, other] => Some(Goal::Together(family.path.clone(), [one.clone(), other.clone()])),
                    _ => None,
                });
            }
        }
    }
    goals
}

/// Describes each goal that was missed, and each exception that is wrong.
pub(super) fn problems(goals: impl IntoIterator<Item = Goal>, reached: &BTreeSet<Goal>) -> Vec<String> {
    let problem = |goal: Goal| match &goal {
        Goal::Effect(label) if WITHOUT_EFFECT.contains(&label.as_str()) => {
            reached.contains(&goal).then(|| format!("{label} has an effect: remove it from WITHOUT_EFFECT"))
        }
        _ => (!reached.contains(&goal)).then(|| format!("no probe in differential/fields/probes reaches {goal:?}")),
    };
    goals.into_iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::super::probes;
    use super::*;

    /// Effects need a real etcd, so the command checks those.
    fn unsent(groups: &[Group]) -> Vec<String> {
        problems(all().into_iter().filter(|goal| !matches!(goal, Goal::Effect(_) | Goal::Refusal(_))), &sent_by(groups))
    }

    #[test]
    fn every_request_field_is_sent_alone_and_with_each_other_field() {
        assert_eq!(unsent(&probes::all()), Vec::<String>::new());
    }

    #[test]
    fn a_field_that_no_probe_sets_is_reported() {
        let mut groups = probes::all();
        for probe in groups.iter_mut().flat_map(|group| &mut group.probes) {
            probe.subject.request.as_object_mut().unwrap().remove("hashedPassword");
        }
        assert!(unsent(&groups).iter().any(|problem| problem.contains("Auth/UserChangePassword.hashedPassword")));
    }
}
