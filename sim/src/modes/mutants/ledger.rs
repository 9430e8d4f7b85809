//! A file of tries: a kill matrix continues where the last one of the same build ended.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;
use std::str::FromStr;

use quorate_mutant_switch::Mutant;

use super::Effort;
use crate::devices::trace::Digest;
use crate::plan::scheduler::Scheduler;
use crate::plan::text_file;

/// Maximum size of a ledger: about a million tries.
const LEDGER_BYTES_MAX: u64 = 64 << 20;

/// One try to kill a mutant.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Try {
    /// The ID of the mutant.
    pub mutant: String,
    /// The number of the try, from 0.
    pub number: u64,
    /// The oracle that noticed the mutant, `test:` and the name of a component test, or `liveness-mode`.
    /// `None` if the mutant survived.
    pub oracle: Option<String>,
    /// The number of whole runs, including one that has failed.
    pub seeds: u64,
    /// The seed of the last run or component test.
    pub seed: u64,
    /// The CPU time.
    pub cpu_seconds: f64,
}

/// A line of a ledger: a try, and what else its result depends on.
#[derive(Clone, Debug, PartialEq)]
struct Line {
    /// The build, as [`this_build`] has it, hashed together with the scheduler.
    build: u64,
    /// [`Effort::from`].
    from: u64,
    /// [`Effort::cpu_seconds_max`].
    cpu_seconds_max: f64,
    made: Try,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { build, from, cpu_seconds_max, made } = self;
        let Try { mutant, number, oracle, seeds, seed, cpu_seconds } = made;
        let oracle = oracle.as_deref().unwrap_or("-");
        write!(f, "{build:016x} {from} {cpu_seconds_max} {mutant} {number} {oracle} {seeds} {seed} {cpu_seconds:.2}")
    }
}

/// A line that cannot be parsed.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0:?} is no line of a ledger of this version: name another file")]
struct InvalidLine(String);

impl FromStr for Line {
    type Err = InvalidLine;

    fn from_str(line: &str) -> Result<Self, InvalidLine> {
        fn read<T: FromStr>(word: &str) -> Option<T> {
            word.parse().ok()
        }
        let seconds = |word: &str| read(word).filter(|seconds: &f64| seconds.is_finite() && *seconds >= 0.0);
        let read_words = || {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [build, from, cpu_seconds_max, mutant, number, oracle, seeds, seed, cpu_seconds] = words[..] else {
                return None;
            };
            let made = Try {
                mutant: mutant.into(),
                number: read(number)?,
                oracle: (oracle != "-").then(|| oracle.into()),
                seeds: read(seeds)?,
                seed: read(seed)?,
                cpu_seconds: seconds(cpu_seconds)?,
            };
            let build = u64::from_str_radix(build, 16).ok()?;
            Some(Self { build, from: read(from)?, cpu_seconds_max: seconds(cpu_seconds_max)?, made })
        };
        read_words().ok_or_else(|| InvalidLine(line.to_owned()))
    }
}

/// The tries that this build has made so far, and the file to which new ones are added.
#[derive(Debug)]
pub(crate) struct Ledger {
    /// The scheduler of the tries.
    pub(super) scheduler: Scheduler,
    build: u64,
    lines: Vec<Line>,
    file: Option<File>,
}

impl Ledger {
    /// A ledger in the file `path`, or in memory only. Lines of other builds stay in the file, but do not count for
    /// this one. Tries on another `scheduler` do not count either.
    ///
    /// # Errors
    /// The file cannot be read or written, or is no ledger.
    pub(crate) fn open(scheduler: Scheduler, path: Option<&Path>) -> io::Result<Self> {
        match path {
            Some(path) => {
                let build = Digest::default().number(this_build()?).text(&scheduler.to_string()).get();
                Ok(Self { scheduler, ..Self::read(path, build)? })
            }
            None => Ok(Self { scheduler, build: 0, lines: Vec::new(), file: None }),
        }
    }

    fn read(path: &Path, build: u64) -> io::Result<Self> {
        let no_ledger = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let text = text_file::read(&file, LEDGER_BYTES_MAX)?;
        // Lines are written as a whole. One without its end is what an interrupted write has left.
        let (whole, torn) = text.split_at(text.rfind('\n').map_or(0, |end| end + 1));
        let lines: Result<Vec<Line>, _> = whole.lines().map(str::parse).collect();
        let mut lines = lines.map_err(|error| no_ledger(error.to_string()))?;
        // Without a whole line, only the ID of this build shows that the file is a ledger, and may be truncated.
        let is_of_a_ledger = match whole {
            "" => torn.bytes().zip(format!("{build:016x} ").bytes()).all(|(found, expected)| found == expected),
            _ => torn.bytes().take(16).all(|byte| byte.is_ascii_hexdigit()),
        };
        if !is_of_a_ledger {
            return Err(no_ledger(format!("{torn:?} is no line of a ledger: name another file")));
        }
        file.set_len(whole.len() as u64)?;
        lines.retain(|line| line.build == build);
        Ok(Self { scheduler: Scheduler::Queue, build, lines, file: Some(file) })
    }

