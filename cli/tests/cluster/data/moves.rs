//! Tests `mv`.

use rustix::process::Signal;

use super::files::overtaken;
use super::{Going, Shell, fill, on_quorate};
use crate::cluster::relay::Relay;

pub(super) fn keys_move_with_their_values_and_leases(shell: Shell) {
    let lease = shell.grant();
    shell.ok(&format!("put a/1 one; put a/d/2 two --lease={lease}; put a-2/k other; put b/1 mine"));
    shell.fails("mv a/ b/", 1, "b/1 exists with another value or lease. Nothing was moved");
    let plan = "move       a/1 -> b/1  (replaces an existing key)\nmove       a/d/2 -> b/d/2\nPlan: 2 to move.\n";
    assert!(shell.ok("mv a/ b/ --overwrite --dry-run").starts_with(plan));
    assert!(shell.ok("put b/1 one; mv a/ b/").contains("Done: 2 moved.\n"));
    assert_eq!(shell.ok("history  --prefix --revisions=7 --keys-only").lines().count(), 4, "it was not atomic");
    assert_eq!(shell.ok("mv b/1 c; get a --from-key"), "a-2/k\nother\nb/d/2\ntwo\nc\none\n");
    assert!(shell.ok(&format!("lease timetolive {lease} --keys")).contains("[b/d/2]"));
    for (words, code, expected) in [
        ("a/ b/", 1, "nothing to move"),
        ("b d", 1, "end both arguments with a slash"),
        ("b/ d", 128, "only one argument ends with a slash"),
        ("b/ b/d/", 128, "overlap"),
        ("b/d/ b/", 128, "overlap"),
        ("c c", 128, "the same"),
        (" d/", 128, "not empty"),
    ] {
        shell.fails(&format!("mv {words}"), code, expected);
    }

    fill(shell, (0..300).map(|number| (format!("many/{number}"), number.to_string())));
    let expected = shell.ok("get many/ --prefix").replace("many/", "more/");
    assert!(shell.run("mv many/ more/").2.contains("not atomic"));
    assert_eq!(shell.ok("get m --prefix"), expected);
}

/// Starts to move `a/` through a relay that holds back the write of `a/2`.
fn start_move(shell: Shell, max_txn_ops: &str) -> (Going, Relay) {
    fill(shell, [("a/1", "one"), ("a/2", "held-back"), ("a/3", "three")]);
    let relay = Relay::start(shell.directory(), "held-back");
    let words = ["mv", "a/", "b/", "--max-txn-ops", max_txn_ops, "--command-timeout=60s"];
    (Going::start(&relay.endpoint, &words), relay)
}

#[test]
fn a_killed_move_loses_no_value_and_its_delayed_write_has_no_effect() {
    let scenario = |shell: Shell| {
        let (mut going, relay) = start_move(shell, "2");
        let mut request = relay.held();
        going.end(Signal::KILL);
        assert_eq!(shell.ok("get a --from-key"), "a/2\nheld-back\na/3\nthree\nb/1\none\n");
        assert_eq!(shell.ok("put a/2 later; mv a/ b/"), "Done: 2 moved.\n");
        request.deliver();
        assert_eq!(shell.ok("get a --from-key"), "b/1\none\nb/2\nlater\nb/3\nthree\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_move_succeeds_if_only_its_reply_is_lost() {
    fn check(shell: Shell, max_txn_ops: &str) {
        let (mut going, relay) = start_move(shell, max_txn_ops);
        let mut request = relay.held();
        request.deliver();
        request.disconnect_client();
        assert_eq!(going.lines.next().unwrap().unwrap(), "Done: 3 moved.");
        assert_eq!(going.wait(), 0);
        assert_eq!(shell.ok("get a --from-key"), "b/1\none\nb/2\nheld-back\nb/3\nthree\n");
    }
    on_quorate(|shell| check(shell, "2"), &[]);
    on_quorate(|shell| check(shell, "128"), &[]);
}

#[test]
fn a_move_loses_no_concurrent_write() {
    let scenario = |shell: Shell| {
        fill(shell, [("a/1", "held-back"), ("a/2", "old"), ("a/3", "old")]);
        let (code, _, error) = overtaken(shell, "mv a/ b/", "held-back", "put a/2 new");
        assert!(code == Some(10) && error.contains("has changed a/2 or b/2"), "{error}");
        assert_eq!(overtaken(shell, "mv a/ b/", "held-back", "put a/4 new").0, Some(10));
        assert_eq!(shell.ok("del a/4; ls"), "      3  a/\n");

        let (code, output, _) =
            overtaken(shell, "mv a/ b/ --max-txn-ops=2", "held-back", "put a/2 newer; put b/3 mine");
        assert!(code == Some(1) && output.ends_with("Done: 1 moved, 2 skipped.\n"), "{output}");
        assert_eq!(shell.ok("get a --from-key"), "a/2\nnewer\na/3\nold\nb/1\nheld-back\nb/3\nmine\n");

        let (code, _, error) = overtaken(shell, "mv b/ c/ --max-txn-ops=2", "held-back", "put b/4 new");
        assert!(code == Some(1) && error.contains("has left 1 key"), "{error}");
    };
    on_quorate(scenario, &[]);
}
