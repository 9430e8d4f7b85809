//! Runs a member that was started with `--force-new-cluster`. Its log and its state are no longer the cluster's, so the
//! oracles see only its messages.

use quorate_etcd::adapter::io::Output;
use quorate_member::applier;
use quorate_member::driver::io::{Effects, Event};

use super::Quorate;
use crate::devices::backend::SimSnapshot;
use crate::migration::process::{Action, Context, Packet};
use crate::oracles::{Oracle, Verdict};

impl Quorate {
    pub(super) fn perform_alone(&mut self, effects: Effects, outputs: Vec<Output>, cx: &mut Context<'_>) -> Verdict {
        if let Some(through) = effects.persist_through {
            self.log.add(effects.records, through);
        }
        self.applier_inputs.extend(effects.applier);
        cx.out.extend(effects.frames.into_iter().map(|frame| Action::Send(frame.to, Packet::Frame(frame.bytes))));
        for output in outputs {
            match output {
                Output::Send(message) => {
                    return Err(Oracle::Harm.violation(format!("the forced member {} sends {message:?}", cx.id)));
                }
                Output::Ask { .. } | Output::Archive(_) | Output::Find(_) => self.perform_adapter_output(output, cx)?,
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn applied_alone(&mut self, mut effects: applier::io::Effects<SimSnapshot>) {
        for output in effects.outputs() {
            if let applier::io::Output::Report(input) = output {
                self.events.push(Event::Input(input));
            }
        }
    }
}
