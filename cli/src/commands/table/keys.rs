//! The commands for keys, their history, leases and locks.

use std::future::ready;

use futures_util::FutureExt as _;
use tokio::task::block_in_place;

use super::OWN;
use crate::commands::{changes, edit, kv, lease, lock, ls, mirror, put, transfer, txn, undo, watch};
use crate::line::definition::Argument::*;
use crate::line::definition::{Section, command};
use crate::print::Format::*;

pub(super) const KEYS: Section = Section {
    task: "Read and write keys",
    commands: &[
        command("get", |c| kv::get(c).boxed())
            .at_most(2)
            .about("Reads a key or a range of keys")
            .usage("[options] <key> [range_end]")
            .example("get --prefix app/")
            .flags(kv::GET_COMMAND_FLAGS)
            .completes(&[Key, Key])
            .bytes_from(0),
        command("put", |c| put::put(c).boxed())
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
        command("del", |c| kv::del(c).boxed())
            .strict_values()
            .destructive()
            .about("Deletes a key or a range of keys")
            .usage("[options] <key> [range_end]")
            .example("del --prefix app/")
            .flags(kv::DEL_OWN_FLAGS)
            .etcdctl_flags(kv::DEL_COMMAND_FLAGS)
            .completes(&[Key, Key])
            .bytes_from(0),
        command("mv", |c| transfer::mv::mv(c).boxed())
            .destructive()
            .about("Renames a key, or all keys with a prefix")
            .usage("<old> <new> [options]")
            .example("mv app/v1/ app/v2/")
            .notes(transfer::mv::NOTES)
            .flags(transfer::mv::FLAGS)
            .strict_values()
            .completes(&[Key, Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("ls", |c| ls::ls(c).boxed())
            .about("Lists one level of keys below a prefix, with the number of keys in each")
            .usage("[prefix] [options]")
            .example("ls /registry/")
            .flags(ls::FLAGS)
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("edit", |c| edit::edit(c).boxed())
            .destructive()
            .about("Changes a key's value in your editor")
            .usage("<key>")
            .example("edit app/config.json")
            .notes(edit::NOTES)
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("watch", |c| watch::watch(c).boxed())
            .at_most(2)
            .about("Watches a key or a range of keys for changes")
            .usage("[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]")
            .example("watch --prefix app/")
            .notes(watch::NOTES)
            .flags(watch::COMMAND_FLAGS)
            .completes(&[Key, Key, Exec])
            .bytes_from(0),
        command("txn", |c| txn::txn(c).boxed())
            .destructive()
            .about("Runs a transaction read from stdin")
            .usage("[options]")
            .example("txn --interactive")
            .notes(txn::NOTES)
            .flags(txn::FLAGS),
    ],
};

pub(super) const COPIES: Section = Section {
    task: "Copy keys",
    commands: &[
        command("export", |c| ready(block_in_place(|| transfer::export::export(c))).boxed())
            .about("Writes the keys with a prefix as text or as files, at one revision")
            .usage("<prefix> [options]")
            .example("export app/ --output app.jsonl")
            .notes(transfer::export::NOTES)
            .flags(transfer::export::FLAGS)
            .strict_values()
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("import", |c| transfer::import::import(c).boxed())
            .destructive()
            .about("Writes the keys of a directory, YAML, JSON, an export or another prefix")
            .usage("<file, directory or -> [options]")
            .example("import app.jsonl --dest-prefix staging/ --dry-run")
            .notes(transfer::import::NOTES)
            .flags(transfer::import::FLAGS)
            .prompt(transfer::import::prompt)
            .strict_values()
            .completes(&[File])
            .formats(&[Json, Simple])
            .of(OWN),
        command("make-mirror", |c| mirror::mirror(c).boxed())
            .destructive()
            .strict_values()
            .about("Mirrors keys to another cluster until interrupted")
            .usage("[options] <destination>")
            .example("make-mirror --prefix app/ 10.1.0.1:2379")
            .flags(mirror::FLAGS),
    ],
};

pub(super) const CHANGES: Section = Section {
    task: "Review and undo changes",
    commands: &[
        command("history", |c| changes::history(c).boxed())
            .about("Lists the changes of a key, with their revisions")
            .usage("<key> [options]")
            .example("history app/color")
            .flags(changes::HISTORY_FLAGS)
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("diff", |c| changes::diff(c).boxed())
            .about("Compares the keys with a prefix before and after a range of revisions")
            .usage("<prefix> [options]")
            .example("diff app/ --revisions 120..135")
            .flags(changes::DIFF_FLAGS)
            .completes(&[Key])
            .formats(&[Json, Simple])
            .bytes_from(0)
            .of(OWN),
        command("undo", |c| undo::undo(c).boxed())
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
    ],
};

pub(super) const COORDINATION: Section = Section {
    task: "Coordinate clients",
    commands: &[
        command("lease grant", |c| lease::grant(c).boxed())
            .about("Creates a lease")
            .usage("<ttl>")
            .example("lease grant 60"),
        command("lease keep-alive", |c| lease::keep_alive(c).boxed())
            .about("Renews a lease until interrupted")
            .usage("[options] <leaseID>")
            .example("lease keep-alive 32695410dcc0ca06")
            .flags(lease::KEEP_ALIVE_FLAGS)
            .completes(&[Lease]),
        command("lease list", |c| lease::list(c).boxed()).at_most(0).about("Lists all leases"),
        command("lease revoke", |c| lease::revoke(c).boxed())
            .destructive()
            .about("Revokes a lease and deletes its keys")
            .usage("<leaseID>")
            .example("lease revoke 32695410dcc0ca06")
            .completes(&[Lease]),
        command("lease timetolive", |c| lease::time_to_live(c).boxed())
            .about("Shows the remaining time to live (TTL) of a lease")
            .usage("<leaseID> [options]")
            .example("lease timetolive 32695410dcc0ca06 --keys")
            .flags(lease::TIME_TO_LIVE_FLAGS)
            .completes(&[Lease]),
        command("lock", |c| lock::lock(c).boxed())
            .about("Acquires a lock and holds it until interrupted, or while a command runs")
            .usage("<lockname> [exec-command arg1 arg2 ...]")
            .example("lock backup -- ./backup.sh")
            .flags(lock::LOCK_OWN_FLAGS)
            .etcdctl_flags(lock::LOCK_FLAGS)
            .completes(&[Exec])
            .bytes_from(0),
        command("elect", |c| lock::elect(c).boxed())
            .about("Campaigns in a leader election, or observes one")
            .usage("<election-name> [proposal]")
            .example("elect scheduler host-1")
            .flags(lock::ELECT_FLAGS)
            .bytes_from(0),
    ],
};
