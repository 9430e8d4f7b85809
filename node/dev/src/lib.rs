//! `quorate dev`: a local cluster for learning, development and tests.
//!
//! The process that the user starts is the *parent*. It runs each member as a child process, relays the traffic between
//! the members so that it can cut it, and serves the console on a port of its own. The parent has only one thread that
//! runs tasks, because the kernel kills a member when the thread that started it exits (on Linux).
//!
//! This package is internal to Quorate, and can change in any release.
// `println!` and `eprintln!` panic on a closed pipe.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod chaos;
mod client;
mod cluster;
mod data_dir;
mod fixture;
mod inherited;
mod network;
mod options;
mod ports;
mod process;
#[cfg(test)]
mod reference;
mod routes;
mod scratch;
mod signals;
mod supervisor;
mod tls;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{SIGINT, SIGTERM};
use quorate_server::console;
use quorate_system::signals::end_by;
use quorate_system::task;
use tokio::signal::unix::{Signal, SignalKind};

use self::chaos::{Injector, Relay, Timeline};
use self::cluster::Cluster;
use self::data_dir::DataDir;
pub use self::inherited::Inherited;
use self::options::{Invocation, Options, help};
use self::ports::Ports;
use self::scratch::Scratch;
use self::signals::Signals;
use self::tls::Tls;

