//! `archive check`, which tests a storage before members rely on it.

use quorate_archive::{Check, Step};
use serde::Serialize;

use super::{CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, settings};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{List, object};
use crate::line::Context;
use crate::print::{Show, Style, Text};
use crate::progress::Progress;
use crate::signals::{end_by, interrupted};

pub(crate) const CHECK_FLAGS: &[Flag] = &[CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, RECIPIENTS];
const RECIPIENTS: Flag = Flag::strings("archive-recipients", "", "the members' public keys, to test the private key");

/// `archive check`.
pub(crate) async fn check(context: &Context) -> Result<()> {
    let url = context.only_argument("archive check requires the archive's URL")?;
    context.check_format()?;
    let (location, mut access) = settings(url, &context.args)?;
    let recipients = context.args.string(RECIPIENTS.name).parse();
    access.recipients = recipients.map_err(|error| Failure::bad_args(format!("--archive-recipients: {error}")))?;
    let mut check = Check::open(&location, &access).map_err(|error| Failure::error(error.to_string()))?;

    let (signal, progress) = (interrupted()?, Progress::endless("testing the storage"));
    let signal = tokio::select! {
        () = check.run() => None,
        signal = signal => Some(signal),
    };
    let report = Report { server: check.server().map(str::to_owned), steps: check.finish().await };
    drop(progress);
    context.printer.show(&report)?;
    if let Some(signal) = signal {
        return Err(end_by(signal));
    }
    if report.steps.iter().any(|step| step.problem.is_some() && !step.is_warning) {
        return Err(Failure::error("the check has failed"));
    }
    eprintln!("Members can archive here with these settings.");
    Ok(())
}

struct Report {
    server: Option<String>,
    steps: Vec<Step>,
}

fn verdict(step: &Step) -> &'static str {
    match step.problem {
        None => "ok",
        Some(_) if step.is_warning => "warning",
        Some(_) => "failed",
    }
}

impl Show for Report {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.server.iter().for_each(|server| out.line(format!("Server: {server}")));
        for step in &self.steps {
            out.line(format!("{:8}{}", verdict(step), step.name));
            if let Some((problem, advice)) = &step.problem {
                out.line(format!("          Problem: {problem}"));
                out.line(format!("          Advice: {advice}"));
            }
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let steps = self.steps.iter().map(|step| {
            let (problem, advice) = step.problem.clone().unwrap_or_default();
            object! { name: step.name, result: verdict(step), problem?, advice? }
        });
        Some(object! { server?: self.server.as_ref(), steps?: List(steps) })
    }
}
