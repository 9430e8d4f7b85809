//! A member's flags, as `quoratectl config show` and `doctor` receive them. `config/listing.rs` creates the list.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_api::quorate::flags::v1::{Flag, Source};
use quorate_core::ClusterId;
use quorate_tls::pem;
use sha2::{Digest as _, Sha256};

/// The size limit of a file whose contents are compared.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The flags that take effect, without their secrets.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlagList(pub(crate) Arc<[Listed]>);

/// One flag of a [`FlagList`].
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) flag: Flag,
    /// The file whose fingerprint completes the flag's `effect`. The member reloads it, so each call reads it again.
    pub(crate) file: Option<PathBuf>,
}

/// All lists are equal, because a configuration means the same whether it comes from flags, variables or a file.
impl PartialEq for FlagList {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for FlagList {}

impl FlagList {
    /// Returns the flags with the `overrides` of the cluster, which are pairs of a name and a value. This reads files.
    pub(crate) fn read(&self, cluster: ClusterId, overrides: &[(&str, String)]) -> Vec<Flag> {
        let complete = |Listed { flag, file }: &Listed| {
            let mut flag = flag.clone();
            if let Some(path) = file {
                flag.effect += fingerprint(cluster, path).as_deref().unwrap_or("unknown");
            }
            if let Some((_, value)) = overrides.iter().find(|(name, _)| *name == flag.name) {
                flag.value.clone_from(value);
                flag.set_source(Source::Cluster);
            }
            flag
        };
        self.0.iter().map(complete).collect()
    }
}

/// Identifies the contents of a file. In a PEM file, the order of the blocks and the text around them do not count.
/// The file may be a key, so the result is short, and differs between clusters.
fn fingerprint(cluster: ClusterId, path: &Path) -> Option<String> {
    // A pipe can be read only once.
    let text = path.is_file().then(|| pem::read_file(path, FILE_BYTES_MAX))?.ok()?;
    let mut blocks = Vec::from_iter(pem::blocks(&text).unwrap_or_default().into_iter().map(|block| block.der));
    blocks.sort();
    blocks.dedup();
    let contents = if blocks.is_empty() { text } else { blocks.concat() };
    let digest = Sha256::new_with_prefix(cluster.0.to_be_bytes()).chain_update(contents).finalize();
    Some(format!("{:08x}", u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_the_same_blocks_have_the_same_fingerprint() {
        let block = |byte| pem::Block { label: "CERTIFICATE".to_owned(), der: vec![byte] }.encode();
        let of = |text: String| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, text).unwrap();
            fingerprint(ClusterId(1), file.path()).unwrap()
        };
        assert_eq!(of(block(1) + &block(2)), of(block(2) + "# The old CA\n" + &block(1)));
        assert_ne!(of(block(1) + &block(2)), of(block(1)));
        assert_ne!(of("a secret".to_owned()), of("another secret".to_owned()));
    }

    #[test]
    fn an_override_replaces_the_value_and_the_source() {
        let listed = |name: &str| Listed { flag: Flag { name: name.to_owned(), ..Flag::default() }, file: None };
        let flags = FlagList([listed("a"), listed("b")].into()).read(ClusterId(1), &[("b", "7".to_owned())]);
        let found = Vec::from_iter(flags.iter().map(|flag| (flag.value.as_str(), flag.source())));
        assert_eq!(found, [("", Source::Default), ("7", Source::Cluster)]);
    }
}
