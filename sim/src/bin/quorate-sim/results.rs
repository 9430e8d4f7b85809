//! `--json` and `--junit`: the result of each seed, in files for other programs.

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use anyhow::Context as _;
use quorate_sim::report::{Report, Totals};
use quorate_sim::time::{MILLI, Nanos};
use quorate_sim::{Oracle, Violation};
use serde_json::{Map, Value, json};

use crate::arguments::Arguments;
use crate::replay::Replay;

/// The result of one seed.
#[derive(Debug)]
pub(crate) struct SeedResult {
    pub(crate) seed: u64,
    hash: u64,
    took: Duration,
    /// The violation, and the simulated time at which it was detected.
    violation: Option<(Violation, Nanos)>,
    is_undecided: bool,
}

impl SeedResult {
    pub(crate) fn new(report: &Report, took: Duration, is_nondeterministic: bool) -> Self {
        let differs = || (Oracle::Determinism.violation("two runs of it differ"), report.totals.simulated_nanos);
        let violation = report.violation.clone().or_else(|| is_nondeterministic.then(differs));
        Self { seed: report.seed, hash: report.hash, took, violation, is_undecided: report.totals.undecided > 0 }
    }
}

/// The results of a whole command.
pub(crate) struct Results<'a> {
    pub(crate) seeds: &'a [SeedResult],
    pub(crate) totals: &'a Totals,
    /// Whether the command passed. It can fail without a failed seed, if the seeds tested too little.
    pub(crate) passed: bool,
}

impl Results<'_> {
    /// Writes the files that the command line asks for.
    pub(crate) fn write(&self, arguments: &Arguments) -> anyhow::Result<()> {
        let replay = &Replay::new(arguments);
        let json = arguments.json.iter().map(|path| (path, format!("{:#}\n", self.json(replay))));
        let mut files = json.chain(arguments.junit.iter().map(|path| (path, self.junit(replay))));
        files.try_for_each(|(path, text)| fs::write(path, text).with_context(|| format!("writing {}", path.display())))
    }

    fn json(&self, replay: &Replay<'_>) -> Value {
        let seeds = self.seeds.iter().map(|result| {
            let failure = result.violation.as_ref().map(|(violation, at)| {
                json!({
                    "oracle": violation.oracle,
                    "message": violation.to_string(),
                    "simulated_ms": at / MILLI,
                    "command": replay.seed_command(result.seed),
                })
            });
            json!({
                "seed": result.seed,
                "trace_hash": format!("{:016x}", result.hash),
                "wall_seconds": result.took.as_secs_f64(),
                "undecided": result.is_undecided,
                "failure": failure,
            })
        });
        let counters: Map<_, _> =
            self.totals.labelled().into_iter().map(|(label, n)| (label.into(), n.into())).collect();
        json!({ "passed": self.passed, "seeds": seeds.collect::<Value>(), "counters": counters })
    }

    fn junit(&self, replay: &Replay<'_>) -> String {
        let (mut cases, mut tests, mut failures) = (String::new(), 0, 0);
        let mut add = |name: &str, took: Duration, failure: Option<(&str, String)>| {
            let _ = write!(
                cases,
                r#"    <testcase classname="quorate-sim" name="{name}" time="{:.3}">"#,
                took.as_secs_f64()
            );
            if let Some((kind, text)) = failure {
                let (message, text) = (escape(text.lines().next().unwrap_or_default()), escape(&text));
                let _ = write!(cases, r#"<failure type="{kind}" message="{message}">{text}</failure>"#);
                failures += 1;
            }
            cases += "</testcase>\n";
            tests += 1;
        };
        for SeedResult { seed, took, violation, .. } in self.seeds {
            let text = |violation| format!("{violation}\nagain: {}", replay.seed_command(*seed));
            add(&format!("seed {seed}"), *took, violation.as_ref().map(|(it, _)| (it.oracle, text(it))));
        }
        if !self.passed && self.seeds.iter().all(|result| result.violation.is_none()) {
            let text = "the seeds tested too little: see the FAILED lines on standard output";
            add("coverage", Duration::ZERO, Some(("coverage", text.into())));
        }
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  \
             <testsuite name=\"quorate-sim\" tests=\"{tests}\" failures=\"{failures}\">\n{cases}  </testsuite>\n</testsuites>\n"
        )
    }
}

/// Escapes text for XML. A message can quote a key with control characters, which XML does not allow at all.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    text.replace(
        |char: char| (char.is_control() && char != '\n') || matches!(char, '\u{fffe}' | '\u{ffff}'),
        "\u{fffd}",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(seed: u64, message: Option<&str>) -> SeedResult {
        let violation = message.map(|text| (Violation::new("lease", text), 1_500 * MILLI));
        SeedResult { seed, hash: 255, took: Duration::from_millis(20), violation, is_undecided: false }
    }

    #[test]
    fn a_failure_has_its_message_and_its_command() {
        let seeds = [result(6, None), result(7, Some("\"a\0\" < b\nmore"))];
        let results = Results { seeds: &seeds, totals: &Totals::default(), passed: false };
        let replay = Replay { members: Some(5), ..Replay::default() };

        let json = results.json(&replay);
        assert_eq!((&json["passed"], &json["seeds"][0]["failure"]), (&json!(false), &Value::Null));
        let failure = &json["seeds"][1]["failure"];
        assert_eq!((&failure["oracle"], &failure["simulated_ms"]), (&json!("lease"), &json!(1_500)));
        assert!(failure["command"].as_str().unwrap().ends_with(" --seed 7 --members 5"));

        let xml = results.junit(&replay);
        assert!(xml.contains(r#"tests="2" failures="1""#), "{xml}");
        assert!(xml.contains("<failure type=\"lease\" message=\"lease: &quot;a\u{fffd}&quot; &lt; b\">"), "{xml}");
    }

    #[test]
    fn a_range_that_tested_too_little_is_a_failed_test() {
        let results = Results { seeds: &[result(6, None)], totals: &Totals::default(), passed: false };
        assert!(results.junit(&Replay::default()).contains(r#"tests="2" failures="1""#));
    }
}
