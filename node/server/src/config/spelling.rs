//! Finds the flag that the name of a variable or of a key means.

use quorate_system::argv::closest;

use super::definition::Flag;
use super::table::{GROUPS, find};

/// Words that people add to a flag's name or leave out. For example, etcd 3.3 called `--trusted-ca-file` `--ca-file`.
const OPTIONAL_WORDS: [&str; 4] = ["client", "path", "server", "trusted"];

/// Parts of a name, without separators, that reveal a flag for access although its other words are missing, as in a key that
/// has lost its indentation. Each has the flag for clients, and the one for peers.
const TELLING_PARTS: [(&str, &str, &str); 7] = [
    ("allowedcn", "client-cert-allowed-cn", "peer-cert-allowed-cn"),
    ("allowedhost", "client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    ("auditlog", "audit-log", "audit-log"),
    ("certauth", "client-cert-auth", "peer-client-cert-auth"),
    ("clientauth", "client-cert-auth", "peer-client-cert-auth"),
    ("hostallowlist", "host-whitelist", "host-whitelist"),
    ("trustedca", "trusted-ca-file", "peer-trusted-ca-file"),
];

/// Returns the flag that has this name, the same words in another order, a telling part of this name, or this name with a typo.
pub(super) fn flag_meant(name: &str) -> Option<&'static Flag> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let flags = || GROUPS.iter().flat_map(|group| group.flags);
    let typed = words(&name);
    // A typed word may be longer, as `authentication` is for `auth`.
    let has_typed_words = |flag: &&Flag| {
        let own = words(flag.name);
        own.len() > 1 && own.len() == typed.len() && typed.iter().zip(own).all(|(typed, own)| typed.starts_with(own))
    };
    let misspelt = || {
        let meant = closest(&name, flags().map(|flag| flag.name))?;
        // A short name such as ETCD_CERT is only a part of a flag's name, and belongs to another program.
        find(meant).filter(|_| !meant.contains(&name) || meant.len() <= name.len() + 2)
    };
    let shortened = || {
        let letters = name.replace('-', "");
        let (_, of_clients, of_peers) = TELLING_PARTS.iter().find(|(part, ..)| letters.contains(part))?;
        find(if letters.contains("peer") { of_peers } else { of_clients })
    };
    find(&name).or_else(|| flags().find(has_typed_words)).or_else(shortened).or_else(misspelt)
}

/// Returns the significant words of `name`, sorted.
fn words(name: &str) -> Vec<&str> {
    let mut words = Vec::from_iter(name.split('-').filter(|word| !OPTIONAL_WORDS.contains(word)));
    words.sort_unstable();
    words
}
