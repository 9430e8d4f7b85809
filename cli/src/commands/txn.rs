//! `txn`: reads the comparisons, the success requests and the failure requests from stdin, one per line.

use std::io::BufRead;

use bytes::Bytes;
use quorate_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::commands::kv;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::line::{Command, Context, find, help};
use crate::print::write_stdout;
use crate::script::{self, INPUT_MAX, Script};
use crate::{confirm, go, id, terminal, words};

pub(super) const FLAGS: &[Flag] =
    &[Flag::bool("interactive", "prompt for each block of the transaction").or('i'), confirm::YES];

pub(super) const NOTES: &str = r#"A script has three blocks: the comparisons, the requests to run if all of them hold, and the requests to
run otherwise. An empty line ends each block, also an empty one:

quoratectl txn <<'END'
value("app/color") = "green"
mod("app/size") = "41"

put app/color red
put app/size "very small"

get app/ --prefix

END

A comparison is TARGET("key") OPERATOR "value", with the spaces and quotes. Its target is value, mod,
create, version or lease, and its operator is =, !=, < or >. A missing key has create("key") = "0".
The command prints SUCCESS or FAILURE, and exits with 0 in both cases.
"#;

/// The forms of the lines, which follow an error about a line.
const COMPARISON_FORM: &str = r#"Write a comparison as TARGET("key") OPERATOR "value", with the spaces and quotes, such as mod("app/size") = "41".
The target is value, mod, create, version or lease, and the operator is =, !=, < or >.
An empty line ends the comparisons, even if there are none. See "txn --help" for an example."#;
const REQUEST_FORM: &str = r#"Write a request as put KEY VALUE, get KEY or del KEY, such as put app/size "very small".
Comparisons come before the first empty line. See "txn --help" for an example."#;
const EARLY_END: &str = "The script ended early. Each of its three blocks must end with an empty line, and each line with a \
                         line feed. See \"txn --help\" for an example.";

/// The largest number of comparisons or requests in a block. A server accepts 128 by default.
const BLOCK_LINES_MAX: usize = 100_000;

/// `txn`.
pub(super) async fn txn(context: &Context) -> Result<()> {
    context.no_arguments("txn command does not accept argument")?;
    let prompts = context.args.bool("interactive");
    // As in etcdctl, a password on stdin comes before the script.
    let client = context.client()?;
    // An escape such as `\xff` takes four bytes of the script for one byte of the request.
    let limit = INPUT_MAX.max(client.config().max_request_bytes.saturating_mul(4));
    let (request, unnamed) = tokio::task::spawn_blocking(move || read_stdin(limit, prompts))
        .await
        .map_err(|e| Failure::error(e.to_string()))??;
    if !unnamed.is_empty() {
        confirm::ask(&context.args, &format!("this transaction can delete {}", unnamed.join(", and ")))?;
    }
    let response = client.txn(request).await?;
    context.printer.show(&response)
}

/// Reads the transaction on stdin. Text after its end is refused, because an extra empty line has then moved requests
/// into the wrong block.
fn read_stdin(limit: usize, prompts: bool) -> Result<(TxnRequest, Vec<String>)> {
    let mut script = Script::on_stdin(limit);
    let request = read(&mut script, prompts)?;
    match script.unread_text()? {
        None => Ok(request),
        Some(text) => Err(Failure::invalid_input(format!(
            "text after the end of the transaction: {} (each empty line ends one of the three blocks)",
            script::echoed(&text)
        ))),
    }
}

/// Reads the three blocks. Also returns the [`kv::unnamed_keys`] of their deletions.
fn read(script: &mut Script<impl BufRead>, prompts: bool) -> Result<(TxnRequest, Vec<String>)> {
    let mut unnamed = Vec::new();
    let mut operation = |line: &[u8]| operation(line, &mut unnamed);
    let compare = block(script, prompts.then_some("compares"), COMPARISON_FORM, compare)?;
    let success = block(script, prompts.then_some("success requests (get, put, del)"), REQUEST_FORM, &mut operation)?;
    let failure = block(script, prompts.then_some("failure requests (get, put, del)"), REQUEST_FORM, &mut operation)?;
    Ok((TxnRequest { compare, success, failure }, unnamed))
}

/// Parses lines up to the next empty line. Under the name quoratectl, the number of a wrong line and `form` follow its error.
fn block<T>(
    script: &mut Script<impl BufRead>,
    prompt: Option<&str>,
    form: &str,
    mut parse: impl FnMut(&[u8]) -> Result<T>,
) -> Result<Vec<T>> {
    if let Some(prompt) = prompt {
        write_stdout(format!("{prompt}:\n").as_bytes())?;
    }
    let mut items = Vec::new();
    loop {
        let line = script.line()?;
        if !line.ends_with(b"\n") {
            // The first line is etcdctl's message.
            let failure = Failure::invalid_input("EOF");
            return Err(if terminal::is_enabled() { failure.and(EARLY_END) } else { failure });
        }
        match script::trim(&line) {
            [] => return Ok(items),
            _ if items.len() == BLOCK_LINES_MAX => {
                return Err(Failure::invalid_input(format!(
                    "a block has more than the limit of {BLOCK_LINES_MAX} lines"
                )));
            }
            line => items.push(parse(line).map_err(|failure| match terminal::is_enabled() {
                true => failure.and(&format!("The mistake is in line {}. {form}", script.line_number())),
                false => failure,
            })?),
        }
    }
}

