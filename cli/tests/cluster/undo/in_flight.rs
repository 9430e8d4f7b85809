//! Changes the cluster while a transaction of `undo --apply` is on its way to the server.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use rustix::process::Signal;

use super::{Shell, on_quorate};
use crate::cluster::command::Going;
use crate::cluster::relay::Relay;

/// The value whose write is held back.
const HELD: &str = "held-back";

/// Relays one connection, and calls `before` with the client's bytes before it passes them on. Returns the endpoint.
pub(crate) fn intercept(shell: Shell, mut before: impl FnMut(Shell, &[u8]) + Send + 'static) -> String {
    let path = shell.directory().join("relay.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let mut server = UnixStream::connect(shell.directory().join("client.sock")).unwrap();
    let endpoint = shell.0.to_owned();
    thread::spawn(move || {
        let mut client = listener.accept().unwrap().0;
        let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
        thread::spawn(move || io::copy(&mut from, &mut to));
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            before(Shell(&endpoint), &buffer[..length]);
            server.write_all(&buffer[..length]).unwrap();
        }
    });
    format!("unix://{}", path.display())
}

/// Runs `undo` through a relay, which runs the commands `meanwhile` before it passes on the first write of [`HELD`].
fn overtaken(shell: Shell, undo: &str, meanwhile: &str) -> String {
    let mut meanwhile = Some(meanwhile.to_owned());
    let relay = intercept(shell, move |shell, sent| {
        if let Some(lines) = meanwhile.take_if(|_| String::from_utf8_lossy(sent).contains(HELD)) {
            shell.ok(&lines);
        }
    });
    Shell(&relay).ok(&format!("{undo} --apply --accept-skipped --dial-timeout=60s --keepalive-time=1h"))
}

#[test]
fn a_put_wins_and_a_compaction_does_no_harm() {
    let scenario = |shell: Shell| {
        shell.ok(&format!("put a/1 {HELD}; put a/2 old; del a/ --prefix"));
        let output = overtaken(shell, "undo a/ --revisions=4", "put a/2 later; compaction 4");
        assert!(output.contains("skipped   a/2  (changed at revision 5)"), "{output}");
        assert_eq!(shell.ok("get a/ --prefix"), format!("a/1\n{HELD}\na/2\nlater\n"));
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_key_that_is_created_and_deleted_ends_up_deleted() {
    let scenario = |shell: Shell| {
        shell.ok(&format!("put a/1 {HELD}; put a/2 old; del a/ --prefix"));
        let output = overtaken(shell, "undo a/ --revisions=4", "put a/2 later; del a/2");
        assert!(output.contains("skipped   a/2  (deleted at revision 6; briefly restored)"), "{output}");
        assert_eq!(shell.ok("get a/ --prefix"), format!("a/1\n{HELD}\n"));
    };
    on_quorate(scenario, &[]);
}

#[test]
fn no_delete_does_not_repeat_an_overtaken_deletion() {
    let scenario = |shell: Shell| {
        shell.ok(&format!("put a/1 {HELD}; del a/1"));
        overtaken(shell, "undo a/ --revisions=3 --no-delete", "put a/1 later; del a/1");
        assert_eq!(shell.ok("get a/1"), format!("a/1\n{HELD}\n"));
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_revoked_lease_stops_only_its_own_keys() {
    let scenario = |shell: Shell| {
        let lease = shell.grant();
        shell.ok(&format!("put a/1 {HELD}; put a/2 old --lease={lease}; del a/ --prefix"));
        let output = overtaken(shell, "undo a/ --revisions=4", &format!("lease revoke {lease}"));
        assert!(output.ends_with("has ended)\nDone: 1 restored, 1 skipped.\n"), "{output}");
    };
    on_quorate(scenario, &[]);
}

/// Deletes three keys, and restores them one at a time through a relay that holds back the second write.
fn start_undo(shell: Shell) -> (Going, Relay) {
    shell.ok(&format!("put a/1 old; put a/2 {HELD}; put a/3 old; del a/ --prefix"));
    let relay = Relay::start(shell.directory(), HELD);
    let words =
        ["undo", "a/", "--revisions=5", "--apply", "--accept-skipped", "--max-txn-ops=1", "--command-timeout=60s"];
    (Going::start(&relay.endpoint, &words), relay)
}

#[test]
fn a_write_whose_reply_is_lost_is_not_repeated() {
    let scenario = |shell: Shell| {
        let (mut undo, relay) = start_undo(shell);
        let mut request = relay.held();
        request.deliver();
        assert_eq!(shell.ok("del a/2"), "1\n");
        request.disconnect_client();
        assert_eq!(undo.wait(), 0);
        assert_eq!(shell.ok("get a/ --prefix"), "a/1\nold\na/3\nold\n");
    };
    on_quorate(scenario, &[]);
}

#[test]
fn a_killed_undo_resumes_and_its_delayed_write_has_no_effect() {
    let scenario = |shell: Shell| {
        let (mut undo, relay) = start_undo(shell);
        let mut request = relay.held();
        undo.end(Signal::KILL);
        assert!(
            shell
                .ok("del a/1; undo a/ --revisions=5 --apply --accept-skipped")
                .ends_with("Done: 2 restored, 1 skipped.\n")
        );
        shell.ok("put a/2 later");
        request.deliver();
        assert_eq!(shell.ok("get a/ --prefix"), "a/2\nlater\na/3\nold\n");
    };
    on_quorate(scenario, &[]);
}
