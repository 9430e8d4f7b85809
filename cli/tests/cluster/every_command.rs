//! Checks the rules that hold for all commands, by running the example of each row in the command table.

mod accidents;

use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_cli::commands::program;
use quorate_cli::line::Command;

use super::contexts::Home;
use super::server::Server;
use super::status::{endpoint, start};

const PASSWORD: &str = "only-for-this-cluster";

/// These examples run for a long time, or name other hosts or absolute paths. A line in [`REPLACEMENTS`] covers some.
const SKIPPED: &[&str] = &[
    "archive check",
    "archive export",
    "archive list",
    "archive verify",
    "check",
    "context",
    "doctor",
    "elect",
    "fault",
    "kubernetes",
    "make-mirror",
    "member add",
    "top",
    "watch",
];
const REPLACEMENTS: &[&str] = &["doctor", "endpoint metrics --cluster", "top --count=1 --interval=100ms"];

fn commands() -> impl Iterator<Item = &'static Command> {
    program("quoratectl").commands()
}

fn is_in_etcd(is_wanted: impl Fn(&Command) -> bool) -> bool {
    ["etcdctl", "etcdutl"].iter().flat_map(|name| program(name).commands()).any(is_wanted)
}

fn examples() -> impl Iterator<Item = &'static str> {
    let runnable = commands().filter(|command| !SKIPPED.iter().any(|start| command.name.starts_with(start)));
    runnable.map(|command| command.example).chain(REPLACEMENTS.iter().copied())
}

/// A socket that relays to a server, and keeps the bytes that clients send.
struct Tap {
    endpoint: String,
    received: Arc<Mutex<Vec<u8>>>,
}

impl Tap {
    /// Relays to the socket `client.sock` in `directory`.
    fn start(directory: &Path) -> Self {
        let path = directory.join("tap.sock");
        let target = directory.join("client.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let tap = Self { endpoint: format!("unix://{}", path.display()), received: Arc::default() };
        let received = Arc::clone(&tap.received);
        thread::spawn(move || {
            for client in listener.incoming().map(Result::unwrap) {
                let server = UnixStream::connect(&target).unwrap();
                copy(&client, &server, Arc::clone(&received));
                copy(&server, &client, Arc::default());
            }
        });
        tap
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.received.lock().unwrap()).into_owned()
    }
}

fn copy(from: &UnixStream, to: &UnixStream, kept: Arc<Mutex<Vec<u8>>>) {
    let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            kept.lock().unwrap().extend(&buffer[..length]);
            to.write_all(&buffer[..length])?;
        }
        to.shutdown(std::net::Shutdown::Both)
    });
}

