//! A member as a process. It parses the command line, runs a member with [`launch`], and handles signals.

mod check;
pub mod entry_point;
mod failure;
mod next_step;
mod units;
mod usage;

use std::fmt::Display;
use std::process::ExitCode;
use std::time::Duration;

use quorate_etcd::config_error::{ConfigError, Mistake};
use quorate_member::lifecycle::handover_timeout;
use quorate_member::peer::REMOVED_DELAY;
use quorate_member::service::ETCD_VERSION;
use quorate_member::url::Url;
use quorate_system::service_manager::{self, State};
use quorate_system::signals::{Signals, end_by};
use quorate_system::{argv, commit, platform};
use tokio::signal::unix::SignalKind;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use self::failure::Failure;
use crate::config::{CommandLine, FLAGS_TEXT, MemberConfig};
use crate::launch::{self, Running};
use crate::telemetry::logging;
use crate::terminal::{is_called_etcd, print, print_error};
use crate::{http, unit};

/// Returns the arguments of this process without the program's name. `help` and `version` are rewritten to flags.
///
/// # Errors
/// An argument is not UTF-8. The error has been printed.
pub fn args() -> Result<Vec<String>, ExitCode> {
    argv::args(std::env::args_os().skip(1)).map(usage::expand).map_err(refuse_encoding)
}

fn refuse_encoding(error: impl Display) -> ExitCode {
    print_error(error);
    ExitCode::from(2)
}

/// Runs a member with `args` and the environment of this process, checks its configuration, or prints the help or
/// the version.
pub fn run_member(args: &[String]) -> ExitCode {
    let mut env = match argv::variables(std::env::vars_os(), "ETCD_") {
        Ok(env) => env,
        Err(error) => return refuse_encoding(error),
    };
    // These variables set nothing, but the parser refuses one that asks for protection.
    env.extend(argv::variables(std::env::vars_os(), "QUORATE_").unwrap_or_default());
    let mut warnings = Vec::new();
    match CommandLine::parse_noting(args, &env, &mut warnings) {
        Ok(CommandLine::Serve(config)) => serve(&config),
        Ok(CommandLine::Check(config)) => check::run(&config),
        Ok(CommandLine::Version) => {
            let (os, arch) = (std::env::consts::OS, go_arch());
            print(format_args!("etcd Version: {ETCD_VERSION}"));
            if !is_called_etcd() {
                print(format_args!("Quorate Version: {}", http::QUORATE_VERSION));
            }
            print(format_args!("Git SHA: {}\nGo Version: none\nGo OS/Arch: {os}/{arch}", git_sha()));
            ExitCode::SUCCESS
        }
        Ok(CommandLine::Help) => {
            print_error(usage::text());
            print(FLAGS_TEXT);
            ExitCode::SUCCESS
        }
        Err(error) => usage::refuse(&error, &warnings, usage::has_log_format(args, &env)),
    }
}

fn git_sha() -> &'static str {
    commit::get().unwrap_or("Not provided")
}

fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// How the process exits.
enum End {
    /// The process exits with this code.
    Code(ExitCode),
    /// The process exits as if this signal had killed it.
    Signal(SignalKind),
}

fn serve(config: &MemberConfig) -> ExitCode {
    if let Err(error) = logging::start(config.log_level, config.log_format, &config.log_outputs) {
        let mut refusal = ConfigError::invalid(error.to_string());
        if let logging::OpenError::File { path, error } = error {
            refusal = refusal.about(Mistake::File(path, error.kind()));
        }
        return usage::refuse(&refusal, &config.warnings, config.log_format.is_some());
    }
    // Abort on any panic. That causes an outage, but continuing after a failed assertion could lose data.
    std::panic::set_hook(Box::new(|panic| {
        match panic.payload_as_str().filter(|_| quorate_storage::fjall::has_failed_read()) {
            Some(text) => error!(error = text, "cannot read the applied state; check the disk, and restart the member"),
            None => error!(error = panic.to_string(), "panic: this is a bug"),
        }
        logging::flush();
        std::process::abort();
    }));
    if let Some(path) = &config.config_file {
        let path = path.display().to_string();
        info!(
            path,
            "loaded server configuration, other configuration command line flags and environment variables will be ignored \
             if provided"
        );
    }
    config.warnings.iter().for_each(|warning| warn!("{warning}"));
    if let Some(host) = config.default_host {
        info!(host = host.to_string(), "detected default host for advertise");
    }
    if config.locks_memory
        && let Err(error) = platform::lock_memory()
    {
        let message = "--memory-mlock failed: raise the locked-memory limit (ulimit -l)";
        warn!(error = error.to_string(), advice = unit::locked_memory_advice().as_deref(), "{message}");
    }
    // Use at least two workers, so that the kernel can interleave a large request or a TLS handshake with heartbeats.
    let workers = std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2));
    let mut runtime = crate::runtime::threads::builder();
    // Let idle threads exit soon, because a thread that has read a large range keeps that memory until it exits.
    runtime.worker_threads(workers).thread_keep_alive(Duration::from_secs(1));
    let runtime = match quorate_system::heap::collecting_runtime(&mut runtime) {
        Ok(runtime) => runtime,
        Err(error) => {
            Failure::new("cannot start threads", &error).log(config);
            logging::flush();
            return ExitCode::FAILURE;
        }
    };
    let end = runtime.block_on(run(config));
    // Only client streams are still running.
    runtime.shutdown_timeout(Duration::from_millis(100));
    logging::flush();
    match end {
        End::Code(code) => code,
        End::Signal(signal) => end_by(signal),
    }
}

