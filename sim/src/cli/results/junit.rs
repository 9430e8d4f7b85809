//! Converts the results to JUnit XML.

use std::time::Duration;

use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

use super::{Finding, Results, SeedResult};

const NAME: &str = "quorate-sim";

/// Returns one test case for each seed. A problem of the whole command is one more failed case.
pub(super) fn report(results: &Results) -> Report {
    let time = duration(results.seeds.iter().map(|result| result.wall_seconds).sum());
    let mut suite = TestSuite::new(NAME);
    suite.set_time(time).add_properties([("scheduler", &*results.scheduler), ("commit", &*results.commit)]);
    suite.add_test_cases(results.seeds.iter().map(case));
    if let Some(problem) = &results.failure {
        let again = problem.command.as_ref().map(|command| format!("\nagain: {command}")).unwrap_or_default();
        let mut case = TestCase::new(&problem.oracle, failed(&problem.oracle, &format!("{}{again}", problem.message)));
        case.set_classname(NAME).set_time(Duration::ZERO);
        suite.add_test_case(case);
    }
    let mut report = Report::new(NAME);
    report.set_time(time).add_test_suite(suite);
    report
}

/// A suspicion that does not fail the command is in the output of its case.
fn case(result: &SeedResult) -> TestCase {
    let status = result.failure.as_ref().map_or_else(TestCaseStatus::success, |it| failed(&it.oracle, &details(it)));
    let mut case = TestCase::new(format!("seed {}", result.seed), status);
    case.set_classname(NAME).set_time(duration(result.wall_seconds));
    if !result.suspicions.is_empty() {
        case.set_system_out(Vec::from_iter(result.suspicions.iter().map(details)).join("\n"));
    }
    case
}

fn failed(oracle: &str, details: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::non_success(NonSuccessKind::Failure);
    status.set_type(oracle).set_message(details.lines().next().unwrap_or_default()).set_description(details);
    status
}

fn details(finding: &Finding) -> String {
    // A message can quote a key. XML forbids these two characters, and `quick_junit` removes only the other ones.
    let message = finding.message.replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}");
    format!("{message}\nclass: {}\nagain: {}", finding.class, finding.command)
}

/// The seconds may come from an edited file.
fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::results::Problem;

    #[test]
    fn failed_seeds_and_a_failed_search_are_failed_cases() {
        let (oracle, class) = ("lease".into(), "contradiction".into());
        let failure = Some(Finding { oracle, class, message: "\"a\0\" < b\nmore".into(), ..Finding::default() });
        let seeds =
            vec![SeedResult::default(), SeedResult { seed: 7, wall_seconds: 1.5, failure, ..SeedResult::default() }];
        let results = Results { seeds, failure: Some(Problem::new("coverage", "too little")), ..Results::default() };
        let xml = results.junit().unwrap();
        for part in [
            r#"<testsuite name="quorate-sim" tests="3" skipped="0" errors="0" failures="2" time="1.500">"#,
            r#"<failure message="&quot;a&quot; &lt; b" type="lease">"#,
            "\nclass: contradiction\n",
        ] {
            assert!(xml.contains(part), "{part}: {xml}");
        }
    }
}
