//! The table of commands, whose rows are in `table/`. A row defines a command's parsing, handler, `--help`, shell
//! completion and entry in `docs/reference/quoratectl-commands.md`.

mod access;
mod client;
mod cluster;
mod keys;
mod recovery;

use super::{endpoint, offline};
use crate::line::Program;
use crate::line::definition::{Group, Section, Table};
use crate::tool::Tool;

const ALL: &[Tool] = &[Tool::Etcdctl, Tool::Etcdutl, Tool::Quoratectl];
const OFFLINE: &[Tool] = &[Tool::Etcdutl, Tool::Quoratectl];
const OWN: &[Tool] = &[Tool::Quoratectl];

static TABLE: Table =
    Table { sections: SECTIONS, groups: GROUPS, examples: EXAMPLES, etcdutl_flags: offline::GLOBAL_FLAGS };

/// Returns the program that was started under `name`.
#[must_use]
pub fn program(name: &str) -> Program {
    Program::new(name, &TABLE)
}

/// The commands of all three programs. Help and suggestions list them in this order.
const SECTIONS: &[Section] = &[
    keys::KEYS,
    keys::COPIES,
    keys::CHANGES,
    keys::COORDINATION,
    cluster::HEALTH,
    cluster::SPACE,
    cluster::MEMBERS,
    recovery::BACKUPS,
    access::ACCESS,
    cluster::TESTS,
    client::CLIENT,
];

const EXAMPLES: &[&str] = &["put app/color green", "get app/ --prefix", "--endpoints 10.0.0.1:2379 status"];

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
    use crate::line::definition::Argument::{File, Files};
    use crate::line::find::{Found, find};

    #[test]
    fn names_are_unique_and_the_rows_of_a_group_are_adjacent() {
        for program in ["etcdctl", "etcdutl", "quoratectl"].map(program) {
            let (mut names, mut words) = (BTreeSet::new(), BTreeSet::new());
            program.commands().for_each(|command| assert!(names.insert(command.name), "{}", command.name));
            program.first_words().for_each(|word| assert!(words.insert(word), "{word}"));
        }
    }

    /// Returns the name of the command that `example` runs, after checking its flags.
    fn command_of(example: &str) -> &'static str {
        let words = example.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let (Found::Command(found), rest) = find(&program("quoratectl"), words).unwrap() else { panic!("{example}") };
        Args::parse(found.flags.iter().chain(GLOBAL_FLAGS), &rest).unwrap();
        found.name
    }

    #[test]
    fn every_command_is_described_and_its_example_runs_it() {
        let program = program("quoratectl");
        for command in TABLE.commands() {
            assert!(!command.about.is_empty(), "{} has no description", command.name);
            let takes_path = command.usage.contains("file") || command.usage.contains("directory");
            assert_eq!(command.arguments.iter().any(|it| matches!(it, File | Files)), takes_path, "{}", command.name);
            assert_eq!(command_of(command.example), command.name);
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

    #[test]
    fn the_examples_of_the_overview_are_valid() {
        assert_eq!(Vec::from_iter(EXAMPLES.iter().copied().map(command_of)), ["put", "get", "status"]);
    }
}