/// Starts a cluster whose member m2 advertises `tap`, and runs all examples at m1, which clients reach with `scheme`.
async fn check_that_no_password_reaches(tap: &Tap, second: &Home, scheme: &str, refusal: &str) {
    let home = Home::new();
    home.run("cert create tls m1=localhost", 0);
    let [one, two] = [&home, second].map(|home| home.path().display());
    let cluster = format!("--initial-cluster=m1=unix://{one}/peer.sock,m2=unix://{two}/peer.sock");
    let m1 = [
        "--name=m1".to_owned(),
        cluster.clone(),
        format!("--cert-file={one}/tls/members/m1/server.crt"),
        format!("--key-file={one}/tls/members/m1/server.key"),
        "--allow-plaintext-urls".to_owned(),
    ];
    let m2 = ["--name=m2".to_owned(), cluster, format!("--advertise-client-urls={}", tap.endpoint)];
    let (mut m1, mut m2) =
        tokio::join!(Server::start_with(home.path(), scheme, &m1), Server::start_with(second.path(), "unix", &m2));
    let flags = format!(
        "--endpoints={} --cacert=tls/members/m1/ca.crt --user=root:{PASSWORD} --command-timeout=60s",
        m1.endpoint
    );
    // The example of `move-leader` makes m2 the leader, so the last line has to look for it.
    for example in examples().chain(["move-leader m1"]) {
        home.command(&format!("{flags} {example}")).output().unwrap();
        assert!(!tap.text().contains(PASSWORD), "{example}");
    }
    for line in ["doctor -w json --dial-timeout=30s", "defrag --cluster"] {
        home.check(&format!("{flags} {line}"), 1, refusal);
    }
    tokio::join!(m1.stop(), m2.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_password_leaves_tls() {
    let second = Home::new();
    check_that_no_password_reaches(&Tap::start(second.path()), &second, "unixs", "that URL has no TLS").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_password_goes_to_another_cluster() {
    let other = Home::new();
    let mut server = Server::start(other.path()).await;
    super::undo::Shell(&server.endpoint).ok("user add root:other; user grant-role root root; auth enable");
    check_that_no_password_reaches(&Tap::start(other.path()), &Home::new(), "unix", "a member of another cluster")
        .await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_v2_command_follows_an_advertised_url_to_another_cluster() {
    let [home, other] = [Home::new(), Home::new()];
    let mut stranger = Server::start_with(other.path(), "unix", &["--enable-v2".to_owned()]).await;
    let tap = Tap::start(other.path());
    let flags = ["--enable-v2".to_owned(), format!("--advertise-client-urls={}", tap.endpoint)];
    let mut server = Server::start_with(home.path(), "unix", &flags).await;
    let start =
        format!("ETCDCTL_API=2 --endpoints={} --username=root:pw --timeout=60s --total-timeout=60s", server.endpoint);
    home.check(&format!("{start} set k v"), 4, "does not lead to this cluster");
    home.run(&format!("{start} cluster-health"), 0);
    assert!(!tap.text().contains("Basic ") && !tap.text().contains("PUT "), "{}", tap.text());
    tokio::join!(server.stop(), stranger.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_child_of_a_lock_chooses_between_the_current_context_and_its_parents_cluster() {
    let home = Home::new();
    let mut server = Server::start(home.path()).await;
    let prod = Tap::start(home.path());
    home.run(&format!("context set prod --endpoints {}", prod.endpoint), 0);
    home.run("context use prod", 0);
    let lock = format!("--endpoints={} lock l -- {}", server.endpoint, env!("CARGO_BIN_EXE_quoratectl"));
    for example in examples() {
        home.command(&format!("{lock} {example}")).output().unwrap();
        assert!(prod.text().is_empty(), "{example}");
    }
    home.check(&format!("{lock} get app/color"), 128, "pass the same --endpoints for its cluster, or --context prod");
    assert_eq!(home.run(&format!("--endpoints={} get app/color", server.endpoint), 0), "", "a child has written");
    home.run("context use --none", 0);
    home.run(&format!("{lock} put app/color green"), 0);
    home.check(&format!("{lock} get app/color"), 0, "green");
    server.stop().await;
}

/// Runs the examples on a new cluster of three, with `count` of its endpoints in the current context. Returns those that fail.
async fn failing_examples(count: usize) -> Vec<&'static str> {
    let home = Home::new();
    let members = join_all([1, 2, 3].map(|number| start(home.path(), number))).await;
    join_all(members.iter().map(|member| member.ready())).await;
    let endpoints = Vec::from_iter((1..=count).map(|number| endpoint(home.path(), number))).join(",");
    home.run(&format!("context set c --endpoints {endpoints} --command-timeout 60s"), 0);
    home.run("context use c", 0);
    // `doctor` also fails if the machine is busy.
    let examples = examples().filter(|example| *example != "doctor");
    let failing = examples.filter(|example| !home.command(example).output().unwrap().status.success()).collect();
    join_all(members.into_iter().map(|member| member.stop(Duration::ZERO))).await;
    failing
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_needs_fewer_endpoints_than_those_of_all_members() {
    let with_one = failing_examples(1).await;
    assert!(with_one.len() < examples().count() / 2 && !with_one.contains(&"snapshot save backup.db"), "{with_one:?}");
    assert_eq!(failing_examples(3).await, with_one);
}

#[tokio::test(flavor = "multi_thread")]
async fn none_of_our_own_commands_prompts_on_stdout() {
    let home = Home::new();
    let mut server = Server::start(home.path()).await;
    let is_etcds = |example: &str| is_in_etcd(|it| example.starts_with(it.example));
    for example in examples().filter(|example| !is_etcds(example)) {
        let output = home.command(&format!("--endpoints={} --user=ann {example}", server.endpoint)).output().unwrap();
        assert!(!String::from_utf8_lossy(&output.stdout).contains("Password"), "{example}");
    }
    assert_eq!(home.run(&format!("--endpoints={} --user=ann get k", server.endpoint), 0), "Password: \n");
    server.stop().await;
}

#[test]
fn a_misspelled_command_fails() {
    let home = Home::new();
    let pairs = commands().filter_map(|command| command.name.split_once(' '));
    for (group, name) in pairs.filter(|(group, _)| commands().all(|command| command.name != *group)) {
        home.check(&format!("{group} {name}x"), 1, &format!("Did you mean \"quoratectl {group} {name}\"?"));
        assert_eq!(home.run(&format!("{group} help"), 0), home.run(&format!("{group} --help"), 0));
    }
    for verb in ["select", "switch", "use-context"] {
        home.check(&format!("context {verb} staging"), 1, "Did you mean \"quoratectl context use\"?");
    }
    home.check("context staging", 1, "Its commands are: delete, list, set, show, update, use.");
    home.check("migrate statsu", 128, "migrate");
    home.check("context", 0, "Available Commands");
}

#[test]
fn no_command_ignores_a_stray_word() {
    let takes_no_words = |command: &&Command| ["", "[options]"].contains(&command.usage);
    for command in commands().filter(takes_no_words) {
        Home::new().run(&format!("--endpoints=unix://none {} staging", command.name), 128);
    }
}
