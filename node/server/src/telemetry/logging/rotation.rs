//! Log file rotation. Rotated files are named as in lumberjack, the library that etcd uses.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_system::private;
use serde::Deserialize;
use serde_json::Value;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime, UtcOffset};

/// When to rotate the log file, and how long to keep old files. (etcd: `--log-rotation-config-json`)
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// The size in MiB at which the file is rotated. 0 means 100.
    maxsize: u32,
    /// The age in days at which old files are deleted. 0 means never.
    maxage: u32,
    /// The number of old files to keep. 0 means all.
    maxbackups: usize,
    /// Whether names of old files have local time instead of UTC.
    localtime: bool,
    /// Whether old files are compressed.
    compress: bool,
}

/// Why `--log-rotation-config-json` is invalid. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RotationError {
    #[error("improperly formatted log rotation config: {0}")]
    Syntax(serde_json::Error),
    #[error("invalid log rotation config: {0}")]
    Fields(serde_json::Error),
}

impl Rotation {
    /// Parses a JSON object. Field names are case-insensitive, as in Go.
    ///
    /// # Errors
    /// Fails if `text` is not JSON or a field has the wrong type.
    pub(crate) fn parse(text: &str) -> Result<Self, RotationError> {
        let value: Value = serde_json::from_str(text).map_err(RotationError::Syntax)?;
        let value = match value {
            Value::Object(fields) => fields.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect(),
            other => other,
        };
        serde_json::from_value(value).map_err(RotationError::Fields)
    }

    fn bytes_max(self) -> u64 {
        u64::from(if self.maxsize == 0 { 100 } else { self.maxsize }) << 20
    }
}

/// The current log file.
pub(crate) struct RotatingFile {
    file: File,
    bytes: u64,
    /// The permissions of new files, before the umask. They are those of the first file.
    mode: u32,
    names: Names,
    rotation: Rotation,
    /// The difference of local time to UTC when the process started.
    offset: UtcOffset,
}

impl RotatingFile {
    /// Opens the file at `path` for appending. Creates the file and its directory if necessary.
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let names = Names::new(path)?;
        fs::create_dir_all(&names.directory)?;
        let file = open(path)?;
        let (bytes, mode) = file.metadata().map(|found| (found.len(), found.mode()))?;
        // The local offset is only available while the process has a single thread, so fall back to UTC.
        let local = || UtcOffset::current_local_offset().unwrap_or(UtcOffset::UTC);
        let offset = if rotation.localtime { local() } else { UtcOffset::UTC };
        let file = Self { file, bytes, mode, names, rotation, offset };
        file.tidy();
        Ok(file)
    }

    /// Returns the current file.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Appends `line`, to a new file if this one would get too large.
    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = line.len() as u64;
        // Rotation can fail on a full disk. In that case, keep writing to the old file.
        if self.bytes > 0 && self.bytes + bytes > self.rotation.bytes_max() {
            let _ = self.rotate();
        }
        self.bytes += bytes;
        self.file.write_all(line)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let path = self.names.directory.join(&self.names.file);
        let old = self.names.old(OffsetDateTime::now_utc().to_offset(self.offset));
        let old = self.names.directory.join(old);
        // A second rotation within one millisecond would overwrite the first file.
        if old.exists() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(&path, old)?;
        self.file = File::options().append(true).create(true).mode(self.mode).open(&path)?;
        self.bytes = 0;
        self.tidy();
        Ok(())
    }

    /// Compresses and deletes old files. This can be slow, so it runs on a separate thread.
    fn tidy(&self) {
        static TIDYING: Mutex<()> = Mutex::new(());
        let (rotation, names) = (self.rotation, self.names.clone());
        if rotation.maxage == 0 && rotation.maxbackups == 0 && !rotation.compress {
            return;
        }
        let now = OffsetDateTime::now_utc().to_offset(self.offset);
        let tidy = move || {
            let _one_at_a_time = TIDYING.lock();
            let _ = names.tidy(rotation, now); // A failure is retried after the next rotation.
        };
        let _ = std::thread::Builder::new().name("quorate-log-files".to_owned()).spawn(tidy);
    }
}

/// Opens `path` for appending. A new file is private, because a log names keys and users.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    private::options().append(true).create(true).open(path)
}

/// The names of a log file and of its old versions: `etcd.log` and `etcd-2026-01-31T23-59-59.000.log`, which may be
/// compressed.
#[derive(Clone, Debug)]
struct Names {
    directory: PathBuf,
    file: OsString,
    /// `etcd-`
    prefix: String,
    /// `.log`
    extension: String,
}

const TIME: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");
const COMPRESSED: &str = ".gz";

impl Names {
    fn new(path: &Path) -> io::Result<Self> {
        let no_file = || io::Error::new(io::ErrorKind::InvalidInput, "the path has no valid file name");
        let file = path.file_name().ok_or_else(no_file)?.to_owned();
        let name = file.to_str().ok_or_else(no_file)?;
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        let directory = path.parent().filter(|directory| *directory != Path::new("")).unwrap_or(Path::new("."));
        Ok(Self { directory: directory.to_owned(), prefix: format!("{stem}-"), extension: extension.to_owned(), file })
    }

