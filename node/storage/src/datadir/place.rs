//! The files with the member's [`Marks`]: the peer URLs in its flags, and whether the directory is a copy.

use std::path::PathBuf;
use std::{fs, io};

use quorate_member::peer::place::Marks;

use super::DataDir;
use crate::file_disk::{sync_dir, write_atomically};

const PEER_URLS: &str = "peer-urls";
const COPIED: &str = "copied";

/// The files with the marks in one data directory.
#[derive(Clone, Debug)]
pub struct PlaceFiles {
    directory: PathBuf,
}

impl PlaceFiles {
    fn read(&self) -> Marks {
        let text = fs::read_to_string(self.directory.join(PEER_URLS)).ok();
        let urls = text.map(|text| text.lines().map(str::to_owned).collect());
        Marks { urls, is_copy: self.directory.join(COPIED).exists() }
    }

    /// Stores `marks` durably. It writes nothing if they are unchanged, because the disk may be full.
    ///
    /// # Errors
    /// The file system failed.
    pub fn write(&self, marks: &Marks) -> io::Result<()> {
        let stored = self.read();
        if stored == *marks {
            return Ok(());
        }
        match (stored.is_copy, marks.is_copy) {
            (false, true) => write_atomically(&self.directory, COPIED, "")?,
            (true, false) => fs::remove_file(self.directory.join(COPIED))?,
            (false, false) | (true, true) => {}
        }
        if let Some(urls) = &marks.urls {
            write_atomically(&self.directory, PEER_URLS, &urls.join("\n"))?;
        }
        sync_dir(&self.directory)
    }
}

impl DataDir {
    /// Returns the files of this directory, whether or not they exist.
    #[must_use]
    pub fn place_files(&self) -> PlaceFiles {
        PlaceFiles { directory: self.member.clone() }
    }

    /// Returns the stored marks. A directory that [is a copy](DataDir::is_copy) counts as marked.
    #[must_use]
    pub fn place_marks(&self) -> Marks {
        let stored = self.place_files().read();
        Marks { is_copy: stored.is_copy || self.is_copy(), ..stored }
    }
}
