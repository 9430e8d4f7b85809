//! The table of commands. A row defines a command's parsing, handler, `--help`, shell completion and entry in
//! `docs/reference/quoratectl-commands.md`.

use std::future::ready;

use futures_util::FutureExt as _;
use quorate_api::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};
use tokio::task::block_in_place;

use super::*;
use crate::line::definition::Argument::*;
use crate::line::definition::Section::*;
use crate::line::definition::{self, ALL_FORMATS, Group, command};
use crate::line::{Command, Program};
use crate::print::Format::*;
use crate::tool::Tool;

const ALL: &[Tool] = &[Tool::Etcdctl, Tool::Etcdutl, Tool::Quoratectl];
const OFFLINE: &[Tool] = &[Tool::Etcdutl, Tool::Quoratectl];
const OWN: &[Tool] = &[Tool::Quoratectl];

static TABLE: definition::Table =
    definition::Table { commands: COMMANDS, groups: GROUPS, etcdutl_flags: offline::GLOBAL_FLAGS };

/// Returns the program that was started under `name`.
#[must_use]
pub fn program(name: &str) -> Program {
    Program::new(name, &TABLE)
}

/// The commands of all three programs. Help and suggestions list their first words in this order, which is etcdctl's.
const COMMANDS: &[Command] = &[
    command(Keys, "get", |c| kv::get(c).boxed())
        .at_most(2)
        .about("Reads a key or a range of keys")
        .usage("[options] <key> [range_end]")
        .example("get --prefix app/")
        .flags(kv::GET_COMMAND_FLAGS)
        .completes(&[Key, Key])
        .bytes_from(0),
    command(Keys, "put", |c| put::put(c).boxed())
        .at_most(2)
        .destructive()
        .about("Writes a key, reading the value from stdin if it is omitted")
        .usage("[options] <key> <value>")
        .example("put app/color green")
        .notes(put::NOTES)
        .flags(put::FLAGS)
        .etcdctl_flags(kv::PUT_FLAGS)
        .completes(&[Key])
        .bytes_from(0),
    command(Keys, "del", |c| kv::del(c).boxed())
        .strict_values()
        .destructive()
        .about("Deletes a key or a range of keys")
        .usage("[options] <key> [range_end]")
        .example("del --prefix app/")
        .flags(kv::DEL_OWN_FLAGS)
        .etcdctl_flags(kv::DEL_COMMAND_FLAGS)
        .completes(&[Key, Key])
        .bytes_from(0),
    command(Keys, "txn", |c| txn::txn(c).boxed())
        .destructive()
        .about("Runs a transaction read from stdin")
        .usage("[options]")
        .example("txn --interactive")
        .notes(txn::NOTES)
        .flags(txn::FLAGS),
    command(Keys, "compaction", |c| maintenance::compaction(c).boxed())
        .destructive()
        .about("Discards the history before a revision")
        .usage("[options] <revision>")
        .example("compaction 1000")
        .flags(maintenance::COMPACTION_FLAGS),
    command(Cluster, "alarm disarm", |c| maintenance::disarm(c).boxed()).destructive().about("Clears all alarms"),
    command(Cluster, "alarm list", |c| maintenance::alarms(c).boxed()).about("Lists active alarms"),
    command(Cluster, "defrag", |c| offline::defrag_anywhere(c).boxed())
        .at_most(0)
        .destructive()
        .about("Defragments members to release unused disk space")
        .example("defrag --cluster")
        .flags(offline::DEFRAG_ANYWHERE_FLAGS),
    command(Cluster, "defrag", |c| ready(offline::defrag(c)).boxed())
        .about("Defragments a stopped member's data directory")
        .example("defrag --data-dir m1.etcd")
        .flags(offline::DEFRAG_FLAGS)
        .of(&[Tool::Etcdutl]),
    command(Cluster, "endpoint hashkv", |c| endpoint::hash(c).boxed())
        .at_most(0)
        .about("Shows a hash of each endpoint's key-value history")
        .example("endpoint hashkv --cluster")
        .flags(endpoint::HASH_FLAGS)
        .formats(&[Fields, Json, Simple, Table]),
    command(Cluster, "endpoint health", |c| endpoint::health(c).boxed())
        .at_most(0)
        .about("Checks the health of each endpoint")
        .example("endpoint health --cluster")
        .flags(endpoint::CLUSTER_FLAGS)
        .formats(&[Fields, Json, Simple, Table]),
    command(Cluster, "endpoint metrics", |c| endpoint::metrics(c).boxed())
        .at_most(0)
        .about("Shows each endpoint's Prometheus metrics")
        .flags(endpoint::CLUSTER_FLAGS),
    command(Cluster, "endpoint status", |c| endpoint::status(c).boxed())
        .at_most(0)
        .about("Shows the status of each endpoint")
        .example("endpoint status --cluster -w table")
        .flags(endpoint::CLUSTER_FLAGS)
        .formats(&[Fields, Json, Simple, Table]),
    command(Cluster, "move-leader", |c| move_leader::move_leader(c).boxed())
        .destructive()
        .about("Transfers leadership to another member")
        .usage("<member name or ID>")
        .example("move-leader m2")
        .completes(&[Member])
        .formats(&[Json, Protobuf, Simple]),
    command(Keys, "watch", |c| watch::watch(c).boxed())
        .at_most(2)
        .about("Watches a key or a range of keys for changes")
        .usage("[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]")
        .example("watch --prefix app/")
        .flags(watch::COMMAND_FLAGS)
        .completes(&[Key, Key, Exec])
        .bytes_from(0),
    command(Keys, "edit", |c| edit::edit(c).boxed())
        .destructive()
        .about("Changes a key's value in your editor")
        .usage("<key>")
        .example("edit app/config.json")
        .notes(edit::NOTES)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Keys, "ls", |c| ls::ls(c).boxed())
        .about("Lists one level of keys below a prefix, with the number of keys in each")
        .usage("[prefix] [options]")
        .example("ls /registry/")
        .flags(ls::FLAGS)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Keys, "export", |c| ready(block_in_place(|| transfer::export::export(c))).boxed())
        .about("Writes the keys with a prefix as text, at one revision")
        .usage("<prefix> [options]")
        .example("export app/ --output app.jsonl")
        .flags(transfer::export::FLAGS)
        .strict_values()
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Keys, "import", |c| transfer::import::import(c).boxed())
        .destructive()
        .about("Writes the keys from the output of export or of get -w json (- for stdin)")
        .usage("<filename> [options]")
        .example("import app.jsonl --dest-prefix staging/ --dry-run")
        .flags(transfer::import::FLAGS)
        .prompt(transfer::import::prompt)
        .strict_values()
        .completes(&[File])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Keys, "history", |c| changes::history(c).boxed())
        .about("Lists the changes of a key, with their revisions")
        .usage("<key> [options]")
        .example("history app/color")
        .flags(changes::HISTORY_FLAGS)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Keys, "diff", |c| changes::diff(c).boxed())
        .about("Compares the keys with a prefix before and after a range of revisions")
        .usage("<prefix> [options]")
        .example("diff app/ --revisions 120..135")
        .flags(changes::DIFF_FLAGS)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Keys, "undo", |c| undo::undo(c).boxed())
        .strict_values()
        .destructive()
        .about("Reverses the changes that a range of revisions made to a prefix")
        .usage("<prefix> --revisions <A..B> [options]")
        .example("undo app/ --revisions 120..135 --apply")
        .flags(undo::FLAGS)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Utility, "version", |c| ready(help::version(&c.program)).boxed())
        .at_most(0)
        .about("Shows version information")
        .of(ALL),
    command(Keys, "lease grant", |c| lease::grant(c).boxed())
        .about("Creates a lease")
        .usage("<ttl>")
        .example("lease grant 60"),
    command(Keys, "lease keep-alive", |c| lease::keep_alive(c).boxed())
        .about("Renews a lease until interrupted")
        .usage("[options] <leaseID>")
        .example("lease keep-alive 32695410dcc0ca06")
        .flags(lease::KEEP_ALIVE_FLAGS)
        .completes(&[Lease]),
    command(Keys, "lease list", |c| lease::list(c).boxed()).at_most(0).about("Lists all leases"),
    command(Keys, "lease revoke", |c| lease::revoke(c).boxed())
        .destructive()
        .about("Revokes a lease and deletes its keys")
        .usage("<leaseID>")
        .example("lease revoke 32695410dcc0ca06")
        .completes(&[Lease]),
    command(Keys, "lease timetolive", |c| lease::time_to_live(c).boxed())
        .about("Shows the remaining time to live (TTL) of a lease")
        .usage("<leaseID> [options]")
        .example("lease timetolive 32695410dcc0ca06 --keys")
        .flags(lease::TIME_TO_LIVE_FLAGS)
        .completes(&[Lease]),
    command(Cluster, "member add", |c| member::add(c).boxed())
        .destructive()
        .about("Adds a member")
        .usage("<memberName> [options]")
        .example("member add m4 --peer-urls=http://10.0.0.4:2380")
        .flags(member::ADD_FLAGS)
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "member can-stop", |c| member_quorum::can_stop(c).boxed())
        .about("Checks that the cluster keeps a quorum without a member")
        .usage("<member name or ID> [options]")
        .example("member can-stop m1")
        .notes(member_quorum::CAN_STOP_NOTES)
        .flags(member_quorum::CAN_STOP_FLAGS)
        .completes(&[Member])
        .formats(&[Simple])
        .of(OWN),
    command(Cluster, "member list", |c| member::list(c).boxed())
        .at_most(0)
        .about("Lists all members")
        .example("member list -w table")
        .flags(member::LIST_FLAGS)
        .formats(ALL_FORMATS),
    command(Cluster, "member promote", |c| member::promote(c).boxed())
        .destructive()
        .about("Promotes a learner to a voting member")
        .usage("<member name or ID>")
        .example("member promote m4")
        .completes(&[Member])
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "member remove", |c| member::remove(c).boxed())
        .destructive()
        .about("Removes a member")
        .usage("<member name or ID>")
        .example("member remove 8211f1d0f64f3269")
        .flags(member::REMOVE_FLAGS)
        .etcdctl_flags(&[])
        .completes(&[Member])
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "member update", |c| member::update(c).boxed())
        .destructive()
        .about("Changes a member's peer URLs")
        .usage("<member name or ID> [options]")
        .example("member update m4 --peer-urls=http://10.0.0.4:2380")
        .flags(member::UPDATE_FLAGS)
        .completes(&[Member])
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "snapshot export", |c| ready(export::export(c)).boxed())
        .about("Writes a snapshot file from a stopped member's data")
        .usage("<data directory> <filename> [options]")
        .example("snapshot export m1.etcd backup.db")
        .flags(export::FLAGS)
        .completes(&[File, File])
        .of(OWN),
    command(Cluster, "snapshot restore", |c| snapshot::restore(c).boxed())
        .about("Creates a member's data directory from a snapshot or from etcd's data")
        .usage("[options] <filename>")
        .example("snapshot restore backup.db --data-dir m1.etcd")
        .flags(snapshot::RESTORE_FLAGS)
        .completes(&[File])
        .of(ALL),
    command(Cluster, "snapshot save", |c| backup::save(c).boxed())
        .about("Saves a snapshot of one member's data, once or on a schedule")
        .usage("<filename> | <directory> --every <interval>")
        .example("snapshot save backup.db")
        .flags(backup::FLAGS)
        .prompt(backup::prompt)
        .completes(&[File]),
    command(Cluster, "snapshot status", |c| ready(snapshot::status(c)).boxed())
        .about("Shows the hash, revision, key count and size of a snapshot file")
        .usage("<filename>")
        .example("snapshot status backup.db -w table")
        .flags(snapshot::STATUS_FLAGS)
        .completes(&[File])
        .formats(&[Fields, Json, Simple, Table])
        .of(ALL),
    command(Cluster, "restore", |c| restore::restore(c).boxed())
        .strict_values()
        .destructive()
        .about("Replaces the data of a running cluster with a backup or an archived state")
        .usage("<filename or archive URL> [options]")
        .example("restore backup.db")
        .flags(restore::FLAGS)
        .prompt(restore::prompt)
        .completes(&[File])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive base", |c| archive::base(c).boxed())
        .about("Makes the leader store a full copy in the archive now")
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive check", |c| archive::check(c).boxed())
        .about("Tests whether members could archive to a directory or bucket")
        .usage("<directory or URL> [options]")
        .example("archive check /mnt/archive")
        .flags(archive::CHECK_FLAGS)
        .completes(&[File])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive end-encryption", |c| archive::end_encryption(c).boxed())
        .destructive()
        .about("Stops encrypting the archive, once no voter has --archive-recipients")
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive expire", |c| archive::expire(c).boxed())
        .destructive()
        .about("Makes the leader delete the archive's expired objects now")
        .flags(archive::EXPIRE_FLAGS)
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive export", |c| ready(block_in_place(|| archive::export(c))).boxed())
        .about("Writes a snapshot file of an archived revision or time")
        .usage("<directory or URL> <filename> [options]")
        .example("archive export /mnt/archive backup.db --time 2026-03-04T14:05:00Z")
        .flags(archive::EXPORT_FLAGS)
        .completes(&[File, File])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "archive list", |c| ready(block_in_place(|| archive::list(c))).boxed())
        .about("Lists the revisions and times that an archive can restore")
        .usage("<directory or URL> [options]")
        .example("archive list /mnt/archive")
        .flags(archive::INSPECT_FLAGS)
        .completes(&[File])
        .formats(&[Fields, Json, Simple, Table])
        .of(OWN),
    command(Cluster, "archive verify", |c| ready(block_in_place(|| archive::verify(c))).boxed())
        .about("Replays an archive to check it for damage and gaps")
        .usage("<directory or URL> [options]")
        .example("archive verify /mnt/archive")
        .flags(archive::VERIFY_FLAGS)
        .completes(&[File])
        .formats(&[Fields, Json, Simple, Table])
        .of(OWN),
    command(Cluster, "survivor compare", |c| ready(survivor::compare(c)).boxed())
        .about("Names the stopped member that has the latest data")
        .usage("<report or data directory>...")
        .example("survivor compare m1.json m2.json")
        .flags(survivor::COMPARE_FLAGS)
        .completes(&[Files])
        .formats(&[Json, Simple, Table])
        .of(OWN),
    command(Cluster, "survivor report", |c| ready(survivor::report(c)).boxed())
        .about("Summarizes a stopped member's data for survivor compare")
        .usage("<data directory> [options]")
        .example("survivor report m1.etcd")
        .flags(survivor::REPORT_FLAGS)
        .completes(&[File])
        .of(OWN),
    command(Cluster, "hashkv", |c| ready(offline::hash(c)).boxed())
        .about("Shows a hash of the key-value history in a snapshot file")
        .usage("<filename>")
        .example("hashkv backup.db")
        .flags(offline::HASH_FLAGS)
        .completes(&[File])
        .formats(&[Fields, Json, Simple, Table])
        .of(OFFLINE),
    command(Cluster, "migrate", |c| ready(offline::migrate(c)).boxed())
        .at_most(0)
        .about("Migrates an etcd data directory to another storage version")
        .example("migrate --data-dir m1.etcd --target-version 3.6")
        .flags(offline::MIGRATE_FLAGS)
        .completes(&[Subcommand])
        .of(OFFLINE),
    command(Cluster, "migrate status", |c| migrate::status(c).boxed())
        .about("Shows the progress of a migration from etcd, its next step and the way back")
        .usage("[options]")
        .flags(migrate::FLAGS)
        .formats(&[Json, Simple, Table])
        .of(OWN),
    command(Cluster, "top", |c| top::top(c).boxed())
        .about("Shows the clients and prefixes with the most calls, bytes and server time")
        .usage("[options] [prefix]")
        .example("top /registry/ --depth 1 --sort sent")
        .flags(top::FLAGS)
        .completes(&[Key])
        .bytes_from(0)
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "upgrade finalize", |c| upgrade::finalize(c).boxed())
        .destructive()
        .about("Enables the features of the new version, which prevents a rollback")
        .formats(&[Json, Simple])
        .of(OWN),
    command(Utility, "make-mirror", |c| mirror::mirror(c).boxed())
        .destructive()
        .strict_values()
        .about("Mirrors keys to another cluster until interrupted")
        .usage("[options] <destination>")
        .example("make-mirror --prefix app/ 10.1.0.1:2379")
        .flags(mirror::FLAGS),
    command(Concurrency, "lock", |c| lock::lock(c).boxed())
        .about("Acquires a lock and holds it until interrupted, or while a command runs")
        .usage("<lockname> [exec-command arg1 arg2 ...]")
        .example("lock backup -- ./backup.sh")
        .flags(lock::LOCK_OWN_FLAGS)
        .etcdctl_flags(lock::LOCK_FLAGS)
        .completes(&[Exec])
        .bytes_from(0),
    command(Concurrency, "elect", |c| lock::elect(c).boxed())
        .about("Campaigns in a leader election, or observes one")
        .usage("<election-name> [proposal]")
        .example("elect scheduler host-1")
        .flags(lock::ELECT_FLAGS)
        .bytes_from(0),
    command(Authentication, "auth disable", |c| auth::disable(c).boxed())
        .destructive()
        .about("Disables authentication")
        .example("--user root auth disable"),
    command(Authentication, "auth enable", |c| auth::enable(c).boxed()).destructive().about("Enables authentication"),
    command(Authentication, "auth status", |c| auth::status(c).boxed())
        .about("Shows whether authentication is enabled")
        .formats(&[Json, Protobuf, Simple]),
    command(Authentication, "user add", |c| user::add(c).boxed())
        .about("Adds a user")
        .usage("<user name or user:password> [options]")
        .example("user add ann")
        .flags(user::ADD_FLAGS),
    command(Authentication, "user delete", |c| user::delete(c).boxed())
        .destructive()
        .about("Deletes a user")
        .usage("<user name>")
        .example("user delete ann")
        .completes(&[User]),
    command(Authentication, "user get", |c| user::get(c).boxed())
        .about("Shows a user's roles")
        .usage("<user name> [options]")
        .example("user get ann --detail")
        .flags(user::GET_FLAGS)
        .completes(&[User])
        .formats(&[Json, Protobuf, Simple]),
    command(Authentication, "user grant-role", |c| user::grant_role(c).boxed())
        .about("Grants a role to a user")
        .usage("<user name> <role name>")
        .example("user grant-role ann reader")
        .completes(&[User, Role]),
    command(Authentication, "user list", |c| user::list(c).boxed())
        .about("Lists all users")
        .formats(&[Json, Protobuf, Simple]),
    command(Authentication, "user passwd", |c| user::passwd(c).boxed())
        .destructive()
        .about("Changes a user's password")
        .usage("<user name> [options]")
        .example("user passwd ann")
        .flags(user::PASSWD_FLAGS)
        .completes(&[User]),
    command(Authentication, "user revoke-role", |c| user::revoke_role(c).boxed())
        .destructive()
        .about("Revokes a role from a user")
        .usage("<user name> <role name>")
        .example("user revoke-role ann reader")
        .completes(&[User, GrantedRole]),
    command(Authentication, "role add", |c| role::add(c).boxed())
        .about("Adds a role")
        .usage("<role name>")
        .example("role add reader"),
    command(Authentication, "role delete", |c| role::delete(c).boxed())
        .destructive()
        .about("Deletes a role")
        .usage("<role name>")
        .example("role delete reader")
        .completes(&[Role]),
    command(Authentication, "role get", |c| role::get(c).boxed())
        .about("Shows a role's permissions")
        .usage("<role name>")
        .example("role get reader")
        .completes(&[Role]),
    command(Authentication, "role grant-permission", |c| role::grant_permission(c).boxed())
        .at_most(4)
        .about("Grants a role access to a key or a range of keys")
        .usage("[options] <role name> <permission type> <key> [endkey]")
        .example("role grant-permission --prefix reader read app/")
        .flags(role::GRANT_FLAGS)
        .completes(&[Role, OneOf(&["read", "readwrite", "write"]), Key, Key])
        .bytes_from(1),
    command(Authentication, "role list", |c| role::list(c).boxed()).about("Lists all roles"),
    command(Authentication, "role revoke-permission", |c| role::revoke_permission(c).boxed())
        .at_most(3)
        .destructive()
        .about("Revokes a permission from a role")
        .usage("<role name> <key> [endkey]")
        .example("role revoke-permission --prefix reader app/")
        .flags(role::RANGE_FLAGS)
        .completes(&[Role, Key, Key])
        .bytes_from(1),
    command(Authentication, "cert create", |c| ready(cert::create::run(c)).boxed())
        .about("Creates certificates for members and clients, and their certificate authorities (CAs)")
        .usage("<directory> [<member name>=<host>,...]... [options]")
        .example("cert create pki m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root")
        .flags(cert::create::FLAGS)
        .completes(&[File])
        .of(OWN),
    command(Authentication, "cert inspect", |c| ready(cert::inspect::run(c)).boxed())
        .about("Shows certificates, and checks their expiry, chains and keys")
        .usage("<file or directory>...")
        .example("cert inspect pki -w table")
        .completes(&[Files])
        .formats(&[Json, Simple, Table])
        .of(OWN),
    command(Authentication, "cert renew", |c| ready(cert::renew::run(c)).boxed())
        .about("Renews certificates in place, and keeps their keys")
        .usage("<directory with the CA> [file or directory]... [options]")
        .example("cert renew pki")
        .flags(cert::renew::FLAGS)
        .completes(&[Files])
        .of(OWN),
    command(Cluster, "status", |c| status::status(c).boxed())
        .about("Shows the cluster's state and its members")
        .of(OWN),
    command(Cluster, "doctor", |c| doctor::doctor(c).boxed())
        .about("Checks the cluster for problems and suggests fixes")
        .usage("[options]")
        .example("doctor --backups /var/backups/etcd")
        .flags(doctor::FLAGS)
        .formats(&[Json, Simple, Table])
        .of(OWN),
    command(Cluster, "usage", |c| usage::usage(c).boxed())
        .about("Shows which prefixes and keys use the storage quota")
        .usage("[options] [prefix]")
        .example("usage /registry/ --depth 1")
        .flags(usage::FLAGS)
        .completes(&[Key])
        .formats(&[Json, Simple])
        .bytes_from(0)
        .of(OWN),
    command(Cluster, "quota set", |c| quota::set(c).boxed())
        .destructive()
        .about("Limits the space that the keys below a prefix can use")
        .usage("[options] <prefix> <size>")
        .example("quota set /registry/ 500MiB --each")
        .flags(quota::FLAGS)
        .completes(&[Key])
        .formats(&[Simple])
        .bytes_from(0)
        .of(OWN),
    command(Cluster, "quota list", |c| quota::list(c).boxed())
        .about("Lists the prefix quotas with their usage")
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "quota remove", |c| quota::remove(c).boxed())
        .destructive()
        .about("Removes a prefix quota")
        .usage("[options] <prefix>")
        .example("quota remove /registry/ --each")
        .flags(quota::FLAGS)
        .completes(&[Key])
        .formats(&[Simple])
        .bytes_from(0)
        .of(OWN),
    command(Cluster, "config show", |c| config::show::show(c).boxed())
        .about("Shows the flags of all members side by side, and marks their differences")
        .usage("[options]")
        .example("config show --all")
        .flags(config::show::FLAGS)
        .formats(&[Json, Simple])
        .of(OWN),
    command(Cluster, "config set", |c| config::set::set(c).boxed())
        .destructive()
        .about("Changes the quota or the retention on all members, without a restart")
        .usage("[options] <name>=<value>...")
        .example("config set quota-backend-bytes=8GiB auto-compaction-retention=1h")
        .flags(config::set::FLAGS)
        .formats(&[Simple])
        .of(OWN),
    command(Cluster, "config unset", |c| config::set::unset(c).boxed())
        .destructive()
        .about("Returns the quota or the retention to the members' flags")
        .usage("[options] <name>...")
        .example("config unset quota-backend-bytes")
        .flags(config::set::FLAGS)
        .formats(&[Simple])
        .of(OWN),
    command(Cluster, "reclaim", |c| reclaim::reclaim(c).boxed())
        .strict_values()
        .destructive()
        .about("Discards all history, frees its space, and waits until every member accepts puts")
        .usage("[options]")
        .example("reclaim --dry-run")
        .flags(reclaim::FLAGS)
        .formats(&[Simple])
        .of(OWN),
    command(Utility, "check datascale", |c| check::datascale(c).boxed())
        .at_most(0)
        .destructive()
        .about("Measures a server's memory usage for a given number of keys")
        .usage("[options]")
        .example("check datascale --load m")
        .flags(check::DATASCALE_FLAGS),
    command(Utility, "check perf", |c| check::perf(c).boxed())
        .at_most(0)
        .destructive()
        .about("Checks the cluster's write throughput and latency for 60 seconds")
        .usage("[options]")
        .example("check perf --load m")
        .flags(check::PERF_FLAGS),
    command(Utility, "completion", |c| ready(completion::completion(c)).boxed())
        .about("Prints a shell completion script")
        .epilogue(completion::installation)
        .usage("[bash|zsh|fish|powershell]")
        .example("completion bash")
        .completes(&[Shell])
        .of(ALL),
    command(Utility, "context delete", |c| ready(contexts::delete(c)).boxed())
        .about("Deletes a context")
        .usage("<name>")
        .example("context delete staging")
        .completes(&[ContextName])
        .formats(&[Simple])
        .of(OWN),
    command(Utility, "context list", |c| ready(contexts::list(c)).boxed())
        .about("Lists the contexts, and marks the current one")
        .formats(&[Json, Simple])
        .of(OWN),
    command(Utility, "context set", |c| ready(contexts::set(c)).boxed())
        .about("Saves global flags such as --endpoints, --cacert and --user in a context")
        .usage("<name> [options]")
        .example("context set prod --endpoints https://10.0.0.1:2379 --cacert ca.crt --user ann")
        .flags(contexts::SET_FLAGS)
        .completes(&[ContextName])
        .formats(&[Simple])
        .of(OWN),
    command(Utility, "context show", |c| ready(contexts::show(c)).boxed())
        .about("Shows the settings of a context, by default of the current one")
        .usage("[name]")
        .completes(&[ContextName])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Utility, "context update", |c| context_update::update(c).boxed())
        .about("Replaces the endpoints of a context with those of the cluster's current members")
        .usage("[name]")
        .completes(&[ContextName])
        .formats(&[Simple])
        .of(OWN),
    command(Utility, "context use", |c| ready(contexts::switch(c)).boxed())
        .about("Makes a context the current one")
        .usage("<name> | --none")
        .example("context use prod")
        .flags(contexts::USE_FLAGS)
        .completes(&[ContextName])
        .formats(&[Simple])
        .of(OWN),
    command(Cluster, "downgrade cancel", |c| maintenance::downgrade(c, Cancel).boxed())
        .at_most(0)
        .about("Cancels a cluster downgrade")
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "downgrade enable", |c| maintenance::downgrade(c, Enable).boxed())
        .destructive()
        .about("Starts a cluster downgrade")
        .usage("<TARGET_VERSION>")
        .example("downgrade enable 3.6")
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "downgrade validate", |c| maintenance::downgrade(c, Validate).boxed())
        .about("Checks whether the cluster can be downgraded")
        .usage("<TARGET_VERSION>")
        .example("downgrade validate 3.6")
        .formats(&[Json, Protobuf, Simple]),
    command(Cluster, "kubernetes download", |c| ready(kubernetes::download(c)).boxed())
        .about("Verifies a snapshot file and writes it to stdout, to copy it out of a pod")
        .usage("<filename>")
        .example("kubernetes download /backups/backup.db")
        .completes(&[File])
        .of(OWN),
    command(Cluster, "kubernetes scale", |c| kubernetes::scale(c).boxed())
        .destructive()
        .about("Adds or removes the members and pods of the Helm chart's StatefulSet")
        .usage("<statefulset> [options]")
        .example("kubernetes scale quorate --domain quorate-members.default.svc --replicas 5")
        .flags(kubernetes::SCALE_FLAGS)
        .of(OWN),
    command(Cluster, "kubernetes start", |c| kubernetes::start(c).boxed())
        .about("Starts the member in a pod of the Helm chart's StatefulSet")
        .usage("<pod> [options] -- <server> [server flags]")
        .example("kubernetes start quorate-0 --domain quorate-members.default.svc -- quorate")
        .flags(kubernetes::START_FLAGS)
        .of(OWN),
    command(Utility, "fault", |c| fault::fault(c).boxed())
        .about("Starts, stops or waits for a fault in the cluster of quorate dev")
        .usage("<start|stop|wait> <name> [options]")
        .example("fault start outage --duration 30s")
        .flags(fault::FLAGS)
        .completes(&[OneOf(fault::ACTIONS), OneOf(fault::NAMES)])
        .formats(&[Json, Simple])
        .of(OWN),
    command(Utility, "options", |c| ready(help::options(&c.program)).boxed())
        .at_most(0)
        .about("Lists the global flags"),
    command(Utility, "help", |c| ready(help::of(c)).boxed())
        .about("Shows help for a command")
        .usage("[command]")
        .example("help get")
        .completes(&[Topic])
        .of(ALL),
];

