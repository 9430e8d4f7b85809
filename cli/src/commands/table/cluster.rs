//! The commands that check, change and test a cluster.

use std::future::ready;

use futures_util::FutureExt as _;
use quorate_api::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};

use super::{OFFLINE, OWN};
use crate::commands::{
    check, config, doctor, endpoint, fault, kubernetes, maintenance, member, member_quorum, migrate, move_leader,
    offline, quota, reclaim, status, top, upgrade, usage,
};
use crate::line::definition::Argument::*;
use crate::line::definition::{ALL_FORMATS, Section, command};
use crate::print::Format::*;
use crate::tool::Tool;

pub(super) const HEALTH: Section = Section {
    task: "Check a cluster",
    commands: &[
        command("status", |c| status::status(c).boxed()).about("Shows the cluster's state and its members").of(OWN),
        command("doctor", |c| doctor::doctor(c).boxed())
            .about("Checks the cluster for problems and suggests fixes")
            .usage("[options]")
            .example("doctor --backups /var/backups/etcd")
            .flags(doctor::FLAGS)
            .formats(&[Json, Simple, Table])
            .of(OWN),
        command("top", |c| top::top(c).boxed())
            .about("Shows the clients and prefixes with the most calls, bytes and server time")
            .usage("[options] [prefix]")
            .example("top /registry/ --depth 1 --sort sent")
            .flags(top::FLAGS)
            .completes(&[Key])
            .bytes_from(0)
            .formats(&[Json, Simple])
            .of(OWN),
        command("endpoint hashkv", |c| endpoint::hash(c).boxed())
            .at_most(0)
            .about("Shows a hash of each endpoint's key-value history")
            .example("endpoint hashkv --cluster")
            .flags(endpoint::HASH_FLAGS)
            .formats(&[Fields, Json, Simple, Table]),
        command("endpoint health", |c| endpoint::health(c).boxed())
            .at_most(0)
            .about("Checks the health of each endpoint")
            .example("endpoint health --cluster")
            .flags(endpoint::CLUSTER_FLAGS)
            .formats(&[Fields, Json, Simple, Table]),
        command("endpoint metrics", |c| endpoint::metrics(c).boxed())
            .at_most(0)
            .about("Shows each endpoint's Prometheus metrics")
            .flags(endpoint::CLUSTER_FLAGS),
        command("endpoint status", |c| endpoint::status(c).boxed())
            .at_most(0)
            .about("Shows the status of each endpoint")
            .example("endpoint status --cluster -w table")
            .flags(endpoint::CLUSTER_FLAGS)
            .formats(&[Fields, Json, Simple, Table]),
        command("alarm disarm", |c| maintenance::disarm(c).boxed()).destructive().about("Clears all alarms"),
        command("alarm list", |c| maintenance::alarms(c).boxed()).about("Lists active alarms"),
    ],
};

pub(super) const SPACE: Section = Section {
    task: "Manage space",
    commands: &[
        command("usage", |c| usage::usage(c).boxed())
            .about("Shows which prefixes and keys use the storage quota")
            .usage("[options] [prefix]")
            .example("usage /registry/ --depth 1")
            .flags(usage::FLAGS)
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("quota set", |c| quota::set(c).boxed())
            .destructive()
            .about("Limits the space that the keys below a prefix can use")
            .usage("[options] <prefix> <size>")
            .example("quota set /registry/ 500MiB --each")
            .flags(quota::FLAGS)
            .completes(&[Key])
            .formats(&[Simple])
            .bytes_from(0)
            .of(OWN),
        command("quota list", |c| quota::list(c).boxed())
            .about("Lists the prefix quotas with their usage")
            .formats(&[Json, Simple])
            .of(OWN),
        command("quota remove", |c| quota::remove(c).boxed())
            .destructive()
            .about("Removes a prefix quota")
            .usage("[options] <prefix>")
            .example("quota remove /registry/ --each")
            .flags(quota::FLAGS)
            .completes(&[Key])
            .formats(&[Simple])
            .bytes_from(0)
            .of(OWN),
        command("reclaim", |c| reclaim::reclaim(c).boxed())
            .strict_values()
            .destructive()
            .about("Discards all history, frees its space, and waits until every member accepts puts")
            .usage("[options]")
            .example("reclaim --dry-run")
            .flags(reclaim::FLAGS)
            .formats(&[Simple])
            .of(OWN),
        command("compaction", |c| maintenance::compaction(c).boxed())
            .destructive()
            .about("Discards the history before a revision")
            .usage("[options] <revision>")
            .example("compaction 1000")
            .flags(maintenance::COMPACTION_FLAGS),
        command("defrag", |c| offline::defrag_anywhere(c).boxed())
            .at_most(0)
            .destructive()
            .about("Defragments members to release unused disk space")
            .example("defrag --cluster")
            .flags(offline::DEFRAG_ANYWHERE_FLAGS),
        command("defrag", |c| ready(offline::defrag(c)).boxed())
            .about("Defragments a stopped member's data directory")
            .example("defrag --data-dir m1.etcd")
            .flags(offline::DEFRAG_FLAGS)
            .of(&[Tool::Etcdutl]),
    ],
};

