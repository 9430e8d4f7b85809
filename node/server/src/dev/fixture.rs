//! `quorate dev -- COMMAND`: runs a command against a new cluster, once for each seed.
//!
//! Stdout belongs to the command, so all messages go to stderr.

use std::convert::Infallible;
use std::future::pending;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_system::signals::end_by;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::time::sleep;

use super::chaos::{Injector, Timeline, lock};
use super::cluster::Cluster;
use super::options::{Chaos, Fixture, Options, URL_VARIABLE};
use super::signals::Signals;
use super::supervisor::Supervisor;
use super::tls::Tls;
use super::{DevError, Inherited, Started, block_on, listen_for_signals, note, start, until_ready};

/// The exit code if the command has passed, but `--require-faults` is not met.
const UNTESTED: u8 = 123;
/// The exit code after `--timeout`, as with the `timeout` program.
const TIMED_OUT: u8 = 124;
/// The exit code if `quorate dev` itself fails, which CI can tell from a failed test.
const FAILED: u8 = 125;
/// The time that the command has to exit after a signal, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// How a run has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Exited(u8),
    Untested,
    TimedOut,
    Interrupted(SignalKind),
}

/// Runs the command, and returns the exit code of `quorate dev`.
pub(super) fn run(options: &Options, fixture: &Fixture, inherited: &Inherited) -> ExitCode {
    match run_seeds(options, fixture, inherited) {
        Ok(End::Exited(status)) => status.into(),
        Ok(End::Untested) => UNTESTED.into(),
        Ok(End::TimedOut) => TIMED_OUT.into(),
        // `end_by` reports success in the first process of a container, but an interrupted test has not passed.
        Ok(End::Interrupted(signal)) if std::process::id() == 1 => (128 + signal.as_raw_value() as u8).into(),
        Ok(End::Interrupted(signal)) => end_by(signal),
        Err(error) => fail(error),
    }
}

/// Reports a failure of `quorate dev` itself, and returns its exit code.
pub(super) fn fail(error: DevError) -> ExitCode {
    eprintln!("Error: {error}");
    FAILED.into()
}

/// Runs the command once without chaos, or else for each seed until a run fails.
fn run_seeds(options: &Options, fixture: &Fixture, inherited: &Inherited) -> Result<End, DevError> {
    let no_directory = |error| DevError::Io("use the working directory", error);
    let directory = std::env::current_dir().map_err(no_directory)?;
    let new_timeline = |seed| Arc::new(Mutex::new(Timeline::new(seed)));
    let run = |timeline: &Arc<Mutex<Timeline>>| block_on(run_once(options, fixture, inherited, &directory, timeline));
    let Some(chaos) = &fixture.chaos else { return run(&new_timeline(0)) };
    let seeds = match &chaos.seeds {
        Some(seeds) => seeds.clone(),
        None => {
            let seed = getrandom::u32().map_err(|error| DevError::Io("choose a seed", error.into()))?.into();
            seed..=seed
        }
    };
    for seed in seeds.clone() {
        let timeline = new_timeline(seed);
        // Refuse a bad path before the run, and replace the timeline of an earlier run.
        save(&lock(&timeline), fixture, chaos)?;
        let end = run(&timeline)?;
        let timeline = lock(&timeline);
        // The cluster has changed the working directory.
        std::env::set_current_dir(&directory).map_err(no_directory)?;
        if let Err(error) = save(&timeline, fixture, chaos) {
            note(&format!("Warning: {error}"));
        }
        if end != End::Exited(0) {
            if timeline.has_faults() {
                note(&format!("To repeat these faults, use --chaos --seed {seed}{}.", chaos.schedule_flags));
            }
            chaos.timeline.iter().for_each(|path| note(&format!("The timeline is in {}.", path.display())));
            return Ok(end);
        }
    }
    if seeds.start() != seeds.end() {
        note(&format!("All {} seeds passed.", seeds.end() - seeds.start() + 1));
    }
    Ok(End::Exited(0))
}

fn save(timeline: &Timeline, fixture: &Fixture, chaos: &Chaos) -> Result<(), DevError> {
    let Some(path) = &chaos.timeline else { return Ok(()) };
    let page = timeline.html(&fixture.command.join(" "));
    std::fs::write(path, page).map_err(|error| DevError::Timeline { path: path.clone(), error })
}

/// Starts a cluster, and runs the command in `directory`.
async fn run_once(
    options: &Options,
    fixture: &Fixture,
    inherited: &Inherited,
    directory: &Path,
    timeline: &Arc<Mutex<Timeline>>,
) -> Result<End, DevError> {
    let (mut signals, child_exits) = listen_for_signals()?;
    let Started { cluster, injector, tls, console_port, is_new } = start(options, Arc::clone(timeline), note)?;
    tokio::select! {
        biased;
        signal = signals.next() => return Ok(End::Interrupted(signal)),
        ready = until_ready(&cluster, is_new, note) => ready?,
    }
    let (endpoints, url) = (cluster.endpoints(), format!("http://127.0.0.1:{console_port}"));
    note(&format!("Endpoints {endpoints}, console {url}/console/"));
    if fixture.chaos.is_some() {
        lock(timeline).start();
    }
    let mut variables =
        vec![("ETCDCTL_ENDPOINTS", endpoints.clone()), ("ETCD_ENDPOINTS", endpoints), (URL_VARIABLE, url)];
    variables.extend(tls.iter().flat_map(Tls::variables));
    let command = Supervisor::start(cluster.program(), &fixture.command, directory, variables, inherited);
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
        never = report_exits(&cluster, child_exits) => match never {},
        never = faults => match never {},
    };
    match end {
        End::Exited(_) | End::Untested => {}
        End::TimedOut => {
            note(&format!("Stopping the command, because it is still running after {:?}.", fixture.timeout));
            stop(command, SignalKind::terminate(), &cluster, &injector, &mut signals).await;
        }
        End::Interrupted(signal) => stop(command, signal, &cluster, &injector, &mut signals).await,
    }
    let (Some(chaos), Some(plan)) = (&fixture.chaos, &options.plan) else { return Ok(end) };
    let mut timeline = lock(timeline);
    let is_untested = end == End::Exited(0) && timeline.felt() == 0;
    let end = if is_untested && chaos.requires_faults { End::Untested } else { end };
    let verdict = match end {
        End::Exited(0) => "passed".to_owned(),
        End::Exited(status) => format!("FAILED with status {status}"),
        End::Untested => "FAILED --require-faults".to_owned(),
        End::TimedOut => "FAILED with a timeout".to_owned(),
        End::Interrupted(_) => "was interrupted".to_owned(),
    };
    timeline.finish(&verdict, &plan.faults);
    if is_untested {
        let reason = match (injector.has_had_clients(), timeline.has_faults()) {
            (false, _) => "the command never connected. It must use the addresses in ETCD_ENDPOINTS.",
            (true, false) => "no fault was injected. Run the command for longer, or choose other --faults.",
            (true, true) => "no fault hit a client. Keep the clients busy for longer, or choose other --faults.",
        };
        note(&format!("{}: {reason}", if chaos.requires_faults { "Error" } else { "Warning" }));
    }
    Ok(end)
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
