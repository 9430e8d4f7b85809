//! Members that run Raft alone. They check all invariants after each step, and have no state to apply entries to.

use quorate_core::entry::Recovered;
use quorate_core::raft::{Config, Input, Message, Output, Raft};
use quorate_core::{Instant, LogIndex};

use super::{Cluster, Effect, Event, Machine};

/// Selects committed entries. A test that loses them reports the applied index itself.
pub(crate) const COMMITS: fn(&Output) -> bool = |it| matches!(it, Output::Commit { .. });

impl Machine for Raft {
    type Input = Input;
    type Output = Output;
    type Message = Message;

    fn handle(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.step(now, input, out);
        self.check_deep();
    }

    fn deadline(&self) -> Instant {
        Self::deadline(self)
    }

    fn raft(&self) -> &Raft {
        self
    }

    fn input(event: Event<Message>) -> Input {
        match event {
            Event::Wake => Input::Wake,
            Event::Receive(from, message) => Input::Receive { from, message },
            Event::Persisted(write) => Input::Persisted { write },
        }
    }

    fn execute(&mut self, output: Output, _: &Recovered) -> Effect<Self> {
        match output {
            Output::Send { to, message } => Effect::Send(to, message),
            Output::Persist { write, records } => Effect::Persist(write, records),
            Output::Commit { entries } => {
                let index = entries.last().expect("a commit has entries").index;
                Effect::Report(Input::Applied { index, durable: index })
            }
            _ => Effect::Nothing,
        }
    }
}

impl Cluster<Raft> {
    /// Starts a member from `log`, of which it has applied the entries up to `applied`.
    pub(crate) fn start_raft(&mut self, config: Config, log: Recovered, applied: LogIndex) {
        self.add(Raft::new(config, log.clone(), applied, self.now), log);
    }
}
