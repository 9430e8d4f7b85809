//! Draws valid log records, and computes their effect without the log's own code.

use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, Recovered, RecoveryState};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, LogIndex, NodeId};

use crate::components::below;
use crate::plan::addresses::CLUSTER;
use crate::plan::draw::one_of;

/// Draws the contents of a new log.
pub(super) fn empty(rng: &mut Rng) -> Recovered {
    let incarnation = Incarnation(rng.next_u64());
    let recovery_state = RecoveryState::Recovering;
    Recovered::new(Identity { cluster: CLUSTER, member: NodeId(1), incarnation, recovery_state }, config(rng))
}

fn config(rng: &mut Rng) -> Configuration {
    Configuration { voters: [(NodeId(1), Incarnation(rng.below(200)))].into(), ..Configuration::default() }
}

pub(crate) fn last_index(log: &Recovered) -> LogIndex {
    LogIndex(log.start_index.0 + log.entries.len() as u64)
}

/// Returns the configuration at `index`, followed by the later ones.
pub(super) fn configs_since(log: &Recovered, index: LogIndex) -> Vec<&Configuration> {
    let mut configs = vec![&log.config];
    for entry in &log.entries {
        if let Payload::Config(config) = &entry.payload {
            if entry.index <= index {
                configs.clear();
            }
            configs.push(config);
        }
    }
    configs
}

/// Draws a record with a command of fewer than `bytes_max` bytes, or of another kind, and applies it to `log`.
pub(super) fn extend(log: &mut Recovered, bytes_max: usize, rng: &mut Rng) -> Record {
    let (start, last, term) = (log.start_index.0, last_index(log).0, log.hard_state.term);
    let commit = log.hard_state.commit.0.max(start);
    let between = |rng: &mut Rng, low: u64, high: u64| LogIndex(low + rng.below(high - low + 1));
    match rng.below(24) {
        0 => {
            log.identity.recovery_state = one_of(rng, &[RecoveryState::Normal, RecoveryState::Recovering]);
            Record::Identity(log.identity.clone())
        }
        1..4 => {
            let vote = rng.chance(3, 4).then(|| NodeId(1 + rng.below(3)));
            log.hard_state = HardState { term: term.next(), vote, commit: between(rng, commit, last) };
            Record::HardState(log.hard_state)
        }
        4..8 => {
            let index = between(rng, start, last);
            (log.config, log.start_index, log.start_term) = (configs_since(log, index)[0].clone(), index, term);
            log.entries.retain(|entry| entry.index > index);
            Record::Compact { index, term, config: log.config.clone() }
        }
        8 => {
            let (index, generation) = (between(rng, commit + 1, last + 3), log.generation.next());
            (log.config, log.start_index, log.start_term, log.generation) = (config(rng), index, term, generation);
            log.entries.clear();
            Record::Snapshot { index, term, config: log.config.clone(), generation }
        }
        kind => {
            let index = if rng.chance(1, 6) { between(rng, commit + 1, last + 1) } else { LogIndex(last + 1) };
            let payload = match kind {
                9..12 => Payload::Config(config(rng)),
                12 => Payload::Empty,
                _ => Payload::Command(vec![rng.next_u64().to_le_bytes()[0]; below(rng, bytes_max)].into()),
            };
            let entry = Entry { term, index, payload };
            log.entries.retain(|entry| entry.index < index);
            log.entries.push(entry.clone());
            Record::Entry(entry)
        }
    }
}

/// Describes a log without its payloads.
pub(super) fn describe(log: &Recovered) -> String {
    format!("entries after {} through {}, {:?}, {:?}", log.start_index, last_index(log), log.hard_state, log.identity)
}
