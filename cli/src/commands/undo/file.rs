//! The file of `undo --plan`. It has one line of JSON as its header, and one for each key. It is never updated.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;
use serde_json::Value;

use super::plan::{Plan, Scope, State, Step};
use crate::failure::Failure;
use crate::history::Span;
use crate::json::{self, Object};
use crate::{escape, go};

const FORMAT: &str = "quoratectl undo plan 1";

/// Why a file is refused.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{}", go::system_error(.0))]
    Io(#[from] io::Error),
    #[error("it is not a plan of this version of quoratectl")]
    Foreign,
    #[error("it is damaged or incomplete")]
    Damaged,
    #[error("it is for another cluster, with the ID {0:x}")]
    Cluster(u64),
    #[error("it is for the prefix \"{}\" and the revisions {}..{}", escape::name(.0), .1.base.saturating_add(1), .1.last)]
    Scope(Bytes, Span),
}

/// Writes `plan` durably. The file appears only when it is complete, and only its owner can read the values in it.
pub(super) fn save(path: &Path, scope: &Scope, plan: &Plan) -> Result<(), Failure> {
    let failed = |error| Failure::error(format!("cannot save the plan as {}: {}", path.display(), Error::Io(error)));
    let partial = format!("{}.{}.part", path.display(), std::process::id());
    let file = File::options().write(true).create_new(true).mode(0o600).open(&partial).map_err(failed)?;
    if let Err(error) = write(file, scope, plan).and_then(|()| fs::rename(&partial, path)) {
        let _ = fs::remove_file(&partial); // The first error is the one to report.
        return Err(failed(error));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed)
}

fn write(file: File, scope: &Scope, plan: &Plan) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    let header = Object::new()
        .string("format", FORMAT)
        .raw("cluster", scope.cluster)
        .raw("prefix", json::bytes(&scope.prefix))
        .raw("base", scope.span.base)
        .raw("last", scope.span.last)
        .raw("checked", plan.checked)
        .raw("keys", plan.steps.len());
    writeln!(out, "{}", header.build())?;
    for step in &plan.steps {
        let (state, revision) = match step.state {
            State::Pending | State::LeaseEnded | State::TooLarge => ("pending", None),
            State::Written | State::AlreadyUndone => ("undone", None),
            State::Changed(revision) => ("changed", revision),
            State::DeletedAgain(revision) => ("changed", Some(revision)),
        };
        let line = Object::new()
            .bytes("key", &step.key)
            .raw("value", step.old.as_ref().map_or_else(|| "null".to_owned(), |old| json::bytes(&old.value)))
            .raw("lease", step.lease().unwrap_or(0))
            .raw("guard", step.guard)
            .string("state", state)
            .some("revision", revision);
        writeln!(out, "{}", line.build())?;
    }
    out.into_inner()?.sync_all()
}

/// Reads a plan, which must be for `scope`. Returns `None` if the file does not exist.
pub(super) fn load(path: &Path, scope: &Scope) -> Result<Option<Plan>, Failure> {
    match read(path, scope) {
        Ok(plan) => Ok(Some(plan)),
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::error(format!("cannot use {} as the plan: {error}", path.display()))),
    }
}

fn read(path: &Path, scope: &Scope) -> Result<Plan, Error> {
    let or_io = |error: serde_json::Error, other| if error.is_io() { Error::Io(error.into()) } else { other };
    let mut lines = serde_json::Deserializer::from_reader(BufReader::new(File::open(path)?)).into_iter::<Value>();
    let header = lines.next().ok_or(Error::Foreign)?.map_err(|error| or_io(error, Error::Foreign))?;
    if header["format"] != FORMAT {
        return Err(Error::Foreign);
    }
    let cluster = header["cluster"].as_u64().ok_or(Error::Damaged)?;
    if cluster != scope.cluster {
        return Err(Error::Cluster(cluster));
    }
    let prefix = bytes(&header["prefix"])?;
    let span = Span { base: number(&header["base"])?, last: number(&header["last"])? };
    if prefix != scope.prefix || span != scope.span {
        return Err(Error::Scope(prefix, span));
    }
    let steps = lines.map(|line| step(&line.map_err(|error| or_io(error, Error::Damaged))?));
    let plan = Plan { steps: steps.collect::<Result<_, _>>()?, checked: number(&header["checked"])? };
    let is_intact = header["keys"] == plan.steps.len()
        && plan.checked >= span.last
        && plan.steps.is_sorted_by(|a, b| a.key < b.key)
        && plan.steps.iter().all(|step| step.key.starts_with(&prefix));
    if is_intact { Ok(plan) } else { Err(Error::Damaged) }
}

fn step(line: &Value) -> Result<Step, Error> {
    let old = match line.get("value").ok_or(Error::Damaged)? {
        Value::Null => None,
        value => Some(KeyValue { value: bytes(value)?, lease: number(&line["lease"])?, ..Default::default() }),
    };
    let state = match line["state"].as_str() {
        Some("pending") => State::Pending,
        Some("undone") => State::AlreadyUndone,
        Some("changed") => State::Changed(line["revision"].as_i64()),
        _ => return Err(Error::Damaged),
    };
    Ok(Step { key: bytes(&line["key"])?, old, guard: number(&line["guard"])?, state })
}

fn bytes(value: &Value) -> Result<Bytes, Error> {
    value.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok()).map(Bytes::from).ok_or(Error::Damaged)
}

fn number(value: &Value) -> Result<i64, Error> {
    value.as_i64().ok_or(Error::Damaged)
}
