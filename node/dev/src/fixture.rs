//! `quorate dev -- COMMAND`: runs a command against a new cluster, once for each seed.
//!
//! Stdout belongs to the command, so all messages go to stderr.

mod output;
mod results;
mod seeds;
mod shrink;

use std::convert::Infallible;
use std::future::pending;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_system::signals::end_by;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::time::sleep;

use self::output::Recorder;
use super::chaos::{Failure, Fault, Injector, Timeline, lock};
use super::cluster::Cluster;
use super::options::{Chaos, Fixture, Options, URL_VARIABLE};
use super::signals::Signals;
use super::supervisor::Supervisor;
use super::tls::Tls;
use super::{
    DevError, Inherited, Printer, Started, block_on, listen_for_signals, note, print_error, start, until_ready,
};

/// The exit code if the command has passed, but `--require-faults` is not met.
const UNTESTED: u8 = 123;
/// The exit code after `--timeout`, as with the `timeout` program.
const TIMED_OUT: u8 = 124;
/// The exit code if `quorate dev` itself fails, which CI can tell from a failed test.
const FAILED: u8 = 125;
/// The time that the command has to exit after a signal, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Follows a failure if a fault has revoked a lease.
const REVOKED: &str = "A fault revoked a lease before its TTL was over, which etcd never does by itself. \
                       If your design relies on the TTL, pass --no-revoke, and omit --revoke.";

/// How a run has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Exited(u8),
    Untested,
    TimedOut,
    /// The time for shrinking ran out.
    Abandoned,
    Interrupted(SignalKind),
}

/// The things that all runs of the command share.
struct Runner<'a> {
    options: &'a Options,
    fixture: &'a Fixture,
    inherited: &'a Inherited,
    /// The user's working directory.
    directory: PathBuf,
}

/// Runs the command, and returns the exit code of `quorate dev`.
pub(super) fn run(options: &Options, fixture: &Fixture, inherited: &Inherited) -> ExitCode {
    match run_seeds(options, fixture, inherited) {
        Ok(End::Exited(status)) => status.into(),
        Ok(End::Untested) => UNTESTED.into(),
        Ok(End::TimedOut | End::Abandoned) => TIMED_OUT.into(),
        // `end_by` reports success in the first process of a container, but an interrupted test has not passed.
        Ok(End::Interrupted(signal)) if std::process::id() == 1 => (128 + signal.as_raw_value() as u8).into(),
        Ok(End::Interrupted(signal)) => end_by(signal),
        Err(error) => fail(error),
    }
}

/// Reports a failure of `quorate dev` itself, and returns its exit code.
pub(super) fn fail(error: DevError) -> ExitCode {
    print_error(format_args!("Error: {error}"));
    FAILED.into()
}

/// Runs the command once without chaos, or else for each seed until a run fails.
fn run_seeds(options: &Options, fixture: &Fixture, inherited: &Inherited) -> Result<End, DevError> {
    let runner = Runner { options, fixture, inherited, directory: std::env::current_dir().map_err(no_directory)? };
    match &fixture.chaos {
        Some(chaos) => seeds::run(&runner, chaos),
        None => block_on(run_once(&runner, options, &Arc::new(Mutex::new(Timeline::new(0, false))), Duration::MAX)),
    }
}

fn no_directory(error: std::io::Error) -> DevError {
    DevError::Io("use the working directory", error)
}

impl Runner<'_> {
    /// Runs the command once, and returns to the user's working directory, which the cluster changes.
    fn run(&self, options: &Options, timeline: &Arc<Mutex<Timeline>>, limit: Duration) -> Result<End, DevError> {
        let end = block_on(run_once(self, options, timeline, limit));
        std::env::set_current_dir(&self.directory).map_err(no_directory)?;
        end
    }
}

