//! Selects etcdctl, etcdutl or quoratectl behaviour from the name that the binary was started under.

use crate::commands::find::Found;
use crate::commands::{COMMANDS, Command, GLOBAL_FLAGS, help};
use crate::failure::Failure;
use crate::flags::Flag;

/// One of the three programs that the binary can act as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// etcd's client.
    Etcdctl,
    /// etcd's offline tool.
    Etcdutl,
    /// The commands of both etcd tools, plus Quorate's additions.
    Quoratectl,
}

/// The name and behaviour of the running program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The name that messages use.
    pub name: String,
    /// The tool whose commands are available.
    pub tool: Tool,
}

/// A heading in the list of commands.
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
    /// All sections, in the order of the help text.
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

/// The top-level commands and command groups in etcdctl's order, with a description for each group.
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
    ("survivor", Section::Cluster, "Chooses the member to keep after a lost quorum"),
    ("hashkv", Section::Cluster, ""),
    ("migrate", Section::Cluster, ""),
    ("make-mirror", Section::Utility, ""),
    ("lock", Section::Concurrency, ""),
    ("elect", Section::Concurrency, ""),
    ("auth", Section::Authentication, "Enables and disables authentication"),
    ("user", Section::Authentication, "Manages users"),
    ("role", Section::Authentication, "Manages roles"),
    ("cert", Section::Authentication, "Creates, renews and inspects TLS certificates"),
    ("status", Section::Cluster, ""),
    ("doctor", Section::Cluster, ""),
    ("check", Section::Utility, "Runs load tests against the cluster"),
    ("completion", Section::Utility, ""),
    ("downgrade", Section::Cluster, "Manages cluster downgrades"),
    ("kubernetes", Section::Cluster, "Runs a cluster for the Helm chart"),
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

    /// Prints a usage error and `help` as etcd's tools do, and returns the failure to exit with.
    pub(super) fn refuse(&self, error: &str, help: &str) -> Failure {
        eprintln!("Error: {error}\n{help}");
        match self.tool {
            // etcdutl prints the error a second time.
            Tool::Etcdutl => Failure::error(error),
            Tool::Etcdctl | Tool::Quoratectl => Failure::silent(1),
        }
    }

    /// Prints a usage error, followed by the usage of `found`.
    pub(super) fn misuse(&self, error: &str, found: &Found) -> Failure {
        let help = help::text(self, found);
        self.refuse(error, help.find("Usage:").map_or("", |at| &help[at..]))
    }

    /// The commands that this program offers.
    pub fn commands(&self) -> impl Iterator<Item = &'static Command> + use<> {
        let tool = self.tool;
        COMMANDS.iter().filter(move |command| command.tools.contains(&tool))
    }

    /// The names of this program's top-level commands and command groups.
    pub fn first_words(&self) -> impl Iterator<Item = &'static str> + use<> {
        let program = self.clone();
        let begins = |command: &Command, word: &str| command.name.split(' ').next() == Some(word);
        let words = FIRST_WORDS.iter().map(|(word, ..)| *word);
        words.filter(move |word| program.commands().any(|command| begins(command, word)))
    }

    /// The flags that this program accepts only without a command. etcd's tools reject `--version`, and scripts use that
    /// to tell them from the etcdctl of API version 2.
    pub(super) fn own_flags(&self) -> &'static [Flag] {
        const VERSION: &[Flag] = &[Flag::bool("version", "show version information")];
        if self.tool == Tool::Quoratectl { VERSION } else { &[] }
    }

    /// The flags that all commands of this program accept.
    #[must_use]
    pub fn global_flags(&self) -> &'static [Flag] {
        match self.tool {
            Tool::Etcdctl | Tool::Quoratectl => GLOBAL_FLAGS,
            Tool::Etcdutl => super::offline::GLOBAL_FLAGS,
        }
    }
}