async fn run(config: &MemberConfig) -> End {
    let (version, data_dir) = (http::QUORATE_VERSION, config.data_dir.display());
    info!(
        readable = format!("starting Quorate {version} name={} data-dir={data_dir}", config.name),
        name = config.name,
        data_dir = config.data_dir.display().to_string(),
        member_id = format!("{:x}", config.member.map_or(0, |member| member.0)),
        cluster_id = format!("{:x}", config.cluster.0),
        etcd_version = ETCD_VERSION,
        quorate_version = http::QUORATE_VERSION,
        git_sha = git_sha(),
        heartbeat_interval = format!("{:?}", config.heartbeat),
        election_timeout = format!("{:?}", config.election_timeout),
        snapshot_count = config.snapshot_count,
        snapshot_catchup_entries = config.catchup_entries,
        quota_backend_bytes = config.quota_bytes.unwrap_or(0),
        memory_budget_bytes = config.budget.bytes(),
        max_request_bytes = config.limits.request_bytes_max,
        listen_client_urls = listed(&config.listen_client_urls),
        advertise_client_urls = listed(&config.advertise_client_urls),
        listen_peer_urls = listed(&config.listen_peer_urls),
        initial_advertise_peer_urls = listed(&config.advertise_peer_urls),
        initial_cluster_token = config.initial_cluster_token,
        v2_deprecation = "write-only",
        "starting an etcd server"
    );
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => {
            Failure::new("cannot install signal handlers", &error).log(config);
            return End::Code(ExitCode::FAILURE);
        }
    };
    let mut is_excluded = false;
    loop {
        let launched = tokio::select! {
            biased;
            launched = launch::launch_member(config, is_excluded) => launched,
            signal = signals.next() => return stopping(signal),
        };
        let ended = match launched {
            Ok(running) => {
                let ended = until_end(config, running, &mut signals).await;
                service_manager::set_status(""); // systemd keeps showing the line after the exit.
                ended
            }
            Err(error) => {
                Failure::of_launch(config, &error).log(config);
                Some(End::Code(ExitCode::FAILURE))
            }
        };
        match ended {
            Some(end) => return end,
            None => is_excluded = true,
        }
    }
}

/// Formats `urls` as a comma-separated list.
fn listed(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

/// Notifies the service manager that the process is stopping, and returns the exit for `signal`.
fn stopping(signal: SignalKind) -> End {
    notify(State::Stopping);
    service_manager::set_status("");
    End::Signal(signal)
}

/// Reports `state` to the service manager, if there is one.
fn notify(state: State) {
    if let Err(error) = service_manager::notify(state) {
        error!(error = error.to_string(), "failed to notify systemd for readiness");
    }
}

/// Serves until the process must exit, and returns how to exit. Returns `None` if the cluster has excluded this
/// incarnation. The member must then be launched again as if it had lost its disk.
async fn until_end(config: &MemberConfig, mut running: Running, signals: &mut Signals) -> Option<End> {
    let (ready, next_step) = (running.ready(), next_step::line(config));
    // These tasks are aborted when this function returns.
    let mut announcing = JoinSet::new();
    announcing.spawn(async move {
        ready.await;
        info!(next_step, "ready to serve client requests");
        service_manager::announce();
    });
    if let Some(timeout) = service_manager::watchdog_timeout() {
        announcing.spawn(running.while_turning(timeout / 3, || notify(State::Alive)));
    }
    let (excluded, removed) = (running.excluded(), running.removed());
    let end = tokio::select! {
        signal = signals.next() => stopping(signal),
        () = excluded => {
            warn!("the cluster has excluded this incarnation of the member, which stops serving and starts over");
            running.stop(Duration::ZERO).await;
            return None;
        }
        () = removed => {
            let data_dir = config.data_dir.display().to_string();
            let advice = "move it aside, and keep it until you have checked the data of the remaining members";
            warn!(data_dir, advice, "data-dir used by this member must be removed");
            if let Err(error) = running.mark_removed() {
                warn!(error = error.to_string(), "failed to mark the data directory as removed");
            }
            // Clients and load balancers must move at once, but the last frames still have to reach the peers.
            running.drain_clients();
            let _ = tokio::time::timeout(REMOVED_DELAY, signals.next()).await;
            running.stop(handover_timeout(config.election_timeout)).await;
            return Some(End::Code(ExitCode::SUCCESS));
        }
        reason = running.failed() => {
            error!(is_fatal = true, error = reason, "listener failed");
            return Some(End::Code(ExitCode::FAILURE));
        }
    };
    let (name, data_dir) = (&config.name, config.data_dir.display().to_string());
    info!(readable = "stopping", name, data_dir, "closing etcd server");
    running.stop(handover_timeout(config.election_timeout)).await;
    info!(readable = "stopped", name, data_dir, "closed etcd server");
    Some(end)
}
