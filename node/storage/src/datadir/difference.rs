//! Keeps the finding that a migrating member's state differs from etcd's, so that a restart does not make it serve again.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::PathBuf;

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

const DIFFERS: &str = "differs";

/// The rest of a longer description is ignored.
const TEXT_BYTES_MAX: u64 = 4096;

/// The stored description of a difference from etcd's state.
#[derive(Debug)]
pub struct DifferenceMark {
    member: PathBuf,
    text: Option<String>,
}

impl DifferenceMark {
    /// Returns the description, or `None` if no difference is known.
    #[must_use]
    pub fn get(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Durably stores or removes the description, if it has changed.
    ///
    /// # Errors
    /// The file system failed.
    pub fn set(&mut self, text: Option<&str>) -> io::Result<()> {
        match text {
            _ if text == self.get() => return Ok(()),
            Some(text) => write_atomically(&self.member, DIFFERS, text)?,
            None => fs::remove_file(self.member.join(DIFFERS))?,
        }
        self.text = text.map(str::to_owned);
        sync_dir(&self.member)
    }
}

impl DataDir {
    /// Reads the mark of this directory.
    ///
    /// # Errors
    /// The file system failed.
    pub fn difference_mark(&self) -> io::Result<DifferenceMark> {
        let text = match File::open(self.member.join(DIFFERS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => {
                let mut bytes = Vec::new();
                file?.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
                Some(String::from_utf8_lossy(&bytes).into_owned())
            }
        };
        Ok(DifferenceMark { member: self.member.clone(), text })
    }
}
