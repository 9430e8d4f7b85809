//! Tests named contexts. Each test has a home directory of its own.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_launcher::programs;

use super::command::OnTerminal;
use super::server::Server;
use super::status::{endpoint, start};

/// A user's home and working directory.
pub(super) struct Home(tempfile::TempDir);

impl Home {
    pub(super) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns quoratectl with the words of `line`. Leading words such as `NAME=value` are variables, and `+` is a space.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = programs::command(env!("CARGO_BIN_EXE_quoratectl"));
        command.env("HOME", self.0.path()).env("NO_COLOR", "1").current_dir(&self.0).stdin(Stdio::null());
        for word in line.split(' ').map(|word| word.replace('+', " ")) {
            match word.split_once('=').filter(|_| word.starts_with(char::is_uppercase)) {
                Some((name, value)) => command.env(name, value),
                None => command.arg(word),
            };
        }
        command
    }

    /// Returns stdout and stderr, after checking the exit code.
    pub(super) fn run(&self, line: &str, code: i32) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    }

    pub(super) fn check(&self, line: &str, code: i32, expected: &str) {
        let text = self.run(line, code);
        assert!(text.contains(expected), "{line}: {text}");
    }

    fn on_terminal(&self, line: &str) -> String {
        OnTerminal::start(self.command(line)).finish().1
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(format!(".config/quorate/contexts/{name}.toml"))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a member refuses a removal for five seconds after its start"]
async fn a_context_follows_the_members_of_its_cluster() {
    let home = Home::new();
    let mut members = join_all([1, 2, 3].map(|number| start(home.path(), number))).await;
    join_all(members.iter().map(|member| member.ready())).await;
    let [m1, m2, m3] = [1, 2, 3].map(|number| endpoint(home.path(), number));
    let doctor = || String::from_utf8(home.command("--context c doctor -w json").output().unwrap().stdout).unwrap();
    let is_stale = || doctor().contains(r#""kind":"context""#);

    // No member advertises this address, so it may belong to a load balancer.
    symlink(home.path().join("m1.sock"), home.path().join("alias.sock")).unwrap();
    home.run(
        &format!("context set c --endpoints unix://{}/alias.sock --command-timeout 60s", home.path().display()),
        0,
    );
    assert!(!is_stale());

    home.run(&format!("context set c --endpoints {m1}"), 0);
    assert!(doctor().contains(&format!("it lacks {m2}, {m3}")), "{}", doctor());
    assert!(!is_stale(), "a context may list only some members");
    home.check(&format!("context update c --endpoints {m2}"), 128, "remove --endpoints");
    let added = home.run("ETCDCTL_ENDPOINTS=unix:other context update c", 0);
    assert_eq!(added, format!("Added {m2} to the context c.\nAdded {m3} to the context c.\n"));
    assert!(!is_stale());

    home.run(&format!("--endpoints {m1} --command-timeout 60s member remove m3 --yes"), 0);
    members.pop().unwrap().stop(Duration::ZERO).await;
    home.run("--context c put k v", 0);
    assert!(doctor().contains(&format!("it still lists {m3}")), "{}", doctor());
    home.run("context use c", 0);
    assert_eq!(home.run("context update", 0), format!("Removed {m3} from the context c.\n"));
    home.check("context list", 0, &format!("{m1},{m2}\n"));
    join_all(members.into_iter().map(|member| member.stop(Duration::ZERO))).await;
}

/// Regression: these commands failed if they began during an election.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for several elections"]
async fn a_command_that_looks_for_the_leader_waits_for_an_election() {
    let home = Home::new();
    let mut members = join_all([1, 2, 3].map(|number| start(home.path(), number))).await;
    join_all(members.iter().map(|member| member.ready())).await;
    let endpoints = [1, 2, 3].map(|number| endpoint(home.path(), number)).join(",");
    home.run(&format!("context set c --endpoints {endpoints} --command-timeout 60s"), 0);
    join_all(members.drain(1..).map(|member| member.stop(Duration::ZERO))).await;
    let update = || home.command("--context c --command-timeout 1s context update c").output().unwrap();
    assert!(
        (0..60).any(|_| String::from_utf8_lossy(&update().stderr).contains("no member that responds has a leader"))
    );

    let spawn = |line| home.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let [update, base] = ["context update c", "--context c archive base"].map(spawn);
    tokio::time::sleep(Duration::from_secs(3)).await;
    members.push(start(home.path(), 2).await);
    let [update, base] = [update, base].map(|command| command.wait_with_output().unwrap());
    assert!(update.status.success(), "{update:?}");
    assert!(String::from_utf8_lossy(&base.stderr).contains("without --archive"), "{base:?}");

    // The followers still name a leader that has just stopped.
    members.push(start(home.path(), 3).await);
    for number in 1..=3 {
        join_all(members.iter().map(|member| member.ready())).await;
        members.remove(0).stop(Duration::ZERO).await;
        home.check("--context c archive base", 1, "without --archive");
        members.push(start(home.path(), number).await);
    }
    join_all(members.into_iter().map(|member| member.stop(Duration::ZERO))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suggested_command_reaches_the_same_cluster_and_has_no_secret() {
    let (home, folder) = (Home::new(), Home::new());
    let server = Server::start(folder.path()).await;
    let endpoint = &server.endpoint;
    let flag = format!("--endpoints={endpoint}");
    let variable = format!("ETCDCTL_ENDPOINTS={endpoint}");
    home.run(&format!("{flag} put used/k v"), 0);
    let suggests = |start: &str, expected: &str| {
        let expected = format!("Delete with \"quoratectl {expected} del --prefix -- used/\" first");
        home.check(&format!("{start} check perf --prefix=used/"), 3, &expected);
    };
    suggests(&flag, &flag);
    suggests(&variable, &flag);
    suggests(
        &format!("{flag} --insecure-transport --user=ann:secret"),
        &format!("{flag} --insecure-transport=true --user=ann"),
    );
    suggests(&format!("{variable} ETCDCTL_USER=ann ETCDCTL_PASSWORD=secret"), &format!("{flag} --user=ann"));
    suggests(&format!("{variable} ETCDCTL_USER=ann:secret"), &flag);
    // The variable may still be set when the suggested command runs.
    assert_eq!(home.run(&format!("{variable} {flag} get used/k"), 0), "used/k\nv\n");

    home.run(&format!("context set here {flag}"), 0);
    home.run("context use here", 0);
    suggests("--hex=false", "--context here");
    suggests("QUORATECTL_CONTEXT=here --user=ann:secret", "--context here --user=ann");
    home.run("context set other --endpoints=unix:other", 0);
    home.run("context use other", 0);
    suggests(&variable, &format!("--context '' {flag}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_the_cluster_of_the_chosen_context() {
    let (home, folders) = (Home::new(), [Home::new(), Home::new()]);
    let (one, two) = tokio::join!(Server::start(folders[0].0.path()), Server::start(folders[1].0.path()));
    let variable = format!("ETCDCTL_ENDPOINTS={}", two.endpoint);
    home.run(&format!("{variable} context set one --endpoints {}", one.endpoint), 0);
    home.run(&format!("{variable} context set two --from-env"), 0);
    assert_eq!(home.run("--context one put k first", 0) + &home.run("put k second --context=two", 0), "OK\nOK\n");
    home.check(&format!("{variable} context use one"), 1, "unset ETCDCTL_ENDPOINTS");
    home.check("QUORATECTL_CONTEXT=two context use one", 1, "unset QUORATECTL_CONTEXT");
    home.check("context show", 0, "# one (current)");
    home.check("QUORATECTL_CONTEXT=two context use --none", 0, "unset QUORATECTL_CONTEXT");
    home.check("context --context one", 1, "context use");
    home.check("context show", 1, "no context is current");
    home.run(&format!("{variable} context use two"), 0);
    home.run("context use one", 0);
    symlink("/bin/sh", home.path().join("etcdctl")).unwrap();
    home.check("lock l -- ./etcdctl -c true", 0, "etcdctl ignores the context one");
    let program = env!("CARGO_BIN_EXE_quoratectl");
    for (prefix, expected, advice) in [
        ("QUORATECTL_CONTEXT=two --context one".to_owned(), "first", "--context one for its cluster, or --context two"),
        ("--context two".to_owned(), "second", "--context two for its cluster, or --context one"),
        (format!("--endpoints {}", two.endpoint), "second", "the same --endpoints for its cluster, or --context one"),
    ] {
        assert_eq!(home.run(&format!("{prefix} get k"), 0), format!("k\n{expected}\n"), "{prefix}");
        home.check(&format!("{prefix} lock l -- {program} get k"), 128, advice);
    }
    for (prefix, expected) in [
        ("--hex=false".to_owned(), "first"),
        ("QUORATECTL_CONTEXT=two".to_owned(), "second"),
        (variable.clone(), "second"),
        (format!("{variable} --context one"), "first"),
    ] {
        assert_eq!(home.run(&format!("{prefix} get k"), 0), format!("k\n{expected}\n"), "{prefix}");
        home.check(&format!("{prefix} lock l -- {program} get k"), 0, expected);
        home.check(
            &format!("{prefix} watch k --rev=1 -- /bin/sh -c echo+child+$({program}+get+k);false"),
            1,
            &format!("child k {expected}"),
        );
    }
    for (choice, flag) in
        [("", "--context=one"), ("QUORATECTL_CONTEXT=one", ""), ("", &format!("--endpoints={}", one.endpoint))]
    {
        home.check(&format!("--context two lock l -- /bin/sh -c +{choice}+{program}+{flag}+get+k"), 0, "first");
    }
    home.check(&format!("--context two lock l -- {program} context use one"), 0, "pass --context to them");
    let switch = format!("{program}+context+use+two&&{program}+del+k");
    home.check(&format!("lock l -- /bin/sh -c {switch}"), 128, "--context one for its cluster, or --context two");
    home.check("context show", 0, "# two (current)");
    home.run("context use one", 0);
    home.check("context list", 0, &format!("* one   -     {}\n  two ", one.endpoint));
    home.check("context list -w json", 0, r#"{"contexts":[{"name":"one","current":true,"#);
    for (line, expected) in [("get ", "k\n"), ("context use t", "two\n"), ("get --context ", "one\ntwo\n")] {
        assert_eq!(home.run(&format!("__complete {line}"), 0), format!("{expected}:4\n"));
    }

    assert_eq!(home.on_terminal("del other"), format!("Context: one ({})\r\n0\r\n", one.endpoint));
    assert!(home.on_terminal(&format!("{variable} del other")).contains("is used instead of one"));
    assert_eq!(home.on_terminal("get k"), "k\r\nfirst\r\n");
    assert!(home.on_terminal("status").starts_with("Context: one ("));
    let conflict = format!("{variable} --endpoints a:1 get k");
    assert!(home.on_terminal(&conflict).starts_with("Error: both --endpoints and ETCDCTL_ENDPOINTS are set"));
    home.check(&conflict, 1, "Error: both --endpoints and ETCDCTL_ENDPOINTS are set");
    assert!(home.on_terminal(&conflict).contains("To switch between clusters"));
    assert!(!home.on_terminal(&format!("{variable} ETCDCTL_HEX=true --hex get k")).contains("Hint"));
    home.check(&format!("{variable} context show"), 0, "unset ETCDCTL_ENDPOINTS");
    home.check(&format!("{variable} QUORATECTL_CONTEXT=two get k"), 0, "second");
    home.check(&format!("{variable} QUORATECTL_CONTEXT=one get k"), 128, "unset one of the variables");
    home.check(&format!("{variable} QUORATECTL_CONTEXT=gone get k"), 128, "no context named");
    // Even without the refusal, the missing file would stop the command before it connects.
    home.check("ETCDCTL_API=2 ETCDCTL_CA_FILE=missing ls", 128, "cannot use the context one");
    let printed = format!("quoratectl --context two --endpoints {} snapshot save", two.endpoint);
    let plan = home.command("--context two migrate status -w json").output().unwrap().stdout;
    assert!(String::from_utf8_lossy(&plan).contains(&printed), "{}", String::from_utf8_lossy(&plan));

    // etcdctl would fail here if it looked for the context.
    let etcdctl = |line: &str| home.command(line).arg0("etcdctl").output().unwrap();
    let debug = etcdctl("QUORATECTL_CONTEXT=missing --debug --user=a:b --cert= get k").stderr;
    assert!(String::from_utf8_lossy(&debug).contains("ETCDCTL_ENDPOINTS=[127.0.0.1:2379]"));
    assert!(etcdctl("get k --context one").stderr.starts_with(b"Error: unknown flag: --context"));

    home.check("context delete one", 0, "No context is current now");
    home.check("context show", 1, "no context is current");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_saved_only_on_request() {
    let home = Home::new();
    let server = Server::start(home.0.path()).await;
    home.check(&format!("context set c --endpoints {} --user root:secret", server.endpoint), 0, "was not saved");
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        home.run(&format!("--context c --user= {line}"), 0);
    }
    home.run("context use c", 0);
    let is_saved = || std::fs::read_to_string(home.file("c")).unwrap().contains("secret");
    assert!(!is_saved());
    let mut terminal = OnTerminal::start(home.command("put k v"));
    terminal.wait_for("(context c) Password: ");
    terminal.type_in("secret\n");
    assert_eq!(terminal.finish().0, 0);
    home.run("ETCDCTL_PASSWORD=secret get k", 0);

    home.run("context set c --store-password --password secret", 0);
    assert!(is_saved() && !(home.run("context show", 0) + &home.run("context list -w json", 0)).contains("secret"));
    assert_eq!(home.file("c").metadata().unwrap().permissions().mode() & 0o077, 0);
    assert_eq!(home.run("get k", 0), "k\nv\n");

    std::fs::write(home.0.path().join("vault"), "secret\r\nnotes\n").unwrap();
    home.run("context set c --password-command cat+vault", 0);
    assert!(!is_saved());
    assert_eq!(home.run("get k", 0), "k\nv\n");
    for (command, expected) in [("exit+3", "exit status 3"), ("true", "printed no password"), ("yes", "longer than")] {
        home.run(&format!("context set c --password-command {command}"), 0);
        home.check("get k", 1, expected);
    }
    home.check("context set c --user ann", 0, "Removed the saved password-command, because the user has changed.");
    assert!(!home.run("context show", 0).contains("password"));

    home.run("context set c --store-password --password secret", 0);
    assert!(home.on_terminal("get k").contains("the password of the context c"));
    for line in ["--user root:wrong get k", "ETCDCTL_PASSWORD=wrong get k"] {
        assert!(home.on_terminal(line).contains("Check --user and --password."), "{line}");
    }
    home.run(&format!("context set c --endpoints unix://other,{}", server.endpoint), 0);
    assert!(is_saved());
    home.check("context set c --endpoints unix://third", 0, "Removed the saved password, because none of the old");
    assert!(!is_saved());
}

#[test]
fn mistakes_are_refused_and_change_nothing() {
    let home = Home::new();
    home.check("context list", 0, "There are no contexts");
    home.run("context set good --endpoints unix://none", 0);
    let before = std::fs::read(home.file("good")).unwrap();
    for (line, expected) in [
        ("context set ../up --endpoints a:1", "invalid context name"),
        ("context set new", "nothing to save"),
        ("context set new --user ann", "needs endpoints"),
        ("context set good --endpoints localhost", "not a valid endpoint"),
        ("context set good --endpoints https://ann:secret@a:1", "must not contain a user or a password"),
        ("cert create pki --client a --save-context new --endpoints http://a:1", "needs endpoints with TLS"),
        ("context set good --cacert missing.crt", "missing.crt: no such file"),
        ("context set good --unset endpoints", "needs endpoints"),
        ("context set good --unset endpoint", "did you mean endpoints?"),
        ("context set good --store-password", "needs --user"),
        ("context set good --auth-jwt-token t", "tokens expire"),
        ("context use goo", "the contexts are good"),
        ("context use", "a name or --none"),
        ("context delete goo", "no context named"),
        ("--context goo del k", "no context named"),
        ("cert create pki m --save-context new", "exactly one --client"),
        ("cert create pki --client a --save-context new", "needs --endpoints"),
    ] {
        home.check(line, 128, expected);
    }
    home.check("cert create pki m=a.test --client a --save-context good", 1, "exists with other settings");
    assert!(!home.file("new").exists() && !home.0.path().join("pki").exists());
    assert_eq!(std::fs::read(home.file("good")).unwrap(), before);

    assert!(!home.run("context set good --endpoints ann:secret@a", 128).contains("secret"));
    // The empty --cert stops the command before it connects.
    let seen = home.on_terminal("--context good --endpoints https://ann:secret@127.0.0.1:1 --cert= del k");
    assert!(seen.starts_with("Context: good (<redacted>@127.0.0.1:1)"), "{seen}");

    // A damaged context stops only the commands that need it.
    home.run("context use good", 0);
    std::fs::write(home.file("good"), "\nendpoint = 'unix://none'").unwrap();
    home.check("del k", 128, "good.toml: line 2: unknown setting");
    home.check("context list", 1, "good.toml: line 2");
    home.run("version", 0);
    home.check("--endpoints unix://none --command-timeout 1ms get k", 1, "the request to unix://none timed out");
    home.run("context delete good", 0);
}

#[test]
fn concurrent_changes_all_reach_a_linked_file() {
    let home = Home::new();
    home.run("context set c --endpoints a:1", 0);
    let linked = home.0.path().join("dotfile");
    std::fs::rename(home.file("c"), &linked).unwrap();
    symlink(&linked, home.file("c")).unwrap();
    let keys = ["dial-timeout", "command-timeout", "keepalive-time", "keepalive-timeout"];
    let start = |key| home.command(&format!("context set c --{key} 7s")).stdout(Stdio::null()).spawn().unwrap();
    assert!(keys.map(start).iter_mut().all(|child| child.wait().unwrap().success()));
    assert_eq!(std::fs::read_to_string(linked).unwrap().matches("\"7s\"").count(), keys.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn cert_create_saves_a_context_that_connects() {
    let home = Home::new();
    let endpoint = format!("unixs://{}/client.sock", home.0.path().display());
    let create = format!("cert create pki m=localhost --client root --save-context tls --endpoints {endpoint}");
    home.check(&create, 0, "Created the context tls");
    home.check(&create, 0, "Kept the context tls");
    let flags = [("cert", "server.crt"), ("key", "server.key"), ("trusted-ca", "ca.crt")];
    let flags = flags.map(|(flag, file)| format!("--{flag}-file={}/pki/members/m/{file}", home.0.path().display()));
    let _server = Server::start_with(home.0.path(), "unixs", &flags).await;
    assert_eq!(home.command("--context tls put k v").current_dir("/").output().unwrap().stdout, b"OK\n");

    // The alert with which the member asks for a certificate is often lost, so one try would prove little.
    for _ in 0..20 {
        home.check(&format!("status --endpoints {}", endpoint.replace("unixs:", "unix:")), 1, "TLS");
    }

    home.run("cert create pki a=localhost,a.test b=fd00::1 c=*.test --client root --save-context hosts", 0);
    home.check("context show hosts", 0, r#"endpoints = ["https://a.test:2379", "https://[fd00::1]:2379"]"#);
}