pub(super) const MEMBERS: Section = Section {
    task: "Change a cluster",
    commands: &[
        command("member add", |c| member::add(c).boxed())
            .destructive()
            .about("Adds a member")
            .usage("<memberName> [options]")
            .example("member add m4 --peer-urls=http://10.0.0.4:2380")
            .flags(member::ADD_FLAGS)
            .formats(&[Json, Protobuf, Simple]),
        command("member can-stop", |c| member_quorum::can_stop(c).boxed())
            .about("Checks that the cluster keeps a quorum without a member")
            .usage("<member name or ID> [options]")
            .example("member can-stop m1")
            .notes(member_quorum::CAN_STOP_NOTES)
            .flags(member_quorum::CAN_STOP_FLAGS)
            .completes(&[Member])
            .formats(&[Simple])
            .of(OWN),
        command("member list", |c| member::list(c).boxed())
            .at_most(0)
            .about("Lists all members")
            .example("member list -w table")
            .flags(member::LIST_FLAGS)
            .formats(ALL_FORMATS),
        command("member promote", |c| member::promote(c).boxed())
            .destructive()
            .about("Promotes a learner to a voting member")
            .usage("<member name or ID>")
            .example("member promote m4")
            .completes(&[Member])
            .formats(&[Json, Protobuf, Simple]),
        command("member remove", |c| member::remove(c).boxed())
            .destructive()
            .about("Removes a member")
            .usage("<member name or ID>")
            .example("member remove 8211f1d0f64f3269")
            .flags(member::REMOVE_FLAGS)
            .etcdctl_flags(&[])
            .completes(&[Member])
            .formats(&[Json, Protobuf, Simple]),
        command("member update", |c| member::update(c).boxed())
            .destructive()
            .about("Changes a member's peer URLs")
            .usage("<member name or ID> [options]")
            .example("member update m4 --peer-urls=http://10.0.0.4:2380")
            .flags(member::UPDATE_FLAGS)
            .completes(&[Member])
            .formats(&[Json, Protobuf, Simple]),
        command("move-leader", |c| move_leader::move_leader(c).boxed())
            .destructive()
            .about("Transfers leadership to another member")
            .usage("<member name or ID>")
            .example("move-leader m2")
            .completes(&[Member])
            .formats(&[Json, Protobuf, Simple]),
        command("config show", |c| config::show::show(c).boxed())
            .about("Shows the flags of all members side by side, and marks their differences")
            .usage("[options]")
            .example("config show --all")
            .flags(config::show::FLAGS)
            .formats(&[Json, Simple])
            .of(OWN),
        command("config set", |c| config::set::set(c).boxed())
            .destructive()
            .about("Changes the quota or the retention on all members, without a restart")
            .usage("[options] <name>=<value>...")
            .example("config set quota-backend-bytes=8GiB auto-compaction-retention=1h")
            .flags(config::set::FLAGS)
            .formats(&[Simple])
            .of(OWN),
        command("config unset", |c| config::set::unset(c).boxed())
            .destructive()
            .about("Returns the quota or the retention to the members' flags")
            .usage("[options] <name>...")
            .example("config unset quota-backend-bytes")
            .flags(config::set::FLAGS)
            .formats(&[Simple])
            .of(OWN),
        command("upgrade finalize", |c| upgrade::finalize(c).boxed())
            .destructive()
            .about("Enables the features of the new version, which prevents a rollback")
            .formats(&[Json, Simple])
            .of(OWN),
        command("migrate", |c| ready(offline::migrate(c)).boxed())
            .at_most(0)
            .about("Migrates an etcd data directory to another storage version")
            .example("migrate --data-dir m1.etcd --target-version 3.6")
            .flags(offline::MIGRATE_FLAGS)
            .completes(&[Subcommand])
            .of(OFFLINE)
            .not_in_overview(),
        command("migrate status", |c| migrate::status(c).boxed())
            .about("Shows the progress of a migration from etcd, its next step and the way back")
            .usage("[options]")
            .flags(migrate::FLAGS)
            .formats(&[Json, Simple, Table])
            .of(OWN),
        command("downgrade cancel", |c| maintenance::downgrade(c, Cancel).boxed())
            .at_most(0)
            .about("Cancels a cluster downgrade")
            .formats(&[Json, Protobuf, Simple])
            .not_in_overview(),
        command("downgrade enable", |c| maintenance::downgrade(c, Enable).boxed())
            .destructive()
            .about("Starts a cluster downgrade")
            .usage("<TARGET_VERSION>")
            .example("downgrade enable 3.6")
            .formats(&[Json, Protobuf, Simple])
            .not_in_overview(),
        command("downgrade validate", |c| maintenance::downgrade(c, Validate).boxed())
            .about("Checks whether the cluster can be downgraded")
            .usage("<TARGET_VERSION>")
            .example("downgrade validate 3.6")
            .formats(&[Json, Protobuf, Simple])
            .not_in_overview(),
        command("kubernetes download", |c| ready(kubernetes::download(c)).boxed())
            .about("Verifies a snapshot file and writes it to stdout, to copy it out of a pod")
            .usage("<filename>")
            .example("kubernetes download /backups/backup.db")
            .completes(&[File])
            .of(OWN)
            .not_in_overview(),
        command("kubernetes scale", |c| kubernetes::scale(c).boxed())
            .destructive()
            .about("Adds or removes the members and pods of the Helm chart's StatefulSet")
            .usage("<statefulset> [options]")
            .example("kubernetes scale quorate --domain quorate-members.default.svc --replicas 5")
            .flags(kubernetes::SCALE_FLAGS)
            .of(OWN)
            .not_in_overview(),
        command("kubernetes start", |c| kubernetes::start(c).boxed())
            .about("Starts the member in a pod of the Helm chart's StatefulSet")
            .usage("<pod> [options] -- <server> [server flags]")
            .example("kubernetes start quorate-0 --domain quorate-members.default.svc -- quorate")
            .flags(kubernetes::START_FLAGS)
            .of(OWN)
            .not_in_overview(),
    ],
};

pub(super) const TESTS: Section = Section {
    task: "Test a cluster",
    commands: &[
        command("check datascale", |c| check::datascale(c).boxed())
            .at_most(0)
            .destructive()
            .about("Measures a server's memory usage for a given number of keys")
            .usage("[options]")
            .example("check datascale --load m")
            .flags(check::DATASCALE_FLAGS),
        command("check perf", |c| check::perf(c).boxed())
            .at_most(0)
            .destructive()
            .about("Checks the cluster's write throughput and latency for 60 seconds")
            .usage("[options]")
            .example("check perf --load m")
            .flags(check::PERF_FLAGS),
        command("fault", |c| fault::fault(c).boxed())
            .about("Starts, stops or waits for a fault in the cluster of quorate dev")
            .usage("<start|stop|wait> <name> [options]")
            .example("fault start outage --duration 30s")
            .flags(fault::FLAGS)
            .completes(&[OneOf(fault::ACTIONS), OneOf(fault::NAMES)])
            .formats(&[Json, Simple])
            .of(OWN),
    ],
};
