//! Shows the archive's keys and retention, and names the members whose flags differ.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::quorate::archive::v1::{ArchivePolicyResponse, Settings};
use quorate_etcd::go;

use super::{Part, Seen};
use crate::kind;
use crate::{Cluster, Finding};

const DAY_MS: u64 = 86_400_000;
/// An X25519 key has this length. A post-quantum key has about 2,000 characters.
const KEY_CHARS_MAX: usize = 62;

/// Where the archive's keys and retention come from.
pub enum Policy {
    /// The settings in effect, and each member's flags.
    Replicated(Settings, BTreeMap<u64, Settings>),
    /// The cluster's feature level is too low, so each leader follows its own flags.
    OfLeader,
    /// The policy could not be read, for this reason.
    Unknown(String),
}

impl From<ArchivePolicyResponse> for Policy {
    fn from(reply: ArchivePolicyResponse) -> Self {
        reply.policy.map_or(Self::OfLeader, |policy| Self::Replicated(policy, reply.declared))
    }
}

impl Policy {
    pub(super) fn note(&self) -> Option<String> {
        Some(match self {
            Self::Replicated(policy, _) if policy.retention_ms == 0 => {
                format!("The archive is {}. Nothing expires.", encryption(policy))
            }
            Self::Replicated(policy, _) => {
                format!("The archive is {}. Its retention is {}.", encryption(policy), duration(policy.retention_ms))
            }
            Self::OfLeader => {
                "Each leader uses its own keys and retention until all members are running and upgraded.".to_owned()
            }
            Self::Unknown(_) => return None,
        })
    }

    /// Describes the settings that could not be checked, if there are any.
    pub(super) fn skipped(&self) -> Option<String> {
        match self {
            Self::Replicated(..) | Self::OfLeader => None,
            Self::Unknown(reason) => Some(format!("The archive's keys and retention were not checked: {reason}.")),
        }
    }

    pub(super) fn findings(&self, cluster: &Cluster, members: &[Seen], suffix: &str) -> Vec<Finding> {
        let Self::Replicated(policy, declared) = self else { return compare_flags(members) };
        let flags =
            Vec::from_iter(cluster.members.iter().filter_map(|it| Some((it.label() + suffix, declared.get(&it.id)?))));
        // A change is either a mistake of this member, or waits for the others.
        let advice = |flag: &str, is_same: &dyn Fn(&Settings) -> bool| {
            let others =
                cluster.members.iter().filter(|it| !it.is_learner && !declared.get(&it.id).is_some_and(is_same));
            let is_any_down = others.clone().any(|it| it.answer.is_err());
            let removal = if is_any_down { "; remove a member that will not return" } else { "" };
            format!(
                "correct its {flag}, or give the same value to {}{removal}",
                Vec::from_iter(others.map(|it| it.label())).join(", ")
            )
        };
        let mut findings = Vec::new();
        for (name, own) in flags {
            if own.recipients.is_empty() && !policy.recipients.is_empty() {
                let advice = "add the flag, or remove it everywhere and run \"archive end-encryption\"";
                findings.push(finding(&name, "has no --archive-recipients, but the archive stays encrypted", advice));
            } else if own.recipients != policy.recipients {
                let effect =
                    if policy.recipients.is_empty() { "is not encrypted" } else { "is encrypted for other keys" };
                let advice = advice("--archive-recipients", &|other| other.recipients == own.recipients);
                findings.push(finding(&name, &format!("has --archive-recipients, but the archive {effect}"), &advice));
            }
            if own.retention_ms != policy.retention_ms {
                let [wanted, kept] = [own, policy].map(|it| duration(it.retention_ms));
                let advice = advice("--archive-retention", &|other| other.retention_ms == own.retention_ms);
                findings.push(finding(
                    &name,
                    &format!("has --archive-retention {wanted}, but the cluster keeps {kept}"),
                    &advice,
                ));
            }
        }
        findings
    }
}

/// Compares the members' flags with each other, and preferably with the leader's.
pub(super) fn compare_flags(members: &[Seen]) -> Vec<Finding> {
    let model = |has_flag: fn(&&Seen) -> bool| members.iter().filter(has_flag).min_by_key(|it| !it.is_leader);
    let mut findings = Vec::new();
    for member in members.iter().filter(|member| member.part != Part::Disabled) {
        if let Some(model) = model(|it| it.recipients().is_some()).filter(|it| it.recipients() != member.recipients()) {
            let problem = match member.recipients() {
                Some(_) => format!("encrypts the archive for other keys than {}", model.name),
                None => format!("does not encrypt the archive, unlike {}", model.name),
            };
            let advice = "give all members the same --archive-recipients, and then run \"archive base\"";
            findings.push(finding(&member.name, &problem, advice));
        }
        if let Some(model) = model(|it| retention(it).is_some())
            && retention(member).is_some_and(|own| Some(own) != retention(model))
        {
            let problem = format!("has another --archive-retention than {}", model.name);
            findings.push(finding(&member.name, &problem, "give all members the same --archive-retention"));
        }
    }
    findings
}

/// Returns the member's `--archive-retention`, if its version reports that.
fn retention(member: &Seen) -> Option<Duration> {
    member.metrics.metric("quorate_archive_retention_seconds").map(|_| member.duration("retention_seconds"))
}

fn finding(subject: &str, problem: &str, advice: &str) -> Finding {
    Finding { subject: subject.to_owned(), kind: kind::ARCHIVE, problem: problem.to_owned(), advice: advice.to_owned() }
}

fn encryption(settings: &Settings) -> String {
    let short =
        |key: &String| if key.len() > KEY_CHARS_MAX { format!("{key:.KEY_CHARS_MAX$}...") } else { key.clone() };
    match &settings.recipients[..] {
        [] => "not encrypted".to_owned(),
        keys => format!("encrypted for {}", Vec::from_iter(keys.iter().map(short)).join(", ")),
    }
}

fn duration(milliseconds: u64) -> String {
    match (milliseconds / DAY_MS, milliseconds % DAY_MS) {
        (days @ 1.., 0) => format!("{days}d"),
        _ => go::format_duration(Duration::from_millis(milliseconds)),
    }
}
