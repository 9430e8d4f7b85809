//! Carries out the applier's outputs in the order that the server does, and checks that order.
//!
//! Exemption: a write can take effect although its call fails because the reply is too large. The main run does not
//! check that size.

use quorate_core::operation::{OperationResult, Provenance};
use quorate_core::replica;
use quorate_member::applier::io::Output;
use quorate_member::driver;

use super::{Actions, Process};

impl Process {
    /// Carries out the outputs of the applier's last turn.
    ///
    /// # Panics
    /// If a client could learn of a state before it can read that state, or if a reply was built that no client of this
    /// process waits for.
    pub(super) fn deliver_applier_outputs(&mut self, actions: &mut Actions) {
        for output in self.applier_effects.outputs() {
            match output {
                Output::Publish(published) => {
                    self.status.applied = published.applied;
                    self.status.disk_bytes = self.applier.database_bytes();
                    self.published = published;
                }
                Output::Respond(stream, response) => {
                    let (shown, published) = (response.revision, self.published.view.revision());
                    assert!(shown <= Some(published), "a watcher sees {shown:?} while readers see {published}");
                    self.budget.iter_mut().for_each(|budget| budget.queued(stream, &response));
                    if let Some(outbox) = self.outboxes.get_mut(&stream) {
                        outbox.waiting.push_back(response);
                    }
                }
                Output::Report(input) => {
                    if let replica::io::Input::Applied { applied, .. } = &input {
                        let (index, published) = (applied.index, self.published.applied);
                        assert!(index <= published, "entry {index} is answered while readers see entry {published}");
                        for (provenance, _) in &applied.results {
                            let is_own = matches!(provenance, Provenance::Quorate(it) if it.boot_id == self.boot_id)
                                || matches!(provenance, Provenance::ViaEtcd { boot_id, .. } if *boot_id == self.boot_id);
                            assert!(is_own, "a reply was built for another process");
                        }
                    }
                    let mut report = input.clone();
                    if let replica::io::Input::Applied { applied, .. } = &mut report {
                        // Such a result was never built, so there is nothing to compare with the reference.
                        applied.results.retain(|(_, result)| !matches!(result, Ok(OperationResult::TooLarge)));
                    }
                    actions.applied.push(report);
                    self.events.push(driver::io::Event::Input(input));
                }
                Output::Compacted(revision) => actions.resumed_calls.extend(self.compaction_waiters.release(revision)),
            }
        }
    }
}
