//! What the program poses as: by the name of the file or link that it was started under.

use crate::commands::find::Found;
use crate::commands::{COMMANDS, Command, GLOBAL_FLAGS, help};
use crate::failure::Failure;
use crate::flags::Flag;

/// A set of commands and flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// etcd's client.
    Etcdctl,
    /// etcd's tool for files.
    Etcdutl,
    /// Both in one, and more.
    Quoratectl,
}

/// The program as it was started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// Its name in messages.
    pub name: String,
    /// Whose commands it has.
    pub tool: Tool,
}

/// Under which heading the help lists a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Reading and writing.
    Keys,
    /// Members and their files.
    Cluster,
    /// Locks and elections.
    Concurrency,
    /// Users and roles.
    Authentication,
    /// Everything else.
    Utility,
}

impl Section {
    /// In the order of the help text.
    pub const ALL: [Section; 5] =
        [Section::Keys, Section::Cluster, Section::Concurrency, Section::Authentication, Section::Utility];

    /// The heading.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Section::Keys => "Key-value commands",
            Section::Cluster => "Cluster maintenance commands",
            Section::Concurrency => "Concurrency commands",
            Section::Authentication => "Authentication commands",
            Section::Utility => "Utility commands",
        }
    }
}

/// The first words of all commands in etcdctl's order, with what is said of those that several commands begin with.
pub(super) const FIRST_WORDS: &[(&str, Section, &str)] = &[
    ("get", Section::Keys, ""),
    ("put", Section::Keys, ""),
    ("del", Section::Keys, ""),
    ("txn", Section::Keys, ""),
    ("compaction", Section::Keys, ""),
    ("alarm", Section::Cluster, "Lists and clears alarms"),
    ("defrag", Section::Cluster, ""),
    ("endpoint", Section::Cluster, "Queries each endpoint individually"),
    ("move-leader", Section::Cluster, ""),
    ("watch", Section::Keys, ""),
    ("version", Section::Utility, ""),
    ("lease", Section::Keys, "Grants, renews and revokes leases"),
    ("member", Section::Cluster, "Manages cluster membership"),
    ("snapshot", Section::Cluster, "Saves, inspects and restores snapshots"),
    ("hashkv", Section::Cluster, ""),
    ("migrate", Section::Cluster, ""),
    ("make-mirror", Section::Utility, ""),
    ("lock", Section::Concurrency, ""),
    ("elect", Section::Concurrency, ""),
    ("auth", Section::Authentication, "Enables and disables authentication"),
    ("user", Section::Authentication, "Manages users"),
    ("role", Section::Authentication, "Manages roles"),
    ("doctor", Section::Cluster, ""),
    ("check", Section::Utility, "Runs load tests against the cluster"),
    ("completion", Section::Utility, ""),
    ("downgrade", Section::Cluster, "Manages cluster downgrades"),
    ("options", Section::Utility, ""),
    ("help", Section::Utility, ""),
];

impl Program {
    /// The program that was started under `name`.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let tool = match name {
            "etcdctl" => Tool::Etcdctl,
            "etcdutl" => Tool::Etcdutl,
            _ => Tool::Quoratectl,
        };
        Self { name: name.to_owned(), tool }
    }

    /// Says that a command line is not accepted, as etcd's tools do, and what may help.
    pub(super) fn refuse(&self, error: &str, help: &str) -> Failure {
        eprintln!("Error: {error}\n{help}");
        match self.tool {
            // It says so once more.
            Tool::Etcdutl => Failure::error(error),
            Tool::Etcdctl | Tool::Quoratectl => Failure::silent(1),
        }
    }

    /// The same, with the usage of what the command line names.
    pub(super) fn misuse(&self, error: &str, found: &Found) -> Failure {
        let help = help::text(self, found);
        self.refuse(error, help.find("Usage:").map_or("", |at| &help[at..]))
    }

    /// Its commands.
    pub fn commands(&self) -> impl Iterator<Item = &'static Command> + use<> {
        let tool = self.tool;
        COMMANDS.iter().filter(move |command| command.tools.contains(&tool))
    }

    /// The words that its commands begin with.
    pub fn first_words(&self) -> impl Iterator<Item = &'static str> + use<> {
        let program = self.clone();
        let begins = |command: &Command, word: &str| command.name.split(' ').next() == Some(word);
        let words = FIRST_WORDS.iter().map(|(word, ..)| *word);
        words.filter(move |word| program.commands().any(|command| begins(command, word)))
    }

    /// The flags of all of its commands.
    #[must_use]
    pub fn global_flags(&self) -> &'static [Flag] {
        match self.tool {
            Tool::Etcdctl | Tool::Quoratectl => GLOBAL_FLAGS,
            Tool::Etcdutl => super::offline::GLOBAL_FLAGS,
        }
    }
}
