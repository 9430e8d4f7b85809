//! Keeps the checked entries of a source, or the steps of a plan, in bounded memory. An import therefore reads its source
//! only once, so the source can be a pipe, and a later change to it has no effect.

use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::marker::PhantomData;
use std::path::PathBuf;

use prost::Message;
use tempfile::{SpooledTempFile, spooled_tempfile_in};

use crate::failure::{Failure, Result};
use crate::go;

/// Beyond this size, the items move to a file without a name.
const MEMORY_BYTES_MAX: usize = 16 << 20;

pub(super) struct Spool<T> {
    out: BufWriter<SpooledTempFile>,
    count: u64,
    item: PhantomData<T>,
}

/// The items of a [`Spool`], in their order.
pub(super) struct Items<T> {
    file: BufReader<SpooledTempFile>,
    unread: u64,
    item: PhantomData<T>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot use the temporary file: {}. Set TMPDIR to move it", go::system_error(.0))]
pub(super) struct SpoolError(#[from] io::Error);

impl From<SpoolError> for Failure {
    fn from(error: SpoolError) -> Self {
        Failure::error(error)
    }
}

impl<T> Default for Spool<T> {
    fn default() -> Self {
        // /tmp is often in memory.
        let on_disk = Some(PathBuf::from("/var/tmp")).filter(|it| it.is_dir() && std::env::var_os("TMPDIR").is_none());
        let file = spooled_tempfile_in(MEMORY_BYTES_MAX, on_disk.unwrap_or_else(std::env::temp_dir));
        Self { out: BufWriter::new(file), count: 0, item: PhantomData }
    }
}

impl<T: Message + Default> Spool<T> {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn push(&mut self, item: &T) -> std::result::Result<(), SpoolError> {
        let message = item.encode_to_vec();
        self.count += 1;
        self.out.write_all(&message.len().to_ne_bytes())?;
        Ok(self.out.write_all(&message)?)
    }

    pub(super) fn into_items(self) -> std::result::Result<Items<T>, SpoolError> {
        let mut file = self.out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(Items { file: BufReader::new(file), unread: self.count, item: PhantomData })
    }
}

impl<T: Message + Default> Items<T> {
    fn read(&mut self) -> io::Result<T> {
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length)?;
        let mut message = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut message)?;
        T::decode(bytes::Bytes::from(message)).map_err(io::Error::other)
    }
}

impl<T: Message + Default> Iterator for Items<T> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Result<T>> {
        self.unread = self.unread.checked_sub(1)?;
        Some(self.read().map_err(|error| SpoolError(error).into()))
    }
}