    pub(super) fn find(&self, effort: Effort, mutant: Mutant, number: u64) -> Option<Try> {
        let is_it = |line: &&Line| {
            (line.from, line.cpu_seconds_max) == (effort.from, effort.cpu_seconds_max)
                && (line.made.mutant.as_str(), line.made.number) == (mutant.id(), number)
        };
        self.lines.iter().find(is_it).map(|line| line.made.clone())
    }

    pub(super) fn add(&mut self, effort: Effort, made: Try) -> io::Result<()> {
        let Effort { from, cpu_seconds_max, .. } = effort;
        let line = Line { build: self.build, from, cpu_seconds_max, made };
        if let Some(file) = &mut self.file {
            file.write_all(format!("{line}\n").as_bytes())?;
        }
        self.lines.push(line);
        Ok(())
    }
}

/// Identifies this build: a hash of the running program, since any part of it may change what a seed does.
fn this_build() -> io::Result<u64> {
    Ok(Digest::default().bytes(&fs::read(std::env::current_exe()?)?).get())
}

#[cfg(test)]
mod tests {
    use super::*;

    const EFFORT: Effort = Effort { from: 7, tries: 3, cpu_seconds_max: 0.1 };

    fn made() -> Try {
        let oracle = Some("completeness".into());
        Try { mutant: "R01".into(), number: 2, oracle, seeds: 7, seed: 200_013, cpu_seconds: 1.25 }
    }

    fn ledger(name: &str, text: &str) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("quorate-sim-{}-{name}.ledger", std::process::id()));
        fs::write(&path, text).expect("a temporary file");
        path
    }

    #[test]
    fn a_line_survives_being_printed_and_parsed() {
        for oracle in [Some("completeness".into()), None] {
            let line = Line { build: 9, from: u64::MAX, cpu_seconds_max: 0.1, made: Try { oracle, ..made() } };
            assert_eq!(line.to_string().parse(), Ok(line));
        }
        for line in [
            "R01 2",
            "R01 2 completeness 7 200006 1.25",
            "x 0 600 R01 2 completeness 7 200006 1.25",
            "9 0 600 R01 2 - 7 200006 NaN",
        ] {
            assert!(line.parse::<Line>().is_err(), "{line}");
        }
    }

    #[test]
    fn a_try_counts_only_for_its_build_first_seed_and_time_limit() {
        let path = ledger("keys", "");
        Ledger::read(&path, 1).expect("a new one").add(EFFORT, made()).expect("room");
        let find = |build: u64, effort: Effort, mutant: Mutant, number: u64| {
            Ledger::read(&path, build).expect("one's own").find(effort, mutant, number)
        };
        assert_eq!(find(1, EFFORT, Mutant::CommitOlderTermByCount, 2), Some(made()));
        assert_eq!(find(1, Effort { tries: 9, ..EFFORT }, Mutant::CommitOlderTermByCount, 2), Some(made()));
        assert_eq!(find(2, EFFORT, Mutant::CommitOlderTermByCount, 2), None);
        assert_eq!(find(1, Effort { from: 8, ..EFFORT }, Mutant::CommitOlderTermByCount, 2), None);
        assert_eq!(find(1, Effort { cpu_seconds_max: 0.2, ..EFFORT }, Mutant::CommitOlderTermByCount, 2), None);
        assert_eq!(find(1, EFFORT, Mutant::SendVoteBeforeDurable, 2), None);
        assert_eq!(find(1, EFFORT, Mutant::CommitOlderTermByCount, 1), None);
        fs::remove_file(path).expect("just written");
    }

    #[test]
    fn an_interrupted_write_is_ignored() {
        let line = Line { build: 1, from: 7, cpu_seconds_max: 0.1, made: made() }.to_string();
        for end in 0..line.len() {
            let path = ledger("torn", &format!("{line}\n{}", &line[..end]));
            let mut read = Ledger::read(&path, 1).expect("the rest is whole");
            assert_eq!(read.lines.len(), 1);
            read.add(EFFORT, Try { number: 0, ..made() }).expect("room");
            let again = Ledger::read(&path, 1).expect("nothing is torn any more");
            assert_eq!(again.find(EFFORT, Mutant::CommitOlderTermByCount, 0).map(|made| made.seed), Some(200_013));
            fs::remove_file(path).expect("just written");
        }
    }

    #[test]
    fn a_file_that_is_not_a_ledger_is_not_changed() {
        for text in ["a shopping list", "1234", "0123456789abcdef is my key", "milk\n", "R01 0 leader 1 0 9.00\n"] {
            let path = ledger("other", text);
            assert!(Ledger::read(&path, 1).is_err(), "{text}");
            assert_eq!(fs::read_to_string(&path).expect("it is there"), text);
            fs::remove_file(path).expect("just written");
        }
    }
}
