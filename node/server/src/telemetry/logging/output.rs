//! The destinations of log lines. (etcd: `--log-outputs`)

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::Mutex;

use quorate_system::access;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::rotation::{RotatingFile, Rotation};

/// A destination for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// systemd's journal.
    Journal,
    /// A file, with optional rotation.
    File(PathBuf, Option<Rotation>),
}

/// If this output is listed, all logs are discarded, even if there are other outputs. (etcd)
const NOWHERE: &str = "/dev/null";

impl LogOutput {
    /// Parses the values of `--log-outputs`. `rotation` is `--log-rotation-config-json` if rotation is enabled.
    ///
    /// # Errors
    /// Returns etcd's error message if the outputs conflict or the rotation settings are invalid.
    pub(crate) fn parse(outputs: &[String], rotation: Option<&str>) -> Result<Vec<Self>, String> {
        if let [_, _, ..] = outputs
            && let Some(alone) = outputs.iter().find(|it| ["default", "systemd/journal"].contains(&it.as_str()))
        {
            return Err(format!("--log-outputs: {alone:?} cannot be combined with other outputs"));
        }
        let rotation = rotation.map(Rotation::parse).transpose().map_err(|error| error.to_string())?;
        let mut parsed: Vec<Self> = Vec::new();
        for output in outputs {
            let output = match output.as_str() {
                "default" | "stderr" => Self::Stderr,
                "stdout" => Self::Stdout,
                "systemd/journal" => Self::Journal,
                path => Self::File(path.strip_prefix("file://").unwrap_or(path).into(), rotation),
            };
            if !parsed.contains(&output) {
                parsed.push(output);
            }
        }
        let files = parsed.iter().filter(|output| matches!(output, Self::File(..))).count();
        if rotation.is_some() && files != 1 {
            return Err("--log-outputs requires a single file path when --log-rotate-config-json is defined".to_owned());
        }
        if parsed.is_empty() {
            return Ok(vec![Self::Stderr]);
        }
        let nowhere = Self::File(NOWHERE.into(), rotation);
        Ok(if parsed.contains(&nowhere) { vec![Self::File(NOWHERE.into(), None)] } else { parsed })
    }

    /// Checks that the output could be opened, without creating or rotating a file.
    pub(crate) fn probe(&self) -> Result<(), OpenError> {
        let Self::File(path, rotation) = self else { return self.open().map(drop) };
        access::check_file(path, rotation.is_some()).map_err(|error| OpenError::File { path: path.clone(), error })
    }

    fn open(&self) -> Result<Sink, OpenError> {
        Ok(match self {
            Self::Stderr => Sink::Stderr,
            Self::Stdout => Sink::Stdout,
            Self::Journal => Sink::Journal(Journal::connect()?),
            Self::File(path, rotation) => {
                let file = match rotation {
                    Some(rotation) => RotatingFile::open(path, *rotation).map(|file| Sink::Rotating(Mutex::new(file))),
                    None => super::rotation::open(path).map(Sink::File),
                };
                file.map_err(|error| OpenError::File { path: path.clone(), error })?
            }
        })
    }
}

/// Why a log output cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("cannot open the log output {path}: {error}")]
    File { path: PathBuf, error: io::Error },
    #[error("can't find journal ({path}: {0})", path = Journal::PATH)]
    Journal(io::Error),
    #[error("cannot start the thread for the log output: {0}")]
    Thread(io::Error),
}

/// An open output.
enum Sink {
    Stderr,
    Stdout,
    Journal(Journal),
    File(File),
    Rotating(Mutex<RotatingFile>),
}

impl Sink {
    fn write(&self, level: Level, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Stderr => io::stderr().write_all(line),
            Self::Stdout => io::stdout().write_all(line),
            Self::Journal(journal) => journal.send(level, line),
            Self::File(file) => (&mut &*file).write_all(line),
            Self::Rotating(file) => file.lock().expect("no holder panics").write(line),
        }
    }
}

/// All outputs of this process.
pub(super) struct Outputs(Vec<Sink>);

impl Outputs {
    /// Opens all of `outputs`.
    ///
    /// # Errors
    /// Fails if any output cannot be opened.
    pub(super) fn open(outputs: &[LogOutput]) -> Result<Self, OpenError> {
        outputs.iter().map(LogOutput::open).collect::<Result<_, _>>().map(Self)
    }

