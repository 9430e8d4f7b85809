//! Reads the lines of a history, within limits on their size.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, ensure};

/// The maximum length of a line. A read of a set with a million elements takes about 7 MB.
const LINE_BYTES_MAX: usize = 32 << 20;
/// The maximum size of a history that is checked in memory. The history of a run is checked while it is read instead.
const HISTORY_BYTES_MAX: usize = 256 << 20;
/// The maximum number of lines in a history that is checked in memory.
const HISTORY_LINES_MAX: usize = 2_000_000;

/// Returns the lines of `input`, without trailing white space.
pub(super) fn read(mut input: impl BufRead) -> impl Iterator<Item = anyhow::Result<String>> {
    (1_u64..).map_while(move |number| {
        let mut line = Vec::new();
        match input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut line) {
            Ok(0) => None,
            Ok(_) => Some(decode(line, number)),
            Err(error) => Some(Err(error.into())),
        }
    })
}

fn decode(line: Vec<u8>, number: u64) -> anyhow::Result<String> {
    ensure!(line.len() <= LINE_BYTES_MAX, "line {number} is longer than {} MiB", LINE_BYTES_MAX >> 20);
    let mut line = String::from_utf8(line).ok().with_context(|| format!("line {number} is not UTF-8 text"))?;
    line.truncate(line.trim_end().len());
    Ok(line)
}

/// Collects all of `lines`, unless they exceed the limits.
pub(super) fn collect(lines: impl Iterator<Item = anyhow::Result<String>>) -> anyhow::Result<Vec<String>> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for line in lines {
        let line = line?;
        bytes += line.len();
        ensure!(bytes <= HISTORY_BYTES_MAX, "the history is larger than {} MiB", HISTORY_BYTES_MAX >> 20);
        ensure!(all.len() < HISTORY_LINES_MAX, "the history has more than {HISTORY_LINES_MAX} lines");
        all.push(line);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, repeat};

    use super::*;

    #[test]
    fn lines_lose_their_endings_and_an_endless_one_is_refused() {
        assert_eq!(collect(read(&b"a \r\n\nb"[..])).unwrap(), ["a", "", "b"]);
        assert_eq!(collect(read(&b"a\n\xff"[..])).unwrap_err().to_string(), "line 2 is not UTF-8 text");
        assert_eq!(collect(read(BufReader::new(repeat(0)))).unwrap_err().to_string(), "line 1 is longer than 32 MiB");
    }
}