/// The first words that are not commands themselves.
const GROUPS: &[Group] = &[
    Group { name: "alarm", about: "Lists and clears alarms", flags: &[] },
    Group { name: "archive", about: "Manages, verifies and exports a continuous backup", flags: &[] },
    Group { name: "auth", about: "Enables and disables authentication", flags: &[] },
    Group { name: "cert", about: "Creates, renews and inspects TLS certificates", flags: &[] },
    Group { name: "check", about: "Runs load tests against the cluster", flags: &[] },
    Group { name: "config", about: "Shows and changes the settings of the members", flags: &[] },
    Group { name: "context", about: "Saves and switches between the connection settings of clusters", flags: &[] },
    Group { name: "downgrade", about: "Manages cluster downgrades", flags: &[] },
    Group { name: "endpoint", about: "Queries each endpoint individually", flags: endpoint::CLUSTER_FLAGS },
    Group { name: "kubernetes", about: "Runs a cluster for the Helm chart", flags: &[] },
    Group { name: "lease", about: "Grants, renews and revokes leases", flags: &[] },
    Group { name: "member", about: "Manages cluster membership", flags: &[] },
    Group { name: "quota", about: "Limits the space of key prefixes", flags: &[] },
    Group { name: "role", about: "Manages roles", flags: &[] },
    Group { name: "snapshot", about: "Saves, inspects and restores snapshots", flags: &[] },
    Group { name: "survivor", about: "Chooses the member to keep after a lost quorum", flags: &[] },
    Group { name: "upgrade", about: "Finalizes an upgrade of Quorate", flags: &[] },
    Group { name: "user", about: "Manages users", flags: &[] },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::flags::Args;
    use crate::global::GLOBAL_FLAGS;
    use crate::line::find::{Found, find};

    #[test]
    fn names_are_unique_and_the_rows_of_a_group_are_adjacent() {
        for program in ["etcdctl", "etcdutl", "quoratectl"].map(program) {
            let (mut names, mut words) = (BTreeSet::new(), BTreeSet::new());
            program.commands().for_each(|command| assert!(names.insert(command.name), "{}", command.name));
            program.first_words().for_each(|word| assert!(words.insert(word), "{word}"));
        }
    }

    #[test]
    fn every_command_is_described_and_its_example_runs_it() {
        let program = program("quoratectl");
        for command in COMMANDS {
            assert!(!command.about.is_empty(), "{} has no description", command.name);
            assert!(
                program
                    .heads()
                    .any(|head| head.first_word() == command.first_word() && head.section == command.section)
            );
            let takes_path = command.usage.contains("file") || command.usage.contains("directory");
            assert_eq!(command.arguments.iter().any(|it| matches!(it, File | Files)), takes_path, "{}", command.name);
            let words = command.example.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let (Found::Command(found), rest) = find(&program, words).unwrap() else { panic!("{}", command.example) };
            assert_eq!(found.name, command.name);
            Args::parse(command.flags.iter().chain(GLOBAL_FLAGS), &rest).unwrap();
        }
        for head in program.heads() {
            assert_eq!(
                program.group(head.first_word()).is_some(),
                head.name.contains(' '),
                "GROUPS is wrong for {}",
                head.name
            );
        }
    }
}
