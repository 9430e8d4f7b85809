//! Reads Jepsen's `history.edn`, which has a map on each line, such as `{:process 3, :type :ok, :f :cas, :value [1
//! 2]}`. The functions that are called determine the kind of object.

mod line;

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail, ensure};
use clojure_reader::edn::Edn;
use quorate_jepsen::linearize::{Call, Independent, Spec, kv, lock, queue, register, set};

use super::Log;
use crate::verdict::Anomaly;

/// The most values that the `:key` and `:value` fields of a history may have together, because all stay in memory.
const VALUES_MAX: usize = 10_000_000;

/// A call as it appears in the file.
struct Op<'a> {
    process: i64,
    function: String,
    key: Option<Edn<'a>>,
    /// The value of the response, or of the invocation if there is no response.
    value: Edn<'a>,
    is_answered: bool,
}

/// Returns the anomaly in the history, if it has one.
pub(super) fn check(log: &Log<'_>, is_unordered: bool) -> anyhow::Result<Option<Anomaly>> {
    let calls = calls(log.lines)?;
    let has = |functions: &[&str]| calls.iter().any(|call| functions.contains(&call.op.function.as_str()));
    if has(&["enqueue", "dequeue"]) && is_unordered {
        search(log, &queue::Unordered, &calls, queue_op)
    } else if has(&["enqueue", "dequeue"]) {
        search(log, &queue::Ordered, &calls, queue_op)
    } else if has(&["acquire", "release"]) {
        search(log, &lock::Lock, &calls, lock_op)
    } else if has(&["add"]) {
        search(log, &set::Set, &calls, set_op)
    } else if has(&["get", "put", "append"]) {
        search(log, &kv::Strings, &calls, string_op)
    } else {
        search(log, &Independent(register::Register), &calls, register_op)
    }
}

fn search<S: Spec<Op: Clone>>(
    log: &Log<'_>,
    spec: &S,
    calls: &[Call<Op<'_>>],
    translate: fn(&Op<'_>) -> Option<S::Op>,
) -> anyhow::Result<Option<Anomaly>> {
    let translated = calls.iter().map(|&Call { ref op, invoked, returned }| {
        let line = returned.unwrap_or(invoked) + 1;
        let op = translate(op)
            .with_context(|| format!("line {line}: cannot check :{} of {:.200}", op.function, op.value.to_string()))?;
        Ok(Call { op, invoked, returned })
    });
    log.search(spec, &translated.collect::<anyhow::Result<Vec<_>>>()?)
}

/// Pairs invocations with their completions. Failed calls had no effect, and reads without a response carry no
/// information.
fn calls(lines: &[String]) -> anyhow::Result<Vec<Call<Op<'_>>>> {
    let (mut calls, mut pending, mut values) = (Vec::new(), BTreeMap::new(), 0);
    for (line, at) in lines.iter().zip(0..).filter(|(line, _)| !line::is_blank(line)) {
        let number = at + 1;
        let read = line::parse(line).map_err(|error| anyhow!("line {number} {error}"))?;
        let event = if let Edn::Tagged(_, map) = &read { map } else { &read };
        let field = |name: &'static str| event.get(&Edn::key(name));
        let (Some(process), Some(Edn::Key(kind))) = (field("process"), field("type")) else {
            bail!("line {number} is no map with :process and :type");
        };
        let process = match process {
            Edn::Int(process) => *process,
            Edn::Key(_) => continue, // A keyword, such as :nemesis, names a process that is not a client.
            Edn::Str(name) | Edn::Symbol(name) if name == "nemesis" => continue,
            other => bail!("line {number}: the process {other} is neither an integer nor a keyword"),
        };
        values += ["key", "value"].into_iter().filter_map(field).map(line::count).sum::<usize>();
        ensure!(values <= VALUES_MAX, "line {number}: the calls of the history have more than {VALUES_MAX} values");
        let value = field("value").cloned().unwrap_or(Edn::Nil);
        if kind == "invoke" {
            let Some(Edn::Key(function)) = field("f") else { bail!("line {number} has no :f") };
            let op =
                Op { process, function: function.to_string(), key: field("key").cloned(), value, is_answered: false };
            let earlier = pending.insert(process, Call { op, invoked: at, returned: None });
            ensure!(earlier.is_none(), "line {number}: process {process} is still in another call");
            continue;
        }
        let call =
            pending.remove(&process).with_context(|| format!("line {number}: process {process} is in no call"))?;
        let is_same_function =
            field("f").is_none_or(|name| matches!(name, Edn::Key(name) if *name == call.op.function));
        ensure!(is_same_function, "line {number}: process {process} invoked :{}, not this function", call.op.function);
        match &**kind {
            "ok" => calls.push(Call { op: Op { value, is_answered: true, ..call.op }, returned: Some(at), ..call }),
            "info" => calls.push(call),
            "fail" => {}
            _ => bail!("line {number} has the unknown type :{kind}"),
        }
    }
    calls.extend(pending.into_values());
    calls.retain(|call| call.op.is_answered || !matches!(call.op.function.as_str(), "read" | "get"));
    calls.sort_by_key(|call| call.invoked);
    Ok(calls)
}

fn integer(value: &Edn<'_>) -> Option<i64> {
    if let Edn::Int(number) = value { Some(*number) } else { None }
}

/// Converts a value that is an integer or nil. Returns `None` for any other value.
fn optional(value: &Edn<'_>) -> Option<Option<i64>> {
    if *value == Edn::Nil { Some(None) } else { integer(value).map(Some) }
}

/// Checks registers. With several registers, each value is a pair of a key and the usual value. (`jepsen.independent`)
fn register_op(op: &Op<'_>) -> Option<(i64, register::Op)> {
    let plain = |value: &Edn<'_>| match op.function.as_str() {
        "read" => optional(value).map(register::Op::Read),
        "write" => integer(value).map(register::Op::Write),
        "cas" => {
            let (from, to) = (integer(value.nth(0)?)?, integer(value.nth(1)?)?);
            Some(register::Op::Cas { from, to, held: op.is_answered.then_some(true) })
        }
        _ => None,
    };
    plain(&op.value).map(|op| (0, op)).or_else(|| Some((integer(op.value.nth(0)?)?, plain(op.value.nth(1)?)?)))
}