    /// Writes `line` to all outputs. If none accepts it, for example because the disk is full, it goes to stderr.
    pub(super) fn write(&self, level: Level, line: &[u8]) {
        let mut is_written = false;
        for output in &self.0 {
            is_written |= output.write(level, line).is_ok();
        }
        if !is_written {
            let _ = io::stderr().write_all(line); // There is nowhere left to report a failure.
        }
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter { outputs: self, level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> LineWriter<'a> {
        LineWriter { outputs: self, level: *metadata.level() }
    }
}

/// Writes one line to all outputs.
pub(super) struct LineWriter<'a> {
    outputs: &'a Outputs,
    level: Level,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.outputs.write(self.level, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// systemd's journal, by its native protocol.
struct Journal {
    socket: UnixDatagram,
    /// The program's name in the journal.
    identifier: String,
}

impl Journal {
    const PATH: &str = "/run/systemd/journal/socket";

    fn connect() -> Result<Self, OpenError> {
        let connect = || {
            let socket = UnixDatagram::unbound()?;
            socket.connect(Self::PATH)?;
            socket.set_nonblocking(true)?; // A busy journal must not hold up the server.
            Ok(socket)
        };
        let socket = connect().map_err(OpenError::Journal)?;
        let program = std::env::args_os().next().map(PathBuf::from);
        let name = program.as_deref().and_then(|path| path.file_name()).unwrap_or("quorate".as_ref());
        Ok(Self { socket, identifier: name.to_string_lossy().into_owned() })
    }

    fn send(&self, level: Level, line: &[u8]) -> io::Result<()> {
        self.socket.send(&journal_entry(&self.identifier, level, line)).map(drop)
    }
}

/// Encodes a journal entry. A field is `NAME=value`, or the name, length and value if the value may contain newlines.
fn journal_entry(identifier: &str, level: Level, line: &[u8]) -> Vec<u8> {
    let message = line.trim_ascii_end();
    // (syslog's severities)
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    };
    let mut entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER={identifier}\nMESSAGE\n").into_bytes();
    entry.extend((message.len() as u64).to_le_bytes());
    entry.extend(message);
    entry.push(b'\n');
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(outputs: &str, rotation: Option<&str>) -> Result<Vec<LogOutput>, String> {
        let outputs: Vec<String> = outputs.split(',').map(str::to_owned).collect();
        LogOutput::parse(&outputs, rotation)
    }

    #[test]
    fn outputs_are_read_as_etcd_does() {
        let file = |path: &str| LogOutput::File(path.into(), None);
        assert_eq!(LogOutput::parse(&[], None), Ok(vec![LogOutput::Stderr]));
        assert_eq!(parse("default", None), Ok(vec![LogOutput::Stderr]));
        assert_eq!(parse("stderr,a.log,stderr", None), Ok(vec![LogOutput::Stderr, file("a.log")]));
        assert_eq!(parse("stdout,file:///var/a.log", None), Ok(vec![LogOutput::Stdout, file("/var/a.log")]));
        assert_eq!(parse("stderr,/dev/null", None), Ok(vec![file("/dev/null")]));
        assert_eq!(parse("systemd/journal", None), Ok(vec![LogOutput::Journal]));
        assert!(parse("default,a.log", None).unwrap_err().contains("\"default\""));
        assert!(parse("stderr,systemd/journal", None).unwrap_err().contains("\"systemd/journal\""));
    }

    #[test]
    fn rotation_needs_exactly_one_file() {
        assert!(matches!(parse("stderr,a.log", Some("{}")).unwrap()[..], [_, LogOutput::File(_, Some(_))]));
        for outputs in ["stderr", "a.log,b.log"] {
            assert!(parse(outputs, Some("{}")).unwrap_err().contains("requires a single file path"), "{outputs}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let error = Outputs::open(&[LogOutput::File("/nowhere/a.log".into(), None)]).err().unwrap().to_string();
        assert_eq!(error, "cannot open the log output /nowhere/a.log: No such file or directory (os error 2)");
    }

    #[test]
    fn a_full_disk_ends_no_output() {
        let full = LogOutput::File("/dev/full".into(), None);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let outputs = Outputs::open(&[full, LogOutput::File(path.clone(), None)]).unwrap();
        for line in ["a\n", "b\n"] {
            outputs.make_writer().write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), "a\nb\n");
    }

    #[test]
    fn journal_entries_carry_level_and_length() {
        let entry = journal_entry("quorate", Level::WARN, b"ab\n");
        assert_eq!(entry, b"PRIORITY=4\nSYSLOG_IDENTIFIER=quorate\nMESSAGE\n\x02\0\0\0\0\0\0\0ab\n");
    }
}
