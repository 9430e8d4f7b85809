//! Describes the steps of a [`Plan`] in sentences, and in commands that can be pasted into a shell.

use quorate_etcd::go::format_size;
use quorate_storage::room::new_member_bytes;

use crate::commands::member::NOTED_STORE_BYTES_MIN;
use crate::line::Context;
use crate::line::invocation::Invocation;
use crate::migration::plan::{Plan, Stage, Step, WayBack};
use crate::migration::{Disk, Facts, Member};
use crate::shell;

/// A part of an instruction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Text(String),
    Command(String),
}

/// Builds command lines that connect as the current command did.
pub(super) struct Shell(Invocation);

impl Shell {
    pub(super) fn new(context: &Context) -> Self {
        Self(Invocation::of(context))
    }

    /// Returns a command for the leader.
    fn command(&self, facts: &Facts, words: &str) -> Part {
        let usable = facts.voters().filter(|member| member.lag.is_ok());
        let member = usable.min_by_key(|member| facts.leader != Some(member.id));
        let start = member.map_or_else(|| self.0.to_string(), |member| self.0.at(&member.endpoint));
        Part::Command(format!("{start} {words}"))
    }
}

fn text(text: impl Into<String>) -> Part {
    Part::Text(text.into())
}

/// Describes the next step.
pub(super) fn next(facts: &Facts, plan: &Plan<'_>, shell: &Shell) -> Vec<Part> {
    let replace = |Member { name, .. }: &Member| {
        format!("Stop etcd on {name}, and start quorate there with the same flags and data directory.")
    };
    let mut parts = match plan.next {
        Step::Wait => Vec::new(),
        Step::Replace(member) => vec![text(replace(member))],
        Step::Switch(member) => vec![
            text(format!(
                "{} is the last etcd. After this step, going back needs an outage. Save a snapshot:",
                member.name
            )),
            shell.command(facts, "snapshot save before-switch.db"),
            text(replace(member)),
        ],
        Step::Done if facts.members.iter().any(|member| member.is_learner) => {
            vec![text("If a learner was only a canary, remove it with \"member remove\".")]
        }
        Step::Done => Vec::new(),
    };
    if let Step::Replace(member) | Step::Switch(member) = plan.next
        && member.disk == Disk::Unchecked
        && member.bytes_in_use >= NOTED_STORE_BYTES_MIN
    {
        let (name, needed) = (&member.name, format_size(new_member_bytes(member.bytes_in_use)));
        let advice = "To check that first, run this command there with --etcd-data-dir.";
        parts.push(text(format!("{name} needs about {needed} of free disk space. {advice}")));
    }
    if plan.risks_unplanned_switch {
        parts.push(text(
            "While a majority of the voters runs Quorate, a failure of etcd causes the switch. To wait for etcd \
             instead, run quorate with --forbid-unplanned-switch on every voter.",
        ));
    }
    if plan.suggests_canary {
        parts.extend([
            text("To try Quorate first, add a canary, and start quorate with the variables that this prints:"),
            shell.command(facts, "member add canary --learner --peer-urls=PEER_URL"),
        ]);
    }
    parts
}

/// Describes the way back to etcd.
pub(super) fn back(facts: &Facts, plan: &Plan<'_>, shell: &Shell) -> Vec<Part> {
    let remove = |member: &Member| shell.command(facts, &format!("member remove {:x}", member.id));
    let mut parts = match plan.back {
        WayBack::Unneeded => return vec![text("No member that responds runs Quorate, so there is nothing to undo.")],
        WayBack::Snapshot => return restore(facts, shell),
        WayBack::StartEtcd => {
            return vec![text(
                "Start the members that are down, each with the program that it ran last. If quorate logs that it \
                 cannot join and that the data directory is unchanged, start etcd there instead. Then run this command again.",
            )];
        }
        WayBack::RestoreVoters => {
            return vec![text(
                "Do not stop a voter now, because the cluster would lose its quorum. Add any voter that you have removed, \
                 start those that are down, and let them catch up. Then run this command again.",
            )];
        }
        WayBack::AllowSwitch => {
            return vec![text(
                "etcd has no quorum without the members that have halted. Run quorate on a majority of the voters, \
                 without --forbid-unplanned-switch, which causes the switch. Then run this command again.",
            )];
        }
        WayBack::Remove(learner) => vec![
            text(format!("Stop quorate on {}, and remove it:", learner.name)),
            remove(learner),
            text("If it was an etcd learner before, add it again with --learner, and start etcd empty."),
        ],
        WayBack::Rejoin(voter @ Member { name, peer_urls, .. }) => vec![
            text(format!("Make sure that all other voters are running. Stop quorate on {name}, and run:")),
            remove(voter),
            shell.command(
                facts,
                &format!("member add {} --peer-urls={}", shell::word(name), shell::word(&peer_urls.join(","))),
            ),
            text("If a command reports an unhealthy cluster, repeat it every few seconds until it succeeds."),
            text(format!(
                "Move the data directory of {name} aside, and any --wal-dir. Start etcd empty, with the variables that \
                 \"member add\" prints in place of its --initial-cluster flags. Never start etcd on member.etcd."
            )),
        ],
    };
    if let WayBack::Remove(member) | WayBack::Rejoin(member) = plan.back
        && !member.runs_quorate()
    {
        let name = &member.name;
        parts.insert(
            0,
            text(format!("{name} does not respond. If it has only run etcd, there is nothing to undo. Otherwise:")),
        );
    }
    if plan.stage == Stage::Mixed && facts.members.iter().filter(|member| member.runs_quorate()).count() > 1 {
        parts.push(text("Then run this command again for the next member."));
    }
    parts
}

/// Describes the way back after the switch.
fn restore(facts: &Facts, shell: &Shell) -> Vec<Part> {
    let urls = facts.voters().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let cluster = shell::word(&urls.collect::<Vec<_>>().join(","));
    let restore = |Member { name, peer_urls, .. }: &Member| {
        Part::Command(format!(
            "etcdutl snapshot restore back.db --data-dir=etcd-restored --name={} --initial-advertise-peer-urls={} \
             --initial-cluster={cluster}",
            shell::word(name),
            shell::word(&peer_urls.join(","))
        ))
    };
    let mut parts = vec![
        text(
            "This needs an outage, and loses any data of the v2 API. Stop all clients that write, and save a snapshot:",
        ),
        shell.command(facts, "snapshot save back.db"),
        text(
            "Stop quorate on all members. On each voter, run its line with etcd's own etcdutl, and start etcd on the restored directory:",
        ),
    ];
    parts.extend(facts.voters().map(restore));
    parts.push(text("If you use --wal-dir, first move that directory aside, and pass the flag to etcdutl too."));
    parts
}