fn queue_op(op: &Op<'_>) -> Option<queue::Op> {
    match op.function.as_str() {
        "enqueue" => integer(&op.value).map(queue::Op::Enqueue),
        "dequeue" if op.is_answered => optional(&op.value).map(queue::Op::Dequeue),
        "dequeue" => Some(queue::Op::DequeueUnanswered),
        _ => None,
    }
}

fn set_op(op: &Op<'_>) -> Option<set::Op> {
    match (op.function.as_str(), &op.value) {
        ("add", element) => integer(element).map(set::Op::Add),
        ("read", Edn::Set(all)) => all.iter().map(integer).collect::<Option<_>>().map(set::Op::Read),
        ("read", Edn::Vector(all) | Edn::List(all)) => {
            all.iter().map(integer).collect::<Option<_>>().map(set::Op::Read)
        }
        _ => None,
    }
}

/// The value of an acquisition is its fencing token, if it is a number.
fn lock_op(op: &Op<'_>) -> Option<lock::Op> {
    let client = op.process.cast_unsigned();
    match op.function.as_str() {
        "acquire" => Some(lock::Op::Acquire { client, token: integer(&op.value) }),
        "release" => Some(lock::Op::Release(client)),
        _ => None,
    }
}

fn string_op(op: &Op<'_>) -> Option<kv::Op> {
    let Edn::Str(value) = &op.value else { return None };
    let action = match op.function.as_str() {
        "get" => kv::Action::Get(Some(value.to_string())),
        "put" => kv::Action::Put(value.to_string()),
        "append" => kv::Action::Append(value.to_string()),
        _ => return None,
    };
    Some(kv::Op { key: op.key.as_ref()?.to_string(), action })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a history of sequential calls, each given as process, completion type, function and value.
    fn is_linearizable(calls: &[(u8, &str, &str, &str)]) -> anyhow::Result<bool> {
        let mut lines =
            vec!["#jepsen.history.Op{:type :info, :process :nemesis, :f :kill, :value {\"n1\" 0.5}}".to_owned()];
        for (process, end, function, value) in calls {
            let line = |kind| format!("{{:time 1, :type :{kind}, :process {process}, :f :{function}, :value {value}}}");
            lines.extend([line("invoke"), line(end)]);
        }
        Ok(check(&Log { lines: &lines, steps: 1000 }, false)?.is_none())
    }

    #[test]
    fn a_call_may_take_effect_unless_it_failed() {
        for (end, expected) in [("info", true), ("fail", false)] {
            let histories: [&[_]; 5] = [
                &[(0, "ok", "write", "1"), (1, end, "cas", "[1 2]"), (0, "ok", "read", "2")],
                &[(0, "ok", "write", "[7 1]"), (1, end, "write", "[8 1]"), (0, "ok", "cas", "[8 [1 2]]")],
                &[(0, "ok", "enqueue", "1"), (1, end, "dequeue", "nil"), (0, "ok", "dequeue", "nil")],
                &[(0, "ok", "add", "1"), (1, end, "add", "2"), (0, "ok", "read", "#{1 2}")],
                &[(0, "ok", "acquire", "4"), (0, end, "release", "nil"), (1, "ok", "acquire", "5")],
            ];
            for history in histories {
                assert_eq!(is_linearizable(history).unwrap(), expected, "{history:?}");
            }
        }
    }

    #[test]
    fn no_event_is_left_out_silently() {
        let event =
            |kind, process, function| format!("{{:type :{kind}, :process {process}, :f :{function}, :value 2}}");
        let histories = [
            (vec![event("invoke", "0", "read") + " " + &event("ok", "0", "read")], "line 1 has text after its event"),
            (vec![event("invoke", "\"0\"", "read"), event("ok", "\"0\"", "read")], "line 1: the process \"0\" is"),
            (vec![event("invoke", "0", "write"), event("ok", "0", "read")], "line 2: process 0 invoked :write"),
        ];
        for (lines, expected) in histories {
            let error = check(&Log { lines: &lines, steps: 1000 }, false).map(drop).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn an_unknown_function_gives_no_verdict() {
        let error = is_linearizable(&[(0, "ok", "transfer", "3")]).unwrap_err();
        assert_eq!(error.to_string(), "line 3: cannot check :transfer of 3");
    }
}
