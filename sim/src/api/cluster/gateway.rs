//! The cluster's end of the gRPC calls. It is a madsim node, so madsim's network lies between it and the applications.
//!
//! Each call has its own connection. The client sends a [`Head`] and then [`Input`]s, and receives [`Output`]s.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::task::{Context, Waker};

use madsim::net::{Endpoint, Receiver, Sender};
use madsim::runtime::Handle;

use super::{Shared, lock};
use crate::actors::grpc_calls::{Head, Input, Output};
use crate::devices::time::Nanos;
use crate::simulation::World;
use crate::simulation::nodes::next_ip;

/// The connections of applications.
#[derive(Debug, Default)]
pub(super) struct Gateway {
    /// The address of the listener, once a channel has needed it.
    address: Option<SocketAddr>,
    last_connection: u64,
    /// The connections whose calls have not begun yet.
    accepted: Vec<(u64, Head, Sender)>,
    /// The inputs since the last step, each with its connection.
    inputs: Vec<(u64, Input)>,
    /// The call of each open connection.
    calls: BTreeMap<u64, u64>,
    /// The connection of each open call.
    replies: BTreeMap<u64, (u64, Sender)>,
}

/// Gives the current node an address, without which it could not connect to the cluster.
pub(crate) fn connect_main_node() {
    madsim::net::NetSim::current().set_ip(madsim::plugin::node(), Ipv4Addr::new(198, 18, 0, 1).into());
}

/// Returns the cluster's address. The first call starts the listener.
pub(super) fn address(exchange: &Shared) -> SocketAddr {
    *lock(exchange).gateway.address.get_or_insert_with(|| {
        let address = SocketAddr::from((next_ip(), 2379));
        Handle::current()
            .create_node()
            .name("quorate")
            .ip(address.ip())
            .build()
            .spawn(listen(address, exchange.clone()));
        address
    })
}

async fn listen(address: SocketAddr, exchange: Shared) {
    let listener = Endpoint::bind(address).await.expect("the node is new, so its ports are free");
    while let Ok((sender, receiver, _)) = listener.accept1().await {
        madsim::task::spawn(read(sender, receiver, exchange.clone()));
    }
}

/// Queues the client's inputs until it closes the connection or its call ends.
async fn read(sender: Sender, mut receiver: Receiver, exchange: Shared) {
    let Some(head) = receive(&mut receiver).await.filter(|_| !lock(&exchange).is_finished) else { return };
    let connection = lock(&exchange).gateway.accept(head, sender);
    while let Some(input) = receive(&mut receiver).await {
        let gateway = &mut lock(&exchange).gateway;
        if !gateway.calls.contains_key(&connection) && !gateway.accepted.iter().any(|(it, ..)| *it == connection) {
            return;
        }
        gateway.inputs.push((connection, input));
    }
    lock(&exchange).gateway.inputs.push((connection, Input::Cancel));
}

async fn receive<T: 'static>(receiver: &mut Receiver) -> Option<T> {
    Some(*receiver.recv().await.ok()?.downcast().ok()?)
}

/// Sends a message outside an async function. Sending never waits, and fails only if the other side has left.
pub(crate) fn send_now(sender: &Sender, message: impl Send + Sync + 'static) {
    let _ = pin!(sender.send(Box::new(message))).poll(&mut Context::from_waker(Waker::noop()));
}

impl Gateway {
    /// Whether an application has made a call.
    pub(super) fn is_used(&self) -> bool {
        self.last_connection > 0
    }

    fn accept(&mut self, head: Head, sender: Sender) -> u64 {
        self.last_connection += 1;
        self.accepted.push((self.last_connection, head, sender));
        self.last_connection
    }

    /// Passes new inputs to the members, and sends their outputs.
    pub(super) fn step(&mut self, world: &mut World, now: Nanos) {
        let (calls, env, oracles) = world.grpc_calls();
        for (connection, head, sender) in self.accepted.drain(..) {
            let call = calls.open(now, head);
            self.calls.insert(connection, call);
            self.replies.insert(call, (connection, sender));
        }
        for (connection, input) in self.inputs.drain(..) {
            if let Some(call) = self.calls.get(&connection) {
                calls.send(env, oracles, now, *call, input);
            }
        }
        for (call, output) in calls.poll(env, oracles, now) {
            let ((connection, sender), is_last) = (&self.replies[&call], matches!(output, Output::End(_)));
            send_now(sender, output);
            if is_last {
                self.calls.remove(connection);
                self.replies.remove(&call);
            }
        }
    }

    /// Breaks all connections.
    pub(super) fn close(&mut self) {
        *self = Self { address: self.address, ..Self::default() };
    }
}