/// The time that the members have to become ready. They may have to load a large store.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Why `quorate dev` fails.
#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error(transparent)]
    Port(#[from] ports::PortError),
    #[error(transparent)]
    DataDir(#[from] data_dir::DataDirError),
    #[error(transparent)]
    Action(#[from] client::CommandError),
    #[error("cannot create a temporary directory in {}: {error}", .parent.display())]
    Scratch { parent: PathBuf, error: io::Error },
    #[error("cannot write the {name} to {}: {error}", .path.display())]
    Report { name: &'static str, path: PathBuf, error: io::Error },
    #[error("the cluster did not start: {0}")]
    MemberExited(String),
    #[error("the cluster did not start: {0} is not ready after {START_TIMEOUT:?}")]
    NotReady(String),
    #[error("cannot {0}: {1}")]
    Io(&'static str, io::Error),
}

/// Runs `quorate dev` or one of its hidden subcommands. Returns `None` for other `args`, which exclude the program name.
pub fn run(args: &[String], inherited: &Inherited) -> Option<ExitCode> {
    if let Err(error) = process::exit_with_parent() {
        print_error(error);
        return Some(ExitCode::FAILURE);
    }
    let invocation = match args.split_first()? {
        (name, []) if name == scratch::COMMAND => return Some(scratch::run_cleanup()),
        (name, [parent, args @ ..]) if name == supervisor::COMMAND => {
            return Some(supervisor::run(parent, args).unwrap_or_else(fixture::fail));
        }
        (name, [settings, program, args @ ..]) if name == inherited::COMMAND => {
            return Some(inherited::exec(settings, program, args).unwrap_or_else(fixture::fail));
        }
        (name, args) if name == "dev" => Invocation::parse(args),
        _ => return None,
    };
    let ended = match invocation {
        Ok(Invocation::Help) => {
            print(&help());
            Ok(ExitCode::SUCCESS)
        }
        Ok(Invocation::Start(options)) => block_on(serve(&options)).map(end_by),
        Ok(Invocation::Run(options, fixture)) => Ok(fixture::run(&options, &fixture, inherited)),
        Ok(Invocation::Command { console_port, path }) => block_on(async {
            print(&client::command(console_port, &path).await?);
            Ok(ExitCode::SUCCESS)
        }),
        Err(error) => {
            let hint = error.hint().unwrap_or_else(|| "Run \"quorate help dev\" for the actions and flags.".to_owned());
            print_error(format_args!("Error: {error}\n{hint}"));
            return Some(ExitCode::from(2));
        }
    };
    Some(ended.unwrap_or_else(|error| {
        print_error(format_args!("Error: {error}"));
        ExitCode::FAILURE
    }))
}

/// Runs `future` on this thread, and then drops all tasks. That drops the cluster, which kills its members.
fn block_on<T>(future: impl Future<Output = Result<T, DevError>>) -> Result<T, DevError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| DevError::Io("start the runtime", error))?.block_on(future)
}

/// A function that shows a message to the user: [`print()`] or [`note`].
type Printer = fn(&str);

/// Prints a line to stderr, with a prefix that distinguishes it from the output of the user's command.
fn note(text: &str) {
    print_error(format_args!("quorate: {text}"));
}

/// Prints a line to stderr in one write. A closed stderr is ignored.
fn print_error(line: impl Display) {
    let _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Prints a line. A closed stdout is ignored, so that the cluster survives `quorate dev | head`.
fn print(text: &str) {
    let _ = io::stdout().write_all(format!("{text}\n").as_bytes());
}

/// Quotes an argument or a path for a shell, if it needs that.
fn quote(word: &str) -> String {
    shlex::try_quote(word).expect("arguments and paths have no NUL").into_owned()
}

/// Runs the cluster until SIGINT or SIGTERM arrives, and returns that signal.
///
/// Other signals keep their default action, so `nohup` works. If one of them kills the parent, the members are
/// killed and the cleanup process deletes the files.
async fn serve(options: &Options) -> Result<SignalKind, DevError> {
    let (mut signals, mut child_exits) = listen_for_signals()?;
    let started = start(options, Arc::new(Mutex::new(Timeline::new(0, false))), print)?;
    let cluster = &started.cluster;
    tokio::select! {
        ready = until_ready(cluster, started.is_new, print) => ready?,
        signal = signals.next() => return Ok(signal),
    }
    print(&banner(&started, options));
    loop {
        tokio::select! {
            signal = signals.next() => return Ok(signal),
            _ = child_exits.recv() => cluster.reap().iter().for_each(|exit| print(exit)),
        }
    }
}

/// Returns the receiver of SIGINT and SIGTERM, and the receiver of SIGCHLD.
fn listen_for_signals() -> Result<(Signals, Signal), DevError> {
    let no_handler = |error| DevError::Io("install signal handlers", error);
    Ok((Signals::new(&[SIGINT, SIGTERM]).map_err(no_handler)?, signals::child_exits().map_err(no_handler)?))
}

/// A cluster whose members are running, but may not be ready yet.
struct Started {
    cluster: Arc<Cluster>,
    injector: Arc<Injector>,
    tls: Option<Tls>,
    console_port: u16,
    /// Whether the members have started without data.
    is_new: bool,
}

/// Starts the members and the console. With `--chaos`, clients reach the members through a relay.
fn start(options: &Options, timeline: Arc<Mutex<Timeline>>, print: Printer) -> Result<Started, DevError> {
    // Check the directory and the ports first, so that a refused start creates nothing.
    let size = match &options.data_dir {
        Some(path) => data_dir::cluster_size(path, options.members)?,
        None => options.members.unwrap_or(data_dir::MEMBERS_DEFAULT),
    };
    let Ports { mut members, console } = Ports::reserve(size, options.port, options.console_port, options.is_exposed)?;
    let data_dir = options.data_dir.as_deref().map(|path| DataDir::open(path, size)).transpose()?;
    let is_new = data_dir.as_ref().is_none_or(DataDir::is_new);
    let program = std::env::current_exe().map_err(|error| DevError::Io("find the quorate executable", error))?;
    let scratch = Scratch::create(&program);
    let scratch = scratch.map_err(|error| DevError::Scratch { parent: std::env::temp_dir(), error })?;
    let directory = data_dir.as_ref().map_or(scratch.path(), DataDir::path).join("tls");
    let tls = options.tls.map(|mode| Tls::open(&directory, mode)).transpose();
    let tls = tls.map_err(|error| DevError::Io("prepare the certificates", error))?;

    let (relay, no_port) = (Arc::<Relay>::default(), |error| DevError::Io("listen for clients", error));
    for (index, member) in members.iter_mut().enumerate() {
        if options.plan.is_some() {
            let listener = member.intercept().map_err(no_port)?;
            task::spawn(Arc::clone(&relay).serve(listener, index, member.port, tls.clone()));
        }
    }
    let mut flags = Vec::from_iter(tls.iter().flat_map(Tls::member_flags));
    // A temporary cluster is empty on purpose, so it must not have the ID of an earlier one in the same archive.
    if data_dir.is_none() && options.member_flags.iter().any(|flag| flag.starts_with("--archive=")) {
        let token = getrandom::u64().map_err(|error| DevError::Io("choose a token", std::io::Error::other(error)))?;
        flags.push(format!("--initial-cluster-token=dev-{token:x}"));
    }
    flags.extend(options.member_flags.clone());
    let cluster = Arc::new(Cluster::start(program, members, data_dir, scratch, &flags, tls.is_some())?);
    let injector = Injector::new(&cluster, relay, timeline, options.plan.clone());

    let routes = routes::router(&cluster, &injector, print, options.tls == Some(tls::Mode::Mutual));
    task::spawn(console::serve_playground(console.listener, routes));
    Ok(Started { cluster, injector, tls, console_port: console.port, is_new })
}

/// Waits until every running member serves clients, and knows the endpoints of the others.
///
/// A new cluster needs all of its members, so it fails if one exits. An existing cluster continues without that member,
/// which the user may have removed on purpose.
async fn until_ready(cluster: &Cluster, is_new: bool, print: Printer) -> Result<(), DevError> {
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
    let began = Instant::now();
    let mut noticed = began;
    // A member publishes its endpoint before it is ready. The second round makes every member apply those entries.
    for member in cluster.members().iter().chain(cluster.members()) {
        while member.is_running() && !client::is_ready(member.address()).await {
            for exit in cluster.reap() {
                if is_new || !cluster.members().iter().any(|member| member.is_running()) {
                    return Err(DevError::MemberExited(exit));
                }
                print(&exit);
            }
            if began.elapsed() >= START_TIMEOUT {
                return Err(DevError::NotReady(member.name().to_owned()));
            }
            if noticed.elapsed() >= NOTICE_INTERVAL {
                print(&format!("Still waiting for {}. Its log is {}.", member.name(), member.log().display()));
                noticed = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Returns the variables in this environment that would override `ETCDCTL_ENDPOINTS`, or conflict with it.
fn overriding_variables() -> impl Iterator<Item = &'static str> {
    ["ETCDCTL_DISCOVERY_SRV", "QUORATECTL_CONTEXT"].into_iter().filter(|name| std::env::var_os(name).is_some())
}

/// Returns the text that announces the running cluster.
fn banner(Started { cluster, tls, console_port, .. }: &Started, options: &Options) -> String {
    let members = cluster.members();
    let size = if members.len() == 1 { "1 member".to_owned() } else { format!("{} members", members.len()) };
    let endpoints = cluster.endpoints();
    // Even the default port is exported, because quoratectl would otherwise use its current context.
    let mut export = format!("  export ETCDCTL_ENDPOINTS={endpoints}\n");
    for name in overriding_variables() {
        export += &format!("  unset {name}\n");
    }
    for (name, path) in tls.iter().flat_map(Tls::variables) {
        export += &format!("  export {name}={}\n", quote(&path));
    }
    let (data, fate) = (cluster.data_path().display(), if options.data_dir.is_some() { "kept" } else { "deleted" });
    format!(
        "\
Quorate is running with {size}.

  Endpoints  {endpoints}
  Console    http://127.0.0.1:{console_port}/console/
  Data       {data} ({fate} on exit)

Try these commands in another terminal:

{export}  quoratectl put greeting hello
  quoratectl get greeting
  quoratectl status

Press Ctrl-C to stop."
    )
}
