//! A client that follows an election with `Observe`.

use quorate_api::v3electionpb::{LeaderRequest, LeaderResponse};
use quorate_core::Revision;
use quorate_member::rpc::Rpc;

use super::{Context, FIRST_CLIENT, OpenCall, name};
use crate::oracles::{Oracle, Verdict};
use crate::plan::call::Answer;
use crate::plan::wire;
use crate::plan::workload::observer::{Leader, ObservedSpan};

#[derive(Default)]
pub(super) struct Observer {
    call: Option<OpenCall>,
    /// The latest leader that the open call has reported.
    last: Option<Leader>,
    pub(super) spans: Vec<ObservedSpan>,
}

impl Observer {
    pub(super) fn step(&mut self, context: &mut Context<'_>, is_over: bool) {
        match self.call {
            Some(call) if is_over || context.now > call.deadline => context.cancel(call),
            None if !is_over && context.rng.chance(1, 8) => {
                self.call = Some(context.call(FIRST_CLIENT, Rpc::Observe, &LeaderRequest { name: name() }));
            }
            _ => {}
        }
    }

    /// Records a reply or the end of call `id`, if that is the observer's call.
    pub(super) fn receive(&mut self, context: &Context<'_>, id: u64, answer: &Answer) -> Verdict {
        if self.call.is_none_or(|call| call.id != id) {
            return Ok(());
        }
        let Ok(bytes) = answer else {
            (self.call, self.last) = (None, None);
            return Ok(());
        };
        let LeaderResponse { header, kv } = wire::message(bytes.clone());
        let (at, kv) = (Revision(header.unwrap_or_default().revision), kv.unwrap_or_default());
        let leader = Leader { place: Revision(kv.create_revision), proclaimed: Revision(kv.mod_revision) };
        let last = self.last.replace(leader);
        let model = context.oracles.reference.as_ref().map(|reference| reference.model().kv());
        let restored = model.and_then(|kv| kv.restored_by(at));
        let is_rewound = self.spans.last().is_some_and(|span| Some(span.through) < restored);
        if last >= Some(leader) && !is_rewound {
            return Err(Oracle::Lock.violation(format!("Observe reports {leader:?} after {last:?}")));
        }
        // A call may skip leaders only if their history is compacted.
        match self.spans.last_mut() {
            Some(span) if last.is_some() && context.oracles.history.compacted_revision <= span.through => {
                span.through = at;
                span.leaders.push(leader);
            }
            _ => self.spans.push(ObservedSpan { from: at, through: at, leaders: vec![leader] }),
        }
        Ok(())
    }
}
