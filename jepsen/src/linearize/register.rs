//! A register with read, write and compare-and-set, and a parser for Jepsen's logs of one.

use std::collections::BTreeMap;

use super::{Call, Effect, Spec};

/// The specification of a register that is initially nil.
#[derive(Clone, Copy, Debug, Default)]
pub struct Register;

/// A call on the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Read this value. `None` is nil.
    Read(Option<i64>),
    /// Wrote a value.
    Write(i64),
    /// Set the register to `to` if it held `from`.
    Cas {
        /// The expected value.
        from: i64,
        /// The value to set.
        to: i64,
        /// Whether the register held `from`, or `None` if the result is unknown.
        held: Option<bool>,
    },
}

impl Spec for Register {
    type Op = Op;
    type State = Option<i64>;
    type Partition = ();

    fn initial(&self) -> Option<i64> {
        None
    }

    fn partition(&self, _: &Op) {}

    fn step(&self, state: &Option<i64>, op: &Op) -> Effect<Option<i64>> {
        let to = match *op {
            Op::Read(value) if value == *state => return Effect::Same,
            Op::Read(_) => return Effect::Wrong,
            Op::Write(value) => value,
            Op::Cas { from, to, held } => match (*state == Some(from), held) {
                (holds, Some(held)) if holds != held => return Effect::Wrong,
                (true, _) => to,
                (false, _) => return Effect::Same,
            },
        };
        Effect::To(Some(to))
    }
}

/// Parses a log of lines such as `INFO  jepsen.util - 3 :ok :cas [2 4]`, with tabs before the words. The line number is
/// the time.
///
/// Failed reads are omitted because they carry no information, and failed writes because they did not take effect.
///
/// # Errors
/// Returns a message with the first line that cannot be parsed.
pub fn parse(log: &str) -> Result<Vec<Call<Op>>, String> {
    const PREFIX: &str = "INFO  jepsen.util - ";
    let mut calls: Vec<Option<Call<Op>>> = Vec::new();
    let mut pending: BTreeMap<&str, usize> = BTreeMap::new();
    for (line, at) in log.lines().zip(0..) {
        let bad = || format!("line {}: {line}", at + 1);
        let event = line.strip_prefix(PREFIX).filter(|event| !event.contains(PREFIX));
        let mut words = event.ok_or_else(bad)?.split('\t');
        let mut word = || words.next().ok_or_else(bad);
        let (process, kind, name, value) = (word()?.trim(), word()?, word()?, word()?);
        match kind {
            ":invoke" => {
                if pending.insert(process, calls.len()).is_some() {
                    return Err(bad());
                }
                let op = invoked(name, value).ok_or_else(bad)?;
                calls.push(Some(Call { op, invoked: at, returned: None }));
            }
            ":ok" | ":fail" => {
                let slot = &mut calls[pending.remove(process).ok_or_else(bad)?];
                let call = slot.as_mut().ok_or_else(bad)?;
                call.returned = Some(at);
                match (&mut call.op, kind == ":ok") {
                    (Op::Read(found), true) => *found = number(value).ok_or_else(bad)?,
                    (Op::Cas { held, .. }, ok) => *held = Some(ok),
                    (Op::Write(_), true) => {}
                    (Op::Read(_) | Op::Write(_), false) => *slot = None,
                }
            }
            ":info" => {
                let i = pending.remove(process).ok_or_else(bad)?;
                if matches!(calls[i], Some(Call { op: Op::Read(_), .. })) {
                    calls[i] = None;
                }
            }
            _ => return Err(bad()),
        }
    }
    // The result of a read that was never answered is unknown: there is nothing to check.
    for i in pending.into_values() {
        if matches!(calls[i], Some(Call { op: Op::Read(_), .. })) {
            calls[i] = None;
        }
    }
    Ok(calls.into_iter().flatten().collect())
}

fn invoked(name: &str, value: &str) -> Option<Op> {
    Some(match name {
        ":read" => Op::Read(None),
        ":write" => Op::Write(number(value)??),
        ":cas" => {
            let (from, to) = value.strip_prefix('[')?.strip_suffix(']')?.split_once(' ')?;
            Op::Cas { from: number(from)??, to: number(to)??, held: None }
        }
        _ => return None,
    })
}

/// A number or nil; `None` if it is neither.
fn number(text: &str) -> Option<Option<i64>> {
    if text == "nil" { Some(None) } else { text.parse().ok().map(Some) }
}
