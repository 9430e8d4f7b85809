//! Replays the client actions of a schedule file. They replace the random steps of key clients, watch clients and
//! operators.

use super::{Actors, Outgoing};
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::oracles::Oracles;
use crate::plan::script;
use crate::plan::script::{ActionKind, ClientAction, RequestKind};
use crate::plan::workload::watcher::Watcher;

/// Schedules the actions of the script, if the run has one.
pub(super) fn schedule(env: &mut Env) {
    let Some(script) = &env.setup.script else { return };
    for (action, ClientAction { at, client, kind }) in script.iter().enumerate() {
        let link = if matches!(kind, ActionKind::Request { .. }) { *client } else { env.link_of_watcher(*client) };
        env.events.push(*at, queue::client(link, 2), Event::ClientAction(action));
    }
}

impl Actors {
    /// Performs action `number` of the script. A request waits until its client's previous request has ended.
    pub(crate) fn perform_client_action(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, number: usize) {
        if !env.stage.clients_are_active() {
            return;
        }
        let Some(ClientAction { client, kind, .. }) =
            env.setup.script.as_ref().and_then(|script| script.get(number)).cloned()
        else {
            return;
        };
        match kind {
            ActionKind::Request { member, patience, token_choice, rpc, bytes } => {
                let operator = client.checked_sub(self.operators.links.start);
                let pending = operator.map_or_else(
                    || &self.key_clients.clients[client].caller.pending,
                    |at| &self.operators.operators[at].caller.pending,
                );
                if pending.is_some() {
                    env.events.push(now + MILLI, queue::client(client, 2), Event::ClientAction(number));
                    return;
                }
                let task = script::decode_request(rpc, &bytes).expect("a script is readable");
                if let Some(at) = operator {
                    let RequestKind::Task(task) = task else { return };
                    let operator = &mut self.operators.operators[at];
                    operator.caller.member = member;
                    let token = token_choice.token(Some(&operator.credentials));
                    let request = oracles.invoke_task(now, client, task);
                    return self.operators.send_request(
                        env,
                        oracles,
                        now,
                        client,
                        Outgoing { request, token, timeout: patience },
                    );
                }
                let request = oracles.invoke_request(now, client, task);
                self.key_clients.clients[client].caller.member = member;
                let token = token_choice.token(env.credentials.get(client));
                self.key_clients.send_request(
                    env,
                    oracles,
                    now,
                    client,
                    Outgoing { request, token, timeout: patience },
                );
            }
            ActionKind::Watch { member, new } => {
                self.watch_clients.close_watch_stream(env, now, client);
                let new = new.into_iter().filter_map(|create| Watcher::from_create(create).ok()).collect();
                self.watch_clients.open_watch_stream(env, now, client, member, new);
            }
            ActionKind::WatchMore { new } => {
                let new = new.into_iter().filter_map(|create| Watcher::from_create(create).ok()).collect();
                self.watch_clients.add_watchers(env, now, client, new);
            }
            ActionKind::CancelWatch { id } => self.watch_clients.cancel_watcher(env, now, client, id),
            ActionKind::Progress => self.watch_clients.request_progress(env, now, client),
        }
    }
}
