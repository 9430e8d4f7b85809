//! Keeps the checked entries of an import until they are written. The import therefore reads its file only once, so
//! the file can be a pipe, and a later change to it has no effect.

use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use prost::Message as _;
use tempfile::{SpooledTempFile, spooled_tempfile_in};

use super::Entry;

/// Beyond this size, the entries move to a file without a name.
const MEMORY_BYTES_MAX: usize = 16 << 20;

pub(super) struct Spool {
    out: BufWriter<SpooledTempFile>,
    pub(super) count: u64,
    /// The ID of each lease, and its TTL. The TTL is 0 if an entry lacks it.
    pub(super) leases: BTreeMap<i64, i64>,
}

impl Spool {
    pub(super) fn new() -> Self {
        // /tmp is often in memory.
        let on_disk = Some(PathBuf::from("/var/tmp")).filter(|it| it.is_dir() && std::env::var_os("TMPDIR").is_none());
        let file = spooled_tempfile_in(MEMORY_BYTES_MAX, on_disk.unwrap_or_else(std::env::temp_dir));
        Self { out: BufWriter::new(file), count: 0, leases: BTreeMap::new() }
    }

    pub(super) fn push(&mut self, entry: &Entry) -> io::Result<()> {
        self.count += 1;
        if entry.lease != 0 {
            self.leases.entry(entry.lease).and_modify(|ttl| *ttl = entry.ttl.min(*ttl)).or_insert(entry.ttl);
        }
        self.out.write_all(&entry.encoded_len().to_ne_bytes())?;
        self.out.write_all(&entry.encode_to_vec())
    }

    /// Returns the entries in their order.
    pub(super) fn into_entries(self) -> io::Result<impl Iterator<Item = io::Result<Entry>> + Send> {
        let mut file = self.out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        let mut file = BufReader::new(file);
        Ok((0..self.count).map(move |_| {
            let mut length = [0; size_of::<usize>()];
            file.read_exact(&mut length)?;
            let mut message = vec![0; usize::from_ne_bytes(length)];
            file.read_exact(&mut message)?;
            Entry::decode(bytes::Bytes::from(message)).map_err(io::Error::other)
        }))
    }
}