    fn old(&self, now: OffsetDateTime) -> String {
        format!("{}{}{}", self.prefix, now.format(TIME).expect("the time has all components"), self.extension)
    }

    /// Returns the rotation time in `name`, or `None` if it is not the name of a rotated file.
    fn time(&self, name: &str) -> Option<PrimitiveDateTime> {
        let name = name.strip_suffix(COMPRESSED).unwrap_or(name);
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(&self.extension)?;
        PrimitiveDateTime::parse(time, TIME).ok()
    }

    fn tidy(&self, rotation: Rotation, now: OffsetDateTime) -> io::Result<()> {
        let mut old = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if let Some(time) = path.file_name().and_then(|name| self.time(name.to_str()?)) {
                old.push((time, path));
            }
        }
        old.sort_by(|a, b| b.cmp(a)); // The newest first.
        let kept = if rotation.maxbackups == 0 { usize::MAX } else { rotation.maxbackups };
        let now = PrimitiveDateTime::new(now.date(), now.time());
        let age_max = match rotation.maxage {
            0 => Duration::MAX,
            days => Duration::from_secs(u64::from(days) * 24 * 3600),
        };
        for (n, (time, path)) in old.iter().enumerate() {
            if n >= kept || now - *time > age_max {
                fs::remove_file(path)?;
            } else if rotation.compress && !path.to_string_lossy().ends_with(COMPRESSED) {
                compress(path)?;
            }
        }
        Ok(())
    }
}

/// Replaces the file at `path` with a compressed copy. At worst, a crash leaves an incomplete copy next to the
/// original.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    let copy = File::options().write(true).create(true).truncate(true).mode(fs::metadata(path)?.mode()).open(&name)?;
    let mut compressed = GzEncoder::new(copy, Compression::default());
    io::copy(&mut File::open(path)?, &mut compressed)?;
    compressed.finish()?.flush()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use time::macros::datetime;

    use super::*;

    fn files(directory: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
        let mut names: Vec<String> = fs::read_dir(directory).unwrap().map(name).collect();
        names.sort();
        names
    }

    #[test]
    fn the_options_are_lumberjacks() {
        let parsed = Rotation::parse(r#"{"maxsize": 1, "MaxBackups": 2, "compress": true, "filename": "x"}"#).unwrap();
        assert_eq!(parsed, Rotation { maxsize: 1, maxbackups: 2, compress: true, ..Rotation::default() });
        assert_eq!(Rotation::default().bytes_max(), 100 << 20);
        assert!(
            Rotation::parse("{").unwrap_err().to_string().starts_with("improperly formatted log rotation config: ")
        );
        assert!(
            Rotation::parse(r#"{"maxsize": "1"}"#)
                .unwrap_err()
                .to_string()
                .starts_with("invalid log rotation config: ")
        );
    }

    #[test]
    fn a_full_file_is_replaced_and_no_line_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sub/etcd.log");
        let rotation = Rotation { maxsize: 1, ..Rotation::default() };
        let line = [&[b'x'; (1 << 19) - 1][..], b"\n"].concat();
        let mut file = RotatingFile::open(&path, rotation).unwrap();
        file.write(&line).unwrap();
        drop(file);
        let mut file = RotatingFile::open(&path, rotation).unwrap();
        file.write(&line).unwrap();
        assert_eq!(files(path.parent().unwrap()).len(), 1, "exactly full");
        file.write(b"next\n").unwrap();
        let names = files(path.parent().unwrap());
        assert_eq!(names.len(), 2, "{names:?}");
        assert!(file.names.time(&names[0]).is_some(), "{names:?}");
        assert_eq!(fs::read(path.with_file_name(&names[0])).unwrap(), line.repeat(2));
        assert_eq!(fs::read(&path).unwrap(), b"next\n");
    }

    #[test]
    fn old_files_are_compressed_and_deleted_by_number_and_age() {
        let directory = tempfile::tempdir().unwrap();
        let names = Names::new(&directory.path().join("etcd.log")).unwrap();
        let old = ["etcd-2026-01-01T00-00-00.000.log.gz", "etcd-2026-01-30T00-00-00.000.log"];
        let newest = names.old(datetime!(2026-01-31 00:00 UTC));
        assert_eq!(newest, "etcd-2026-01-31T00-00-00.000.log");
        let others = ["etcd.log", "etcd-other.log", "precious"];
        for name in old.iter().chain(&others).copied().chain([newest.as_str()]) {
            fs::write(directory.path().join(name), name).unwrap();
        }
        let now = datetime!(2026-02-01 00:00 UTC);
        let of_a_week = Rotation { maxage: 7, compress: true, ..Rotation::default() };
        names.tidy(of_a_week, now).unwrap();
        let compressed = format!("{newest}.gz");
        assert_eq!(
            files(directory.path()),
            [&format!("{}.gz", old[1]), &compressed, "etcd-other.log", "etcd.log", "precious"]
        );
        let mut text = String::new();
        let file = File::open(directory.path().join(&compressed)).unwrap();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
        assert_eq!(text, newest);
        names.tidy(Rotation { maxbackups: 1, ..Rotation::default() }, now).unwrap();
        assert_eq!(files(directory.path()), [&compressed, "etcd-other.log", "etcd.log", "precious"]);
    }
}
