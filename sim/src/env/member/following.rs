//! Runs the server's own adapter for etcd around the driver of a member, as `quorate_server::runtime` does.

use std::collections::BTreeMap;

use quorate_core::command::Command;
use quorate_core::entry::{Payload, Record};
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::replica::Replica;
use quorate_core::replica::io::Response;
use quorate_core::store::View;
use quorate_core::{Blob, Instant, RequestId};
use quorate_etcd::adapter::io::{Input, Output};
use quorate_etcd::adapter::{self, Adapter, Stalemate, Status};
use quorate_etcd::archive::{Lookup, Reader, Run, Writer};
use quorate_member::applier;

use super::Process;
use crate::devices::disk::SimDisk;

/// The start options of a member in a migration.
pub(crate) struct Options {
    pub(crate) adapter: adapter::Config,
    /// The member starts with `--force-new-cluster`.
    pub(crate) is_forced: bool,
    /// The size that the store reports in place of its own, so that it counts as large.
    pub(crate) history_bytes: Option<u64>,
    /// The disk for the originals of etcd's entries.
    pub(crate) archive: SimDisk,
    pub(crate) archive_bytes: u64,
    /// The stored difference from etcd's state.
    pub(crate) difference: Option<String>,
}

/// The adapter of a process, and its queues.
pub(crate) struct Following {
    /// `None` if the member started after the switch.
    adapter: Option<Adapter>,
    history_bytes: Option<u64>,
    pub(crate) inputs: Vec<Input>,
    /// The outputs that leave the process.
    pub(crate) outputs: Vec<Output>,
    /// Copies of the new records of the log, for the oracles.
    pub(crate) records: Vec<Record>,
    /// The operator's requests, each with its answer once there is one.
    pub(crate) asked: BTreeMap<RequestId, Option<Result<Response, Error>>>,
    is_hash_wanted: bool,
    archive: (Writer<SimDisk>, Reader<SimDisk>),
    /// The entries to archive before the next write to the log.
    runs: Vec<Run>,
    /// The lookups to answer in the next turn.
    lookups: Vec<Lookup>,
}

impl Options {
    pub(crate) fn open_archive(&self) -> Writer<SimDisk> {
        Writer::open(self.archive.clone(), self.archive_bytes).expect("this disk does not fail")
    }

    pub(super) fn start(&self, replica: &mut Replica, view: &View, now: Instant) -> Box<Following> {
        Box::new(Following {
            adapter: Adapter::start(self.adapter, replica, view.state_hash(), self.difference.as_deref(), now),
            history_bytes: self.history_bytes,
            inputs: Vec::new(),
            outputs: Vec::new(),
            records: Vec::new(),
            asked: BTreeMap::new(),
            is_hash_wanted: false,
            archive: (self.open_archive(), Reader::new(self.archive.clone(), None)),
            runs: Vec::new(),
            lookups: Vec::new(),
        })
    }
}

impl Following {
    pub(super) fn has_input(&self) -> bool {
        self.is_hash_wanted || !self.inputs.is_empty() || !self.lookups.is_empty()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.adapter.as_ref().map_or(Instant::FAR, Adapter::deadline)
    }

    pub(super) fn flush_archive(&mut self) {
        self.archive.0.append(&std::mem::take(&mut self.runs)).expect("this disk does not fail");
    }
}

impl Process {
    /// Returns the adapter's status, until the member refuses etcd's protocol.
    pub(crate) fn adapter_status(&self) -> Option<&Status> {
        Some(self.following.as_ref()?.adapter.as_ref()?.status()).filter(|status| !status.is_switched)
    }

    /// Returns the stalemate that the adapter reports.
    pub(crate) fn stalemate(&self) -> Option<Stalemate> {
        self.following.as_ref()?.adapter.as_ref()?.stalemate()
    }

    /// Returns the term and the index of the last entry in the log.
    pub(crate) fn log_position(&self) -> (u64, u64) {
        let raft = self.replica().raft();
        let (last, term) =
            raft.last_possible_match(raft.status().last, raft.status().term).expect("the log has an end");
        (term.0, last.0)
    }

    /// Runs a turn of the driver, inside a turn of the adapter if there is one.
    pub(super) fn run_driver(&mut self, now: Instant) {
        let Self { driver, events, effects, published, following, .. } = self;
        let Some(it) = following.as_deref_mut() else { return driver.run_turn(now, events, effects) };
        if std::mem::take(&mut it.is_hash_wanted) {
            let hash = published.view.hash_kv(&published.rows, None).expect("the current revision exists");
            it.inputs.insert(0, Input::Hashed(hash));
        }
        it.inputs.insert(0, Input::HistoryBytes(it.history_bytes.unwrap_or(published.view.logical_bytes())));
        for lookup in std::mem::take(&mut it.lookups) {
            it.flush_archive();
            it.inputs.push(Input::Found(lookup, it.archive.1.find(lookup).expect("this disk does not fail")));
        }
        let mut outputs = Vec::new();
        match &mut it.adapter {
            Some(adapter) => adapter.run_turn(now, driver, (events, &mut it.inputs), (effects, &mut outputs)),
            None => driver.run_turn(now, events, effects),
        }
        it.inputs.clear();
        for output in outputs {
            match output {
                Output::Archive(run) => it.runs.push(run),
                Output::Find(lookup) => it.lookups.push(lookup),
                Output::Hash => it.is_hash_wanted = true,
                output => it.outputs.push(output),
            }
        }
        it.records.extend_from_slice(&effects.records);
        for (id, answer) in &effects.responses {
            it.asked.entry(*id).and_modify(|slot| *slot = Some(answer.clone()));
        }
    }

    /// Changes the value of each put of `key` that waits for the applier, as a wrong translation would.
    pub(crate) fn mistranslate(&mut self, key: &Blob) {
        for input in &mut self.applier_inputs {
            let applier::Input::Apply(entries) = input else { continue };
            for entry in entries {
                let Payload::Command(bytes) = &mut entry.payload else { continue };
                let mut proposal: Proposal = codec::decode(bytes.0.clone()).expect("the store can read it, too");
                if let Operation::V3(Command::Put(put)) = &mut proposal.operation
                    && put.key == *key
                {
                    put.value = Blob::from("different");
                    *bytes = codec::encode(&proposal);
                }
            }
        }
    }
}
