//! Names every released public item, so that this file stops compiling if one of their paths disappears.

#![allow(unused_imports, reason = "the imports are the test")]

use quorate_sim::Cluster as _;
use quorate_sim::backend::{SimBackend as _, SimBackends as _, SimFilling as _, SimSnapshot as _};
use quorate_sim::call::{Answer as _, AnyCall as _, AuthorLookup as _, CallError as _, Rpc as _, decode_call as _};
use quorate_sim::causality::{Point as _, curve as _, plot as _};
use quorate_sim::check::audit::{Arrival as _, Audit as _, Counters as _};
use quorate_sim::check::cache::{Counters as _, check_equals_store as _, check_steps as _};
use quorate_sim::check::consensus::{Consensus as _, check_durable as _};
use quorate_sim::check::header::check as _;
use quorate_sim::check::leadership::Leadership as _;
use quorate_sim::check::lease::{Leases as _, Requester as _, is_reused as _};
use quorate_sim::check::level::Level as _;
use quorate_sim::check::lock::{Counters as _, Locks as _};
use quorate_sim::check::membership::{MemberReply as _, Membership as _};
use quorate_sim::check::memory::{check_commands as _, check_reads as _, check_versions as _};
use quorate_sim::check::reads::{Reads as _, VectorClock as _};
use quorate_sim::check::reference::{AutomaticCompaction as _, Lifetimes as _, Reference as _, Session as _};
use quorate_sim::check::reload::check as _;
use quorate_sim::check::replication::Replication as _;
use quorate_sim::check::sequence::Sequence as _;
use quorate_sim::check::space::Space as _;
use quorate_sim::check::starvation::Starvation as _;
use quorate_sim::check::terms::Terms as _;
use quorate_sim::check::validation::{TXN_OPS_MAX as _, check as _};
use quorate_sim::check::votes::Votes as _;
use quorate_sim::check::watch::{WatchChecker as _, check_complete as _, check_notifications as _};
use quorate_sim::check::{Verdict as _, Violation as _};
use quorate_sim::clock::{Clock as _, DRIFT_PPM_MAX as _, WallClock as _};
use quorate_sim::cluster::{
    Change as _, Client as _, Cluster as _, Config as _, Ended as _, Failure as _, Watch as _, simulate as _,
};
use quorate_sim::disk::{DiskOperation as _, DurableLog as _, SimDisk as _};
use quorate_sim::member::{
    Actions as _, CLUSTER as _, CallId as _, CallProgress as _, Committed as _, Process as _, ResumedCall as _,
    Start as _, Subscription as _, WatchDecision as _, initial_member_id as _, machine_of_url as _, peer_url as _,
};
#[cfg(feature = "mutants")]
use quorate_sim::mutants::{ABSENT as _, Effort as _, Ledger as _, Try as _, matrix as _};
use quorate_sim::network::{Deliveries as _, Lane as _, LinkSelector as _, Network as _, Quality as _};
use quorate_sim::page::page as _;
use quorate_sim::report::{Recording as _, Report as _, Totals as _};
use quorate_sim::run::{cpu_seconds as _, run as _, run_recorded as _};
use quorate_sim::schedule::{
    Fault as _, Impairment as _, ParseError as _, ScheduleFile as _, ScheduledFault as _, Setting as _, parse as _,
};
use quorate_sim::script::{
    ActionKind as _, ClientAction as _, RequestKind as _, TokenChoice as _, decode_request as _, describe as _,
    is_client_action as _,
};
use quorate_sim::shrink::{Shrunk as _, shrink as _};
use quorate_sim::swarm::policies::Policies as _;
use quorate_sim::swarm::{
    Churn as _, Classes as _, Contest as _, ControlPlane as _, Knobs as _, Latencies as _, MACHINES_MAX as _, Mix as _,
    Setup as _, Stream as _, stream as _,
};
use quorate_sim::time::{EventQueue as _, MICRO as _, MILLI as _, Nanos as _, SECOND as _, long_tail as _};
use quorate_sim::timeline::{TimedEvent as _, Timeline as _, TimelineEvent as _, seconds as _};
use quorate_sim::trace::{Digest as _, Kind as _, Trace as _};
use quorate_sim::wire::{
    background_task as _, decode as _, encode as _, error as _, key_range as _, key_value as _, keys_of as _,
    message as _, operation as _,
};
use quorate_sim::workload::background_task::{BackgroundTask as _, listed as _, wire_permission as _};
use quorate_sim::workload::cache::{Cache as _, Step as _};
use quorate_sim::workload::caller::{Caller as _, pick as _};
use quorate_sim::workload::client::{
    Client as _, ClientRequest as _, HeldLease as _, Pending as _, Renewal as _, Step as _, lease_request as _,
    read_all as _,
};
use quorate_sim::workload::compactor::{COUNTER as _, Compactor as _};
use quorate_sim::workload::contender::{
    Contender as _, LockEvent as _, LossEvidence as _, Next as _, Outcome as _, PROTECTED as _, QUEUE as _,
    Session as _, fence_of as _, key_of as _, queue as _,
};
use quorate_sim::workload::controller::{Controller as _, Informer as _, Next as _, objects as _};
use quorate_sim::workload::credentials::{Credentials as _, PASSWORDS as _, ROOT as _, ROOT_PASSWORD as _, USERS as _};
use quorate_sim::workload::members::{Admin as _, Pending as _, Task as _, encode as _};
use quorate_sim::workload::observer::{Leader as _, ObservedSpan as _, Observer as _};
use quorate_sim::workload::operator::{Operator as _, Task as _, everything as _};
use quorate_sim::workload::watch_connection::WatchConnection as _;
use quorate_sim::workload::watcher::{
    Notification as _, WatchClient as _, WatchOptions as _, Watcher as _, progress_request as _,
};
use quorate_sim::workload::{Generator as _, Known as _, TTL_MAX as _, Token as _};
use quorate_sim::world::World as _;

/// The released fields and methods of `World`, and the released way to name an oracle. Never called.
#[allow(dead_code, reason = "it only has to compile")]
fn released_members(mut world: quorate_sim::world::World) {
    use quorate_sim::check::Violation;
    use quorate_sim::world::World;

    let _ = (World::new, World::run, World::now, World::advance, World::end_run, World::current_leader);
    let _ = (World::send_external_request, World::take_answers, World::inject_fault);
    let _ = (World::open_external_watch, World::take_notifications, World::close_external_watch);
    let _ = (world.totals, world.client_actions.take(), world.timeline.take(), world.leader_faults);
    let _ = world.trace.into_log();
    let _: &'static str = Violation::new("leader", "text").oracle;
}