/// Reads `target("key") op "value"`.
fn compare(bytes: &[u8]) -> Result<Compare> {
    let line = script::echoed(bytes);
    let malformed = |why: String| Failure::invalid_input(format!("malformed comparison: {line}{why}"));
    let text =
        str::from_utf8(bytes).map_err(|_| malformed(r" (it must be UTF-8: write other bytes as \xff)".into()))?;
    let Some((target, rest)) = text.split_once('(') else { return Err(malformed(String::new())) };
    let (key, op, value) = parts(rest);
    let [shown_target, shown_op] = [target, op].map(|text| script::echoed(text.as_bytes()));
    let Some((value, rest)) = value else {
        let key = go::quote(&key[..key.len().min(script::SHOWN_MAX)]);
        let parsed = format!("; got {shown_target}({key}) {shown_op} \"\"");
        return Err(malformed(if terminal::may_show_values() { parsed } else { String::new() }));
    };
    // etcdctl ignores the rest, even if it is a second condition.
    let is_comment = rest.starts_with(char::is_whitespace) && rest.trim_start().starts_with('#');
    if !rest.is_empty() && !is_comment {
        return Err(malformed(
            r#" (text follows the value: write one comparison per line, and \" for a quote)"#.into(),
        ));
    }
    let digits = String::from_utf8_lossy(&value);
    let invalid = |advice: &str| Failure::invalid_input(format!("invalid txn compare request: {line}{advice}"));
    let number = || go::parse_int(&digits, 10).map_err(|_| invalid(""));
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(Bytes::from(value.clone()))),
        "lease" => {
            (CompareTarget::Lease, TargetUnion::Lease(id::lease(&digits).map_err(|_| invalid(&id::advice(&digits)))?))
        }
        _ => return Err(malformed(format!(" (unknown target {shown_target})"))),
    };
    let result = match op {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(malformed(format!(" (unknown result op {shown_op})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: Bytes::from(key),
        range_end: Bytes::new(),
        target_union: Some(union),
    })
}

/// The bytes of a quoted string, and the text that follows it.
type Quoted<'a> = (Vec<u8>, &'a str);

/// Parses as much of `"key") op "value"` as is well-formed.
fn parts(text: &str) -> (Vec<u8>, &str, Option<Quoted<'_>>) {
    let Some((key, rest)) = quoted(text) else { return (Vec::new(), "", None) };
    let Some(rest) = rest.strip_prefix(')') else { return (key, "", None) };
    let Some(rest) = rest.strip_prefix(char::is_whitespace).map(str::trim_start) else { return (key, "", None) };
    let (op, rest) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
    (key, op, quoted(rest))
}

/// The quoted string at the start of `text`, and the rest. Backquotes keep carriage returns. (Go: `%q` in fmt.Sscanf)
fn quoted(text: &str) -> Option<Quoted<'_>> {
    let text = text.trim_start();
    match text.strip_prefix('`') {
        Some(raw) => raw.split_once('`').map(|(inside, rest)| (inside.into(), rest)),
        None => go::unquote_prefix(text),
    }
}

