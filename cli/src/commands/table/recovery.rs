//! The commands for backups and recoveries.

use std::future::ready;

use futures_util::FutureExt as _;
use tokio::task::block_in_place;

use super::{ALL, OFFLINE, OWN};
use crate::commands::{archive, backup, export, offline, restore, snapshot, survivor};
use crate::line::definition::Argument::*;
use crate::line::definition::{Section, command};
use crate::print::Format::*;

pub(super) const BACKUPS: Section = Section {
    task: "Back up and recover",
    commands: &[
        command("snapshot export", |c| ready(export::export(c)).boxed())
            .about("Writes a snapshot file from a stopped member's data")
            .usage("<data directory> <filename> [options]")
            .example("snapshot export m1.etcd backup.db")
            .flags(export::FLAGS)
            .completes(&[File, File])
            .of(OWN),
        command("snapshot restore", |c| snapshot::restore(c).boxed())
            .about("Creates a member's data directory from a snapshot or from etcd's data")
            .usage("[options] <filename>")
            .example("snapshot restore backup.db --data-dir m1.etcd")
            .flags(snapshot::RESTORE_FLAGS)
            .completes(&[File])
            .of(ALL),
        command("snapshot save", |c| backup::save(c).boxed())
            .about("Saves a snapshot of one member's data, once or on a schedule")
            .usage("<filename> | <directory> --every <interval>")
            .example("snapshot save backup.db")
            .flags(backup::FLAGS)
            .prompt(backup::prompt)
            .completes(&[File]),
        command("snapshot status", |c| ready(snapshot::status(c)).boxed())
            .about("Shows the hash, revision, key count and size of a snapshot file")
            .usage("<filename>")
            .example("snapshot status backup.db -w table")
            .flags(snapshot::STATUS_FLAGS)
            .completes(&[File])
            .formats(&[Fields, Json, Simple, Table])
            .of(ALL),
        command("restore", |c| restore::restore(c).boxed())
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
        command("archive base", |c| archive::base(c).boxed())
            .about("Makes the leader store a full copy in the archive now")
            .formats(&[Json, Simple])
            .of(OWN),
        command("archive check", |c| archive::check(c).boxed())
            .about("Tests whether members could archive to a directory or bucket")
            .usage("<directory or URL> [options]")
            .example("archive check /mnt/archive")
            .flags(archive::CHECK_FLAGS)
            .completes(&[File])
            .formats(&[Json, Simple])
            .of(OWN),
        command("archive end-encryption", |c| archive::end_encryption(c).boxed())
            .destructive()
            .about("Stops encrypting the archive, once no voter has --archive-recipients")
            .formats(&[Json, Simple])
            .of(OWN),
        command("archive expire", |c| archive::expire(c).boxed())
            .destructive()
            .about("Makes the leader delete the archive's expired objects now")
            .flags(archive::EXPIRE_FLAGS)
            .formats(&[Json, Simple])
            .of(OWN),
        command("archive export", |c| ready(block_in_place(|| archive::export(c))).boxed())
            .about("Writes a snapshot file of an archived revision or time")
            .usage("<directory or URL> <filename> [options]")
            .example("archive export /mnt/archive backup.db --time 2026-03-04T14:05:00Z")
            .flags(archive::EXPORT_FLAGS)
            .completes(&[File, File])
            .formats(&[Json, Simple])
            .of(OWN),
        command("archive list", |c| ready(block_in_place(|| archive::list(c))).boxed())
            .about("Lists the revisions and times that an archive can restore")
            .usage("<directory or URL> [options]")
            .example("archive list /mnt/archive")
            .flags(archive::INSPECT_FLAGS)
            .completes(&[File])
            .formats(&[Fields, Json, Simple, Table])
            .of(OWN),
        command("archive verify", |c| ready(block_in_place(|| archive::verify(c))).boxed())
            .about("Replays an archive to check it for damage and gaps")
            .usage("<directory or URL> [options]")
            .example("archive verify /mnt/archive")
            .flags(archive::VERIFY_FLAGS)
            .completes(&[File])
            .formats(&[Fields, Json, Simple, Table])
            .of(OWN),
        command("survivor compare", |c| ready(survivor::compare(c)).boxed())
            .about("Names the stopped member that has the latest data")
            .usage("<report or data directory>...")
            .example("survivor compare m1.json m2.json")
            .flags(survivor::COMPARE_FLAGS)
            .completes(&[Files])
            .formats(&[Json, Simple, Table])
            .of(OWN),
        command("survivor report", |c| ready(survivor::report(c)).boxed())
            .about("Summarizes a stopped member's data for survivor compare")
            .usage("<data directory> [options]")
            .example("survivor report m1.etcd")
            .flags(survivor::REPORT_FLAGS)
            .completes(&[File])
            .of(OWN),
        command("hashkv", |c| ready(offline::hash(c)).boxed())
            .about("Shows a hash of the key-value history in a snapshot file")
            .usage("<filename>")
            .example("hashkv backup.db")
            .flags(offline::HASH_FLAGS)
            .completes(&[File])
            .formats(&[Fields, Json, Simple, Table])
            .of(OFFLINE)
            .not_in_overview(),
    ],
};