/// Starts a cluster with `options`, and runs the command. The run is abandoned after `limit`.
async fn run_once(
    runner: &Runner<'_>,
    options: &Options,
    timeline: &Arc<Mutex<Timeline>>,
    limit: Duration,
) -> Result<End, DevError> {
    let Runner { fixture, inherited, directory, .. } = runner;
    let (print, out_of_time) = (lock(timeline).printer(), sleep(limit));
    let (mut signals, child_exits) = listen_for_signals()?;
    let Started { cluster, injector, tls, console_port, is_new } = start(options, Arc::clone(timeline), print)?;
    tokio::select! {
        biased;
        signal = signals.next() => return Ok(End::Interrupted(signal)),
        ready = until_ready(&cluster, is_new, note) => ready?,
    }
    let (endpoints, url) = (cluster.endpoints(), format!("http://127.0.0.1:{console_port}"));
    print(&format!("Endpoints {endpoints}, console {url}/console/"));
    if fixture.chaos.is_some() {
        lock(timeline).start();
    }
    let mut variables =
        vec![("ETCDCTL_ENDPOINTS", endpoints.clone()), ("ETCD_ENDPOINTS", endpoints), (URL_VARIABLE, url)];
    variables.extend(tls.iter().flat_map(Tls::variables));
    // Clients ignore an empty variable.
    variables.extend(super::overriding_variables().map(|name| (name, String::new())));
    let mut recorder = Recorder::default();
    let output = match fixture.chaos.as_ref().is_some_and(Chaos::records_output) {
        true => recorder.start(timeline).map_err(|error| DevError::Io("record the command's output", error))?,
        false => [Stdio::inherit(), Stdio::inherit()],
    };
    let command = Supervisor::start(cluster.program(), &fixture.command, directory, variables, inherited, output);
    let mut command = command.map_err(|error| DevError::Io("start the command", error))?;

    let faults = async {
        injector.run().await;
        pending::<Infallible>().await
    };
    let end = tokio::select! {
        biased;
        signal = signals.next() => End::Interrupted(signal),
        status = command.wait() => End::Exited(status.map_err(|error| DevError::Io("wait for the command", error))?),
        () = sleep(fixture.timeout), if !fixture.timeout.is_zero() => End::TimedOut,
        () = out_of_time => End::Abandoned,
        never = report_exits(&cluster, child_exits) => match never {},
        never = faults => match never {},
    };
    match end {
        End::Exited(_) | End::Untested => {}
        End::TimedOut => {
            print(&format!("Stopping the command, because it is still running after {:?}.", fixture.timeout));
            stop(command, SignalKind::terminate(), &cluster, &injector, &mut signals).await;
        }
        End::Abandoned => stop(command, SignalKind::terminate(), &cluster, &injector, &mut signals).await,
        End::Interrupted(signal) => stop(command, signal, &cluster, &injector, &mut signals).await,
    }
    let (Some(chaos), Some(plan)) = (&fixture.chaos, &options.plan) else { return Ok(end) };
    injector.record_unexpired_lease();
    lock(timeline).close(injector.has_had_clients());
    let end = tokio::select! {
        biased;
        () = recorder.drain() => end,
        () = sleep(GRACE_PERIOD), if matches!(end, End::Interrupted(_)) => end,
        signal = signals.next() => End::Interrupted(signal),
    };
    let mut timeline = lock(timeline);
    let planned = plan.kinds(timeline.seed(), cluster.members().len());
    Ok(conclude(end, chaos, &planned, &mut timeline, print))
}

/// Applies `--require-faults` to one run, and records its result.
fn conclude(end: End, chaos: &Chaos, planned: &[Fault], timeline: &mut Timeline, print: Printer) -> End {
    let is_untested = end == End::Exited(0) && !timeline.has_hits();
    let end = if is_untested && chaos.requires_faults { End::Untested } else { end };
    let reason = match (timeline.is_connected, timeline.has_faults()) {
        (false, _) => "the command never connected. It must use the addresses in ETCD_ENDPOINTS.",
        (true, false) => "no fault was injected. Run the command for longer, or choose other --faults.",
        (true, true) => "no fault hit a client. Keep the clients busy for longer, or choose other --faults.",
    };
    let failed =
        |verdict: &str, oracle, message: &str| (verdict.to_owned(), Some(Failure::new(oracle, message.to_owned())));
    let (verdict, failure) = match end {
        End::Exited(0) => ("passed".to_owned(), None),
        End::Exited(status) => failed(
            &format!("FAILED with status {status}"),
            "command",
            &format!("The command exited with status {status}."),
        ),
        End::Untested => {
            failed("FAILED --require-faults", "coverage", &format!("Nothing was tested, because {reason}"))
        }
        End::TimedOut | End::Abandoned => failed("FAILED with a timeout", "timeout", "The command exceeded --timeout."),
        End::Interrupted(_) => failed("was interrupted", "interrupted", "A signal has stopped the run."),
    };
    timeline.failure = failure;
    timeline.finish(&verdict, planned);
    if timeline.has_revoked
        && matches!(end, End::Exited(_) | End::TimedOut)
        && let Some(failure) = &mut timeline.failure
    {
        failure.message += &format!("\n{REVOKED}");
        print(REVOKED);
    }
    if let (End::Exited(0) | End::Untested, Some(ttl)) = (end, timeline.unexpired_ttl) {
        print(&format!(
            "A lease with a TTL of {ttl:?} was too long to expire in this run. To test its loss, shorten the TTL or pass --revoke."
        ));
    }
    if is_untested {
        print(&format!("{}: {reason}", if chaos.requires_faults { "Error" } else { "Warning" }));
    }
    end
}

/// Reports each member that exits by itself.
async fn report_exits(cluster: &Cluster, mut child_exits: Signal) -> Infallible {
    loop {
        child_exits.recv().await;
        cluster.reap().iter().for_each(|exit| note(exit));
    }
}

/// Passes `signal` to the command, and kills the command after the grace period or another signal.
async fn stop(
    mut command: Supervisor,
    signal: SignalKind,
    cluster: &Cluster,
    injector: &Injector,
    signals: &mut Signals,
) {
    // The command may need the cluster to clean up.
    let _ = cluster.recover().await;
    injector.stop_all();
    command.forward(signal);
    tokio::select! {
        _ = command.wait() => {}
        _ = signals.next() => {}
        () = sleep(GRACE_PERIOD) => note(&format!("Killing the command, because it has not exited in {GRACE_PERIOD:?}.")),
    }
}