/// Reads a `get`, `put` or `del` with its flags. Adds the [`kv::unnamed_keys`] of a `del` to `unnamed`.
fn operation(line: &[u8], unnamed: &mut Vec<String>) -> Result<RequestOp> {
    let invalid = || Failure::invalid_input(format!("invalid txn request: {}", script::echoed(line)));
    let mut words = words::split(line).map_err(|error| Failure::invalid_input(error.to_string()))?;
    if words.len() < 2 {
        return Err(Failure::invalid_input(format!("invalid txn compare request: {}", script::echoed(line))));
    }
    // As on the command line, flags may come first and the command may be abbreviated.
    let typed = words.remove(*find::positions(&[], &words).first().ok_or_else(invalid)?);
    let command = find::unique(&script::shown(&typed), ["del", "get", "put"].into_iter()).ok_or_else(invalid)?;
    let args = |flags: &'static [Flag]| {
        Args::parse(flags, &words).map_err(|_| {
            let program = super::program("");
            let command = program.commands().find(|other| other.name == command);
            let usage = |it: &Command| help::usage(&program, &format!("{} {}", it.name, it.usage), flags);
            eprintln!("{}", command.map(usage).unwrap_or_default());
            invalid()
        })
    };
    let request = match command {
        "get" => {
            let args = args(kv::GET_FLAGS)?;
            let request = kv::range_request(&args)?;
            script::check_argument_count(args.words(), line)?;
            Request::RequestRange(request)
        }
        "put" => {
            let args = args(kv::PUT_FLAGS)?;
            // Stdin holds the transaction's own lines, so no value can come from it.
            let request = kv::put_request(&args, || Ok(Vec::new()))?;
            script::check_argument_count(args.words(), line)?;
            Request::RequestPut(request)
        }
        _ => {
            let args = args(kv::DEL_FLAGS)?;
            let request = kv::delete_request(&args)?;
            std::thread::sleep(kv::warn_of_range(&args));
            unnamed.extend(kv::unnamed_keys(&args));
            Request::RequestDeleteRange(request)
        }
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(line: &str) -> Result<Compare> {
        super::compare(line.as_bytes())
    }

    fn operation(line: &str) -> Result<RequestOp> {
        super::operation(line.as_bytes(), &mut Vec::new())
    }

    fn read(input: &mut impl BufRead, prompts: bool) -> Result<TxnRequest> {
        super::read(&mut Script::new(input, INPUT_MAX), prompts).map(|(request, _)| request)
    }

    #[test]
    fn no_part_of_a_line_is_dropped() {
        for line in [r#"del "CORP\jdoe/" --prefix"#, "put k hello world", "get a b c", r#"del "a --prefix"#] {
            assert_eq!(operation(line).unwrap_err().code(), 3, "{line}");
        }
        for line in [r#"mod("a") = "0" && mod("b") = "0""#, r#"val("a") = "{"b":1}""#] {
            assert!(message(line).contains("text follows the value"), "{line}");
        }
        assert_eq!(operation("put k v # why"), operation("put k v"));
        assert_eq!(compare(r#"mod("a") = "0" # why"#), compare(r#"mod("a") = "0""#));
    }

    fn message(line: &str) -> String {
        compare(line).unwrap_err().message.unwrap()
    }

    #[test]
    fn comparisons_name_target_operator_and_value() {
        let c = compare(r#"mod("a\"b") > "3""#).unwrap();
        assert_eq!((&c.key[..], c.target(), c.result()), (&b"a\"b"[..], CompareTarget::Mod, CompareResult::Greater));
        assert_eq!(c.target_union, Some(TargetUnion::ModRevision(3)));
        assert_eq!(compare(r#"val(`k`)   =  "\x00v""#).unwrap().target_union, Some(TargetUnion::Value("\0v".into())));
        assert_eq!(compare(r#"lease("k") != "1f""#).unwrap().target_union, Some(TargetUnion::Lease(31)));
        assert_eq!(compare(r#"ver("k") < "1""#).unwrap().result(), CompareResult::Less);
        assert_eq!(compare(r#"create("k") = "0""#).unwrap().target(), CompareTarget::Create);
    }

    #[test]
    fn bad_comparisons_get_etcdctls_messages() {
        assert_eq!(message(r#"mod("a") 0"#), r#"malformed comparison: mod("a") 0; got mod("a") 0 """#);
        assert_eq!(message(r#"mod(a) = "1""#), r#"malformed comparison: mod(a) = "1"; got mod("")  """#);
        assert_eq!(message(r#"mod("a")="1""#), r#"malformed comparison: mod("a")="1"; got mod("a")  """#);
        assert_eq!(message(r#"foo("a") = "0""#), r#"malformed comparison: foo("a") = "0" (unknown target foo)"#);
        assert_eq!(message(r#"mod("a") = "x""#), r#"invalid txn compare request: mod("a") = "x""#);
        assert_eq!(message("nothing"), "malformed comparison: nothing");
        assert_eq!(message(r#"val("a") ~ "x""#), r#"malformed comparison: val("a") ~ "x" (unknown result op ~)"#);
    }

    #[test]
    fn the_three_blocks_end_with_empty_lines() {
        let input = "mod(\"a\") > \"0\"\n\nput k1 \"v 1\" --prev-kv\nget a --prefix\n\ndel z\n\n";
        let txn = read(&mut input.as_bytes(), false).unwrap();
        assert_eq!((txn.compare.len(), txn.success.len(), txn.failure.len()), (1, 2, 1));
        let Some(Request::RequestPut(put)) = &txn.success[0].request else { panic!("no put") };
        assert_eq!((&put.value[..], put.prev_kv), (&b"v 1"[..], true));
        assert_eq!(read(&mut "\n\n".as_bytes(), false).unwrap_err(), Failure::invalid_input("EOF"));
        assert_eq!(read(&mut "\nput a b\n".as_bytes(), false).unwrap_err().message.unwrap(), "EOF");
    }

    #[test]
    fn bad_requests_are_refused() {
        let failure = |line: &str| operation(line).unwrap_err();
        assert_eq!(failure("foo a"), Failure::invalid_input("invalid txn request: foo a"));
        assert_eq!(failure("put"), Failure::invalid_input("invalid txn compare request: put"));
        assert_eq!(failure("put a --foo"), Failure::invalid_input("invalid txn request: put a --foo"));
        assert_eq!(failure("put a").code(), 128);
    }
}
