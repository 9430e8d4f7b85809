//! Simulates bit rot in a member's files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::bail;
use quorate_core::rng::Rng;

/// Flips a bit in one of the files under `dir`. Returns the file.
///
/// It chooses a byte that is not zero, because most of a log file is preallocated space. It also takes the larger of
/// two random files, because data directories have many small ones.
pub(crate) fn flip_bit(dir: &Path, rng: &mut Rng) -> anyhow::Result<PathBuf> {
    let mut files = Vec::new();
    list(dir, &mut files)?;
    files.sort();
    while !files.is_empty() {
        let count = files.len() as u64;
        let (_, path) = files.remove(rng.below(count).max(rng.below(count)) as usize);
        let bytes = fs::read(&path)?;
        let mut used = (0..).zip(&bytes).filter(|(_, byte)| **byte != 0);
        let drawn = rng.below(used.clone().count().max(1) as u64);
        if let Some((offset, byte)) = used.nth(drawn as usize) {
            let file = File::options().write(true).open(&path)?;
            file.write_all_at(&[byte ^ 1 << rng.below(8)], offset)?;
            file.sync_all()?;
            return Ok(path.strip_prefix(dir)?.to_owned());
        }
    }
    bail!("{} contains no data", dir.display())
}

/// Adds all files under `dir`, each with its length.
fn list(dir: &Path, files: &mut Vec<(u64, PathBuf)>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata()? {
            metadata if metadata.is_dir() => list(&entry.path(), files)?,
            metadata => files.push((metadata.len(), entry.path())),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_of_what_was_written_flips() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("wal")).unwrap();
        fs::write(dir.path().join("reserve"), [0; 100]).unwrap();
        fs::write(dir.path().join("wal/1"), [0, 255, 0]).unwrap();
        assert_eq!(flip_bit(dir.path(), &mut Rng::new(1)).unwrap(), Path::new("wal/1"));
        let bits: Vec<u32> = fs::read(dir.path().join("wal/1")).unwrap().into_iter().map(u8::count_ones).collect();
        assert_eq!(bits, [0, 7, 0]);
    }
}
