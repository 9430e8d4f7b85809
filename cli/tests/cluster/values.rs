//! Tests that no command prints a value into a log unless the user has asked for it.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use tempfile::NamedTempFile;

use super::command::{OnTerminal, quoratectl};
use super::undo::{Shell, on_quorate};

const SECRET: &str = "902718281828";

/// Runs a command that must fail, and returns whether its output has [`SECRET`].
fn reveals(shell: Shell, line: &str, input: &str) -> bool {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, input.replace("SECRET", SECRET)).unwrap();
    let line = line.replace("SECRET", SECRET) + " --command-timeout=60s";
    let output = quoratectl(shell.0, &Vec::from_iter(line.split(' '))).stdin(file.reopen().unwrap()).output().unwrap();
    assert!(!output.status.success(), "{line}: {output:?}");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    text.contains(SECRET) || text.contains(&BASE64_STANDARD.encode(SECRET))
}

#[test]
fn a_failure_shows_a_stored_value_only_on_request_or_on_a_terminal() {
    let scenario = |shell: Shell| {
        shell.ok(&format!("put db/password {SECRET}"));
        for line in ["put db/password new --if-absent", "del db/password --if-revision 1"] {
            for format in ["simple", "json", "fields", "protobuf"] {
                assert!(!reveals(shell, &format!("{line} -w {format}"), ""), "{line} {format}");
            }
            assert!(reveals(shell, &format!("{line} --prev-kv"), ""), "{line}");
        }
        assert!(!reveals(shell, "lock db --wait 0", ""));
        for words in [["put", "db/password", "new", "--if-absent"], ["lock", "db", "--wait", "0"]] {
            let (_, seen) = OnTerminal::start(quoratectl(shell.0, &words)).finish();
            assert!(seen.contains(SECRET), "{seen}");
        }
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_mistake_in_the_input_does_not_echo_a_value() {
    for (line, input) in [
        ("put k --SECRET", ""),
        ("put k ---SECRET", ""),
        ("txn", "value(\"k\") = SECRET\n\n\n\n"),
        ("txn", "value(\"k\") =\"SECRET\"\n\n\n\n"),
        ("txn", "mod(\"k\") = \"SECRET.\"\n\n\n\n"),
        ("txn", "put k SECRET\n\n\n\n"),
        ("txn", "\nset k SECRET\n\n\n"),
        ("txn", "\nput k SECRET more\n\n\n"),
        ("txn", "\nput k \"SECRET\n\n\n"),
        ("txn", "\n\n\nput k SECRET\n"),
        ("import -", "{\"kvs\":[{\"key\":\"aw==\",\"value\":SECRET}]}"),
        ("import -", "{\"kvs\":[\"SECRET\"]}"),
    ] {
        assert!(!reveals(Shell("unix://none"), line, input), "{line}: {input}");
    }
}
