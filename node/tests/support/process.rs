//! Real `quorate` processes on loopback ports and temporary directories.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_launcher::{ClusterState, Member, Process, Signal, programs};
use tonic::transport::{Channel, Endpoint};

/// How long tests wait for a member to reach a state.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// The log message of a member that begins to serve.
pub(crate) const READY: &str = "ready to serve client requests";

/// One member with its addresses and flags. Dropping it kills its process.
pub(crate) struct Node {
    pub(crate) name: String,
    scheme: &'static str,
    peer_scheme: &'static str,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    folder: PathBuf,
    flags: Vec<String>,
    /// The limit on open files, if it is lower than usual.
    files_max: Option<u32>,
    /// The value of `LD_PRELOAD`.
    preloaded: Option<PathBuf>,
    process: Process,
    /// The length of the log before the latest start.
    earlier_log_bytes: usize,
}

/// Reserves a loopback port on which nothing listens.
pub(crate) fn free_port() -> u16 {
    quorate_launcher::free_port().unwrap()
}

/// Returns the members of a new cluster, not yet started.
pub(crate) fn cluster(folder: &Path, size: usize) -> Vec<Node> {
    cluster_of(folder, size, "http", &[])
}

/// Returns the members of a new cluster with `scheme` in all URLs and with `more` flags.
pub(crate) fn cluster_of(
    folder: &Path,
    size: usize,
    scheme: &'static str,
    more: &[(&'static str, String)],
) -> Vec<Node> {
    form_cluster((1..=size).map(|n| joiner_of(folder, n, scheme)).collect(), more)
}

/// Configures `nodes` as the first members of a new cluster, with `more` flags.
pub(crate) fn form_cluster(mut nodes: Vec<Node>, more: &[(&'static str, String)]) -> Vec<Node> {
    let members: Vec<String> = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
    for node in &mut nodes {
        node.configure(&members.join(","), ClusterState::New, more);
    }
    nodes
}

/// Starts a new cluster whose members have these additional `flags`, and waits until it is ready.
pub(crate) fn started(folder: impl AsRef<Path>, size: usize, flags: &[&str]) -> Vec<Node> {
    let mut nodes = cluster(folder.as_ref(), size);
    nodes.iter_mut().for_each(|node| node.add_flags(flags));
    start_all(&mut nodes);
    nodes
}

/// Starts the only member of a new cluster with these additional `flags`, and waits until it is ready.
pub(crate) fn started_alone(folder: impl AsRef<Path>, flags: &[&str]) -> Node {
    started(folder, 1, flags).remove(0)
}

/// Starts all `nodes`, and waits until each of them is ready.
pub(crate) fn start_all(nodes: &mut [Node]) {
    let starts: Vec<usize> = nodes.iter().map(|node| node.log().matches(READY).count() + 1).collect();
    nodes.iter_mut().for_each(Node::start);
    nodes.iter_mut().zip(starts).for_each(|(node, starts)| node.wait_ready(starts));
}

/// Returns the member `m<n>`, which belongs to no cluster until [`Node::joins`] is called.
pub(crate) fn joiner(folder: &Path, n: usize) -> Node {
    joiner_of(folder, n, "http")
}

/// Returns a member like [`joiner`], with `scheme` in all URLs.
pub(crate) fn joiner_of(folder: &Path, n: usize, scheme: &'static str) -> Node {
    Node {
        name: format!("m{n}"),
        scheme,
        peer_scheme: scheme,
        client_port: free_port(),
        peer_port: free_port(),
        folder: folder.to_owned(),
        flags: vec![],
        files_max: None,
        preloaded: None,
        process: Process::new(format!("m{n}"), folder.join(format!("m{n}.log"))).without_stdout(),
        earlier_log_bytes: 0,
    }
}

/// Returns the members for the archived data directories `m1`, `m2` ... in `folder`. They use the addresses that are recorded
/// in that data, and the first member's client port is `port`.
pub(crate) fn released(folder: &Path, size: usize, port: u16) -> Vec<Node> {
    let mut nodes: Vec<Node> = (1..=size).map(|n| joiner(folder, n)).collect();
    for (node, port) in nodes.iter_mut().zip((port..).step_by(10)) {
        (node.client_port, node.peer_port) = (port, port + 1);
    }
    let mut nodes = form_cluster(nodes, &[("--initial-cluster-token", "released".to_owned())]);
    for node in &mut nodes {
        let data_dir = folder.join(&node.name).display().to_string();
        node.flag("--data-dir", &data_dir);
    }
    nodes
}

/// Runs the binary until it exits, and returns its exit code, stdout and stderr.
pub(crate) fn run(args: &[impl AsRef<std::ffi::OsStr>], env: &[(&str, &str)]) -> (i32, String, String) {
    let output =
        programs::command(env!("CARGO_BIN_EXE_quorate")).args(args).envs(env.iter().copied()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code().expect("not killed"), text(output.stdout), text(output.stderr))
}

impl Node {
    pub(crate) fn peer_url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.peer_scheme, self.peer_port)
    }

    /// Makes only the peer URL use TLS. Call this before the member is configured.
    pub(crate) fn with_peer_tls(self) -> Self {
        Self { peer_scheme: "https", ..self }
    }

    fn configure(&mut self, initial_cluster: &str, state: ClusterState, more: &[(&'static str, String)]) {
        let client = format!("{}://127.0.0.1:{}", self.scheme, self.client_port);
        let member = Member::new(&self.name, self.data_dir(), client, self.peer_url());
        self.flags = member
            .flags(initial_cluster, state)
            .into_iter()
            .chain([("--heartbeat-interval", "50".to_owned()), ("--election-timeout", "500".to_owned())])
            .chain(more.iter().cloned())
            // A switch has no value.
            .flat_map(|(flag, value)| [flag.to_owned(), value].into_iter().filter(|word| !word.is_empty()))
            .collect();
    }

    /// Configures this member to join a cluster of `members`, in which it has `id`.
    pub(crate) fn joins(&mut self, members: &[pb::Member], id: u64) {
        let own = format!("{}={}", self.name, self.peer_url());
        let others = members.iter().filter(|member| member.id != id);
        let others = others.map(|member| format!("{}={}", member.name, member.peer_ur_ls[0]));
        let initial_cluster: Vec<String> = others.chain([own]).collect();
        self.configure(&initial_cluster.join(","), ClusterState::Existing, &[]);
    }

    /// Configures this member to listen on, and advertise, a new peer address.
    pub(crate) fn moves(&mut self) {
        let before = self.peer_url();
        self.peer_port = free_port();
        let after = self.peer_url();
        self.flags.iter_mut().for_each(|flag| *flag = flag.replace(&before, &after));
    }

    /// Waits until the process exits by itself, and returns its exit code.
    pub(crate) fn wait_end(&mut self, timeout: Duration) -> Option<i32> {
        self.process.wait_timeout(timeout).unwrap_or_else(|error| panic!("{error}\n{}", self.log())).code()
    }

    /// Returns whether the process is not running.
    pub(crate) fn has_ended(&mut self) -> bool {
        !self.process.is_running()
    }

    pub(crate) async fn try_channel(&self) -> Option<Channel> {
        Endpoint::from_shared(format!("http://127.0.0.1:{}", self.client_port)).unwrap().connect().await.ok()
    }

    /// Waits until the client port accepts connections, which happens before the member serves.
    pub(crate) async fn wait_listening(&self) {
        wait_for("it does not listen", self, async || self.try_channel().await.is_some()).await;
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.folder.join(format!("{}.etcd", self.name))
    }

    /// Returns the arguments of the next start.
    pub(crate) fn flags(&self) -> Vec<String> {
        self.flags.clone()
    }

    /// Returns the value of the last flag with this name.
    pub(crate) fn flag_value(&self, name: &str) -> String {
        self.flags[self.flags.iter().rposition(|flag| flag == name).unwrap() + 1].clone()
    }

    /// Replaces all arguments for later starts.
    pub(crate) fn replace_flags(&mut self, flags: Vec<String>) {
        self.flags = flags;
    }

    /// Adds a flag for later starts. The last flag of a name wins.
    pub(crate) fn flag(&mut self, name: &str, value: &str) {
        self.flags.extend([name.to_owned(), value.to_owned()]);
    }

    /// Adds arguments for later starts. The last flag of a name wins.
    pub(crate) fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
    }

    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// Starts the process without waiting until it is ready.
    pub(crate) fn start(&mut self) {
        self.start_with_variables(&[]);
    }

    /// Starts the process with additional environment variables.
    pub(crate) fn start_with_variables(&mut self, variables: &[(&str, &str)]) {
        let mut command = match self.files_max {
            None => programs::command(env!("CARGO_BIN_EXE_quorate")),
            Some(files) => {
                let mut shell = programs::command("sh");
                shell.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_quorate")]);
                shell
            }
        };
        command.envs(self.preloaded.iter().map(|library| ("LD_PRELOAD", library)));
        command.envs(variables.iter().copied());
        self.start_command(command);
    }

    fn start_command(&mut self, mut command: Command) {
        self.earlier_log_bytes = self.log().len();
        self.process.start(command.args(&self.flags)).unwrap();
    }

    /// Starts the process, and waits until it is ready.
    pub(crate) fn start_and_wait(&mut self) {
        start_all(std::slice::from_mut(self));
    }

    /// Starts the etcd at `program` instead of Quorate, with the same flags, directory and log file.
    pub(crate) fn start_etcd(&mut self, program: &Path) {
        self.start_command(programs::command(program));
    }

    /// Loads a shared library into the process at later starts.
    pub(crate) fn preload(&mut self, library: &Path) {
        self.preloaded = Some(library.to_owned());
    }

    /// Limits the number of open files for later starts. `None` restores the usual limit.
    pub(crate) fn limit_files(&mut self, files: Option<u32>) {
        self.files_max = files;
    }

    /// Returns the current and the peak resident memory of the process, in KiB.
    pub(crate) fn memory(&self) -> [u64; 2] {
        let memory = quorate_launcher::memory(self.pid()).expect("running");
        [memory.resident_bytes / 1024, memory.peak_bytes / 1024]
    }

    /// Returns the peak resident memory of the process, in bytes.
    pub(crate) fn memory_peak(&self) -> u64 {
        quorate_launcher::memory(self.pid()).expect("running").peak_bytes
    }

    /// Returns the number of the process's threads that have this name.
    pub(crate) fn threads(&self, name: &str) -> usize {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap().flatten();
        let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
        names.filter(|found| found.trim_end() == name).count()
    }

    fn pid(&self) -> u32 {
        self.process.pid().expect("started")
    }

    /// Waits until the member has logged `text` since its latest start.
    pub(crate) fn wait_log(&self, text: &str) {
        let until = Instant::now() + TIMEOUT;
        while !self.log()[self.earlier_log_bytes..].contains(text) {
            assert!(Instant::now() < until, "{} does not log {text:?}:\n{}", self.name, self.log());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the member has logged `starts` times that it is ready.
    pub(crate) fn wait_ready(&mut self, starts: usize) {
        let probe = |process: &Process| {
            let count = process.log().matches(READY).count();
            if count < starts { Err("it has not logged that it is ready") } else { Ok(()) }
        };
        self.process.block_until_ready(TIMEOUT, probe).unwrap_or_else(|error| panic!("{error}\n{}", self.log()));
    }

    /// Waits until the member's vote counts for the first time since its latest start.
    pub(crate) fn wait_counts(&self) {
        self.wait_log(r#""recovery-state":"Normal""#);
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.kill();
    }

    /// Kills the process, and deletes its data directory.
    pub(crate) fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.data_dir()).unwrap();
    }

    /// Sends SIGSTOP, and waits until the process has stopped.
    pub(crate) fn pause(&self) {
        self.process.pause().unwrap();
    }

    /// Sends SIGCONT.
    pub(crate) fn resume(&self) {
        self.process.signal(Signal::CONT).unwrap();
    }

    /// Sends SIGTERM. Returns the exit code that a shell would see, and how long the process took to exit.
    pub(crate) fn terminate(&mut self) -> (Option<i32>, Duration) {
        let began = Instant::now();
        self.process.signal(Signal::TERM).unwrap();
        let status = self.process.wait_timeout(TIMEOUT).unwrap_or_else(|error| panic!("{error}\n{}", self.log()));
        (status.code().or_else(|| Some(128 + status.signal()?)), began.elapsed())
    }

    /// Stops an etcd with SIGTERM, and kills it if it hangs.
    pub(crate) fn stop_etcd(&mut self) {
        self.process.signal(Signal::TERM).unwrap();
        self.process.wait_or_kill();
    }

    pub(crate) async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", self.client_port)).unwrap();
        endpoint.connect().await.unwrap()
    }

    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await)
    }

    /// Waits until the member has applied every acknowledged write, by making a linearizable read.
    pub(crate) async fn catch_up(&self) {
        self.kv().await.range(pb::RangeRequest { key: "any".into(), ..Default::default() }).await.unwrap();
    }

    /// Waits until every write that was acknowledged is in the member's tables on disk. A defragmentation flushes them.
    pub(crate) async fn flush(&self) {
        self.catch_up().await;
        MaintenanceClient::new(self.channel().await).defragment(pb::DefragmentRequest {}).await.unwrap();
    }
}

/// Waits until `holds` returns true. After a minute, panics with `what` and the log of `node`.
pub(crate) async fn wait_for(what: &str, node: &Node, holds: impl AsyncFnMut() -> bool) {
    wait_at_most(TIMEOUT.as_secs(), what, node, holds).await;
}

/// Waits until `holds` returns true. After this many `seconds`, panics with `what` and the log of `node`.
pub(crate) async fn wait_at_most(seconds: u64, what: &str, node: &Node, mut holds: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(seconds);
    while !holds().await {
        assert!(Instant::now() < until, "{what}:\n{}", node.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Blocks the thread until `holds` returns true. Panics after a minute.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < until, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Repeats `attempt` until it succeeds, and returns its result. After a minute, panics with the error and the log of `node`.
pub(crate) async fn until_ok<T, E: Display>(node: &Node, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(error) => assert!(Instant::now() < until, "{error}\n{}", node.log()),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Sends a GET request over HTTP/1.1, and returns the raw status line, headers and body.
pub(crate) fn http_get(port: u16, path: &str) -> String {
    try_http_get(port, path).unwrap()
}

/// Sends a GET request like [`http_get`] to a server that may be starting or stopping.
pub(crate) fn try_http_get(port: u16, path: &str) -> io::Result<String> {
    quorate_launcher::http_get(&format!("127.0.0.1:{port}"), path, TIMEOUT)
}

/// Returns the value of `series`, which is a name with its labels as they appear in the `page` of metrics.
pub(crate) fn metric_in<T: std::str::FromStr>(page: &str, series: &str) -> T {
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("{series} is missing in:\n{page}"))
}

/// Unpacks an archive of data directories, `tests/<archive>`.
///
/// A log segment is mostly zeros, so run `fallocate --dig-holes` on it and create the archive with `tar --sparse`.
pub(crate) fn unpack(archive: &str, into: &Path) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(archive);
    let mut bytes = Vec::new();
    lzma_rs::xz_decompress(&mut BufReader::new(File::open(path).unwrap()), &mut bytes).unwrap();
    tar::Archive::new(bytes.as_slice()).unpack(into).unwrap();
}

/// Adds `node` through `by`. It retries, because a cluster refuses in the first seconds after a member has started.
pub(crate) async fn add(by: &Node, node: &mut Node, is_learner: bool) -> pb::MemberAddResponse {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![node.peer_url()], is_learner };
    let add = async || ClusterClient::new(by.channel().await).member_add(request.clone()).await;
    let added = until_ok(by, add).await.into_inner();
    node.joins(&added.members, added.member.as_ref().unwrap().id);
    added
}
