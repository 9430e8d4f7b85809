//! Tests of the parts of a member around its replica and its store: the log, the applier, the start and the services.

use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::Origin;
use quorate_core::entry::{Entry, FEATURE_LEVEL, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::rng::Rng;
use quorate_core::{BootId, LogIndex, NodeId, Term, watch};
use quorate_member::applier::{Config, Slices};

use super::Body::{OnStore, Plain};
use super::archive::{deposed, names, policy, scenes, storage, storm, unrecorded};
use super::{Test, below};

mod admission;
mod applier;
mod applier_faults;
mod boot;
mod elections;
mod format;
mod interludes;
mod large_revisions;
mod lent_hub;
mod links;
mod log;
pub(crate) mod log_model;
mod logins;
mod places;
mod remedies;
mod restores;
pub(crate) mod segments;
mod startup;

pub(super) const TESTS: &[Test] = tests! {
    /// Every synced record survives a power cut before any file operation, and no damage changes the log unnoticed.
    "log" => Plain(log::run),
    /// A segment has the documented layout, and a bad frame is damage only if it is known to have been synced.
    "member/frames" => Plain(|rng| (0..10).try_for_each(|_| format::frames(rng))),
    /// The identity and the configurations that are salvaged from a damaged log are correct.
    "member/salvage" => Plain(|rng| (0..30).try_for_each(|_| format::salvage(rng))),
    /// Beside a full index, batches are small, and readers release the index before a large delete.
    "member/full-index": policy => Plain(applier::full_index),
    /// A snapshot replaces the state of a busy applier, whose watchers continue.
    "member/transfer" => Plain(applier::transfer),
    /// A lack of disk space ends only a transfer. A failed write or an unknown feature level stops the applier.
    "member/applier-faults" => Plain(applier_faults::run),
    /// A watcher gets the writes that were queued while the hub was lent, unless too many compactions have followed them.
    "member/lent-hub" => Plain(lent_hub::run),
    /// A large revision has the same rows, hash and events with any memory limits. A watcher is canceled only if its events exceed them.
    /// No watcher makes the applier read from the disk.
    "member/large-revisions" => Plain(large_revisions::run),
    /// A member continues, starts over or refuses to start as documented, for any log, state, damage and flags.
    "member/boot" => Plain(|rng| (0..25).try_for_each(|_| boot::decide(rng))),
    /// A member with an outdated log starts over only if the others can restore it.
    "member/outdated-log" => Plain(boot::outdated_log),
    /// A forced start of the only member changes its log only if the operator asks for a bump.
    "member/forced-bump" => Plain(boot::forced_bump),
    /// A member accepts a peer that has moved, and a copy loses its mark, only with enough evidence.
    "member/places" => Plain(places::run),
    /// Healthy streams between two members stay in use, and dead or stuck ones cause a detour, a redial or a stall in time.
    "member/links": policy => Plain(links::run),
    /// The logins that a starting member replays from its log open no sessions.
    "member/sessions" => Plain(startup::sessions),
    /// The first twelve days of the trial `year`.
    "member/archive" => Plain(|rng| super::archive::run(12, rng)),
    /// Under dense faults of the storage and the members, each export is right or refused, and the archive recovers.
    "member/archive-storm" => Plain(storm::run),
    /// Old objects expire although the storage refuses to delete young ones.
    "member/archive-locks" => Plain(scenes::locked_young_objects),
    /// The leader reports a storage that deletes bases within the retention time.
    "member/archive-lifecycle" => Plain(scenes::lifecycle_rule),
    /// A new leader reports a lost segment, and replaces an unreadable base.
    "member/archive-takeover" => Plain(scenes::damage_before_election),
    /// The leader reports that it cannot read its merged segments back.
    "member/archive-merges" => Plain(scenes::unreadable_merges),
    /// Bases that cannot be read back are repeated less and less often.
    "member/archive-bases" => Plain(scenes::unreadable_bases),
    /// A step of the clock stays visible after merging.
    "member/archive-steps" => Plain(scenes::merged_clock_step),
    /// A time that the clocks have shown twice is refused, even if the dates of the changes keep increasing.
    "member/archive-pauses" => Plain(scenes::step_within_pause),
    /// A time between a step of the clock and its correction is refused, even if it was shown only once.
    "member/archive-corrections" => Plain(scenes::corrected_clock),
    /// A known gap does not hide the loss of the base that follows it.
    "member/archive-gaps" => Plain(scenes::damage_after_gap),
    /// States after a fork are refused, and a cluster that notices the fork leaves the timeline.
    "member/archive-copies" => Plain(scenes::shared_timeline),
    /// `archive base` succeeds only once the base is stored, and fails on a full storage.
    "member/archive-jobs" => Plain(scenes::ordered_base),
    /// Damage hides neither a fork nor the end of one of its sides.
    "member/archive-forks" => Plain(scenes::damaged_fork),
    /// Copies whose entries differ only in their proposers are no fork.
    "member/archive-same-effects" => Plain(scenes::copies_with_same_effects),
    /// `archive expire` deletes nothing early if only one of the two clocks is ahead.
    "member/archive-orders" => Plain(scenes::order_with_wrong_clock),
    /// A timeline that cannot be listed does not block the others.
    "member/archive-listing" => Plain(scenes::unlistable_timeline),
    /// A leader that finds later states than its own reports a fork, and deletes nothing.
    "member/archive-overtaken" => Plain(scenes::quiet_original),
    /// A member that stops as the leader does not take its successor's uploads for a fork.
    "member/archive-stop" => Plain(policy::stopped_leader),
    /// A leader that is cut off while it searches for the archive's end does not take its successor's uploads for a fork.
    "member/archive-cut-off" => Plain(deposed::searching_leader),
    /// A leader that resumes after a long pause takes its successor's work for neither a fork nor a loss.
    "member/archive-paused" => Plain(deposed::paused_leader),
    /// Several bases within hours do not let a leader's wrong clock expire anything.
    "member/archive-clock" => Plain(scenes::bases_with_wrong_clock),
    /// A time gives its own revision, or is refused because only a follower has dated the next change.
    "member/archive-lag" => Plain(scenes::lagging_successor),
    /// A slow or unreadable head neither stops the archive nor ends its timeline.
    "member/archive-heads" => Plain(scenes::slow_head),
    /// Without a recorded timeline, a leader waits for an unreadable head, and keeps its own head recognizable.
    "member/archive-unrecorded" => Plain(unrecorded::run),
    /// The names of the objects show a fork without common entries, and every state that remains within a loss.
    "member/archive-names" => Plain(names::run),
    /// A dry run deletes nothing, and predicts the expiry.
    "member/archive-previews" => Plain(scenes::previewed_expiry),
    /// The keys change only if all voters agree, and the encryption ends only by a command.
    "member/archive-keys" => Plain(policy::keys),
    /// When an upgrade is finalized, the timeline keeps the keys of its writer.
    "member/archive-finalization" => Plain(policy::finalization),
    /// A restored leader without keys uploads no plaintext beside an encrypted timeline.
    "member/archive-late-member" => Plain(policy::late_member),
    /// Before the cluster has a policy, a leader without keys adds no plaintext to its predecessor's encrypted timeline.
    "member/archive-successor" => Plain(policy::successor_without_keys),
    /// A shorter retention applies once all voters have it.
    "member/archive-retention" => Plain(policy::retention),
    /// Members that restart without `--archive-retention` keep the cluster's longer retention.
    "member/archive-default-retention" => Plain(policy::forgotten_retention),
    /// An empty member bootstraps its cluster only if the archive shows that it has no history.
    "member/archive-founding" => Plain(storage::empty_member),
    /// A follower reports an archive that lacks the leader's uploads, with few requests, and only as long as that lasts.
    "member/archive-unshared" => Plain(storage::unshared),
    /// A cluster keeps its timeline through a crash loop, and after the loss of its head. Lost bases count as a gap.
    "member/archive-timeline" => Plain(policy::timeline),
    /// The driver does not spin while it waits for its peers.
    "member/deadlines": policy => Plain(startup::deadlines),
    /// Learners and diverged members refuse the right calls, and oversized or overlapping requests are refused.
    "exercise/admission" => OnStore(admission::exercise),
    /// A member lists the initial members before they have records, ignores late commands, and serves nothing without its index.
    "exercise/interludes" => OnStore(interludes::exercise),
    /// Logins and writes are retried while users change, and a session lasts for one TTL after its last use.
    "exercise/logins" => OnStore(logins::exercise),
    /// A restore whose calls fail, repeat and arrive late leaves the data and the users that its client reports.
    "exercise/restores" => OnStore(restores::exercise),
    /// A full prefix quota leaves a small room for the write with which Kubernetes begins a compaction.
    "exercise/remedies" => OnStore(|mut member, _| remedies::check_compactor(&mut member)),
    /// A put that has waited for its turn is refused if the puts before it have filled its prefix quota.
    "exercise/delayed-puts" => OnStore(|mut member, _| remedies::check_delayed(&mut member)),
    /// Locks, campaigns and `Observe` agree with a model of the queue, while clients leave and history is compacted.
    "exercise/elections" => OnStore(elections::exercise),
};

/// The ID of the member under test.
const OWN: NodeId = NodeId(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns an entry of the first term.
fn entry(index: u64, payload: Payload) -> Entry {
    Entry { term: Term(1), index: LogIndex(index), payload }
}

fn proposal(index: u64, author: Author, operation: impl Into<Operation>) -> Entry {
    let origin = Provenance::Quorate(Origin { member: OWN, boot_id: BootId(1), sequence: index });
    entry(index, Payload::Command(codec::encode(&Proposal::new(origin, operation, author))))
}

fn applier_config(rng: &mut Rng) -> Config {
    let ([stream_bytes_max, ring_bytes_max, history_bytes_max], seed) = ([1 << 20; 3], rng.next_u64());
    let progress_interval = 100 * SECOND;
    Config {
        member: OWN,
        watch: watch::Config { progress_interval, stream_bytes_max, ring_bytes_max, history_bytes_max, seed },
        flush_entries: 2 + rng.below(10),
        session_ttl: SECOND,
        sessions_since: LogIndex(0),
        slices: Slices { chunk_bytes: 1 + below(rng, 80), batch_entries: 2 + below(rng, 3), compaction_keys: 2 },
        feature_level_max: FEATURE_LEVEL,
    }
}
