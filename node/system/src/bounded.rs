//! Reads small files whole, with a limit on their size.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Reads the file at `path`, which may be a pipe or a device.
///
/// # Errors
/// The file cannot be read, or is larger than `mebibytes_max` MiB.
pub fn read(path: &Path, mebibytes_max: u32) -> io::Result<Vec<u8>> {
    let bytes_max = u64::from(mebibytes_max) << 20;
    let mut bytes = Vec::new();
    if File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let text = format!("the file is too large: the limit is {mebibytes_max} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        assert_eq!(read(file.path(), 1).unwrap().len(), 1 << 20);
        file.as_file().set_len((1 << 20) + 1).unwrap();
        for path in [file.path(), Path::new("/dev/zero")] {
            assert_eq!(read(path, 1).unwrap_err().to_string(), "the file is too large: the limit is 1 MiB");
        }
    }
}
