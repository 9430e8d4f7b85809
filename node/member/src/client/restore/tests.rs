use super::*;
use crate::status::Code;

const SECOND: Duration = Duration::from_secs(1);
const PLAN: Plan = Plan {
    id: 7,
    size: Size { bytes: 1, index_bytes: 1 },
    only_checks: false,
    needs_awaiting: false,
    lowest_revision: Revision(0),
    replaces_users: false,
    saves: true,
    pause: Pause::DEFAULT,
    call_timeout: Duration::from_secs(30),
};

/// A restore of an empty backup, whose calls take no time.
struct Run {
    restore: Restore,
    now: Instant,
    has_sessions: bool,
    /// The time and the step of each call.
    calls: Vec<(Instant, Step)>,
    announced: Vec<Duration>,
}

impl Run {
    fn new(plan: Plan, has_sessions: bool) -> Self {
        let now = Instant(0);
        Self { restore: Restore::new(now, plan), now, has_sessions, calls: Vec::new(), announced: Vec::new() }
    }

    /// Runs for `span`, or until the end. The steps in `refused` fail.
    fn run(&mut self, span: Duration, refused: &[Step]) {
        let end = self.now + span;
        loop {
            match self.restore.poll(self.now) {
                Some(Action::Call(request)) => self.answer(request.step(), refused),
                Some(Action::ReadChunk { .. }) => self.restore.chunk_read(self.now, None),
                Some(Action::Announce(pause)) => self.announced.push(pause),
                Some(Action::Save) => {}
                None if self.now == end || self.restore.ending().is_some() => return,
                None => self.now = self.restore.deadline().min(end),
            }
        }
    }

    fn answer(&mut self, step: Step, refused: &[Step]) {
        self.calls.push((self.now, step));
        let phase = match step {
            Step::Begin | Step::Stage(_) => Phase::Staging,
            Step::Pause => Phase::Paused,
            Step::Commit | Step::Status => Phase::Done,
            Step::Abort => Phase::Failed,
        };
        let reply = RestoreResponse { phase: phase.into(), has_sessions: self.has_sessions, ..Default::default() };
        let answer = if refused.contains(&step) { Err(Status::new(Code::PermissionDenied, "no")) } else { Ok(reply) };
        self.restore.answered(self.now, step, answer);
    }

    fn last(&self, step: Step) -> Option<Duration> {
        self.calls.iter().rfind(|call| call.1 == step).map(|call| call.0.since(Instant(0)))
    }
}

#[test]
fn the_commit_waits_20_seconds_only_if_a_client_has_a_session() {
    for (has_sessions, pause) in [(false, Duration::ZERO), (true, 20 * SECOND)] {
        let mut run = Run::new(Plan { saves: false, ..PLAN }, has_sessions);
        run.run(60 * SECOND, &[]);
        assert_eq!((run.last(Step::Commit), run.announced), (Some(pause), vec![pause]));
    }
}

#[test]
fn the_pause_outlasts_the_leases_unless_its_length_is_given() {
    let reply = RestoreResponse { has_sessions: true, lease_ttls: vec![5, 45], ..Default::default() };
    assert_eq!(Pause::DEFAULT.length(&reply), 45 * SECOND);
    assert_eq!(Pause::fixed(SECOND).length(&reply), SECOND);
}

#[test]
fn a_session_that_is_reported_during_the_pause_prolongs_it() {
    let mut run = Run::new(PLAN, false);
    run.run(SECOND / 2, &[]);
    run.has_sessions = true;
    run.run(SECOND, &[]);
    run.restore.saved();
    run.run(60 * SECOND, &[]);
    assert_eq!((run.last(Step::Commit), run.announced), (Some(20 * SECOND), vec![Duration::ZERO, 20 * SECOND]));
}

#[test]
fn a_save_prolongs_the_pause_only_while_it_makes_progress() {
    let mut run = Run::new(PLAN, false);
    for _ in 0..60 {
        run.run(SECOND, &[]);
        run.restore.saving(run.now);
    }
    run.run(60 * SECOND, &[]);
    assert_eq!(run.last(Step::Pause), Some(63 * SECOND));
    assert_eq!((run.last(Step::Commit), run.last(Step::Abort)), (None, Some(73 * SECOND)));
    assert_eq!(run.restore.ending(), Some(&Ending::Unchanged(Error::SaveStalled)));
}

#[test]
fn a_failed_commit_has_the_outcome_that_the_cluster_reports() {
    let ending = |refused: &[Step]| {
        let mut run = Run::new(Plan { saves: false, ..PLAN }, false);
        run.run(60 * SECOND, refused);
        run.restore.ending().cloned()
    };
    let error = Error::Call(Status::new(Code::PermissionDenied, "no"));
    assert_eq!(ending(&[Step::Commit]), Some(Ending::Unchanged(error.clone())));
    assert_eq!(
        ending(&[Step::Commit, Step::Abort]),
        Some(Ending::Done { revision: Revision(0), replaced_users: false })
    );
    assert_eq!(ending(&[Step::Commit, Step::Abort, Step::Status]), Some(Ending::Unknown(error)));
}

#[test]
fn a_check_reports_the_sessions_and_never_pauses() {
    let mut run = Run::new(Plan { only_checks: true, ..PLAN }, true);
    run.run(60 * SECOND, &[]);
    assert_eq!(run.restore.ending(), Some(&Ending::Checked { pause: 20 * SECOND, chunk_bytes_max: 0 }));
    assert_eq!(run.calls, [(Instant(0), Step::Begin), (Instant(0), Step::Abort)]);
}
