//! Reads the simulator's text files, up to a limit on their size.

use std::io::{self, Read};

/// Reads all of `file` as UTF-8.
///
/// # Errors
/// It cannot be read, is not UTF-8, or has more than `bytes_max` bytes.
pub(crate) fn read(file: impl Read, bytes_max: u64) -> io::Result<String> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(invalid(format!("the file is larger than the limit of {bytes_max} bytes")));
    }
    String::from_utf8(bytes).map_err(|error| invalid(format!("the file is not UTF-8 text: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_completely_or_refused() {
        assert_eq!(read(&b"four"[..], 4).unwrap(), "four");
        assert_eq!(read(&b"four"[..], 3).unwrap_err().to_string(), "the file is larger than the limit of 3 bytes");
        assert!(read(io::repeat(0), 1 << 20).is_err(), "a file without an end");
        assert!(read(&b"a\xff"[..], 4).unwrap_err().to_string().contains("not UTF-8"));
    }
}
