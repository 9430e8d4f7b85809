//! Converts the JSON results to JUnit XML.

use std::fmt::Write as _;

use serde_json::Value;

/// Returns one test case for each seed. A problem of the whole command is one more failed case.
pub(super) fn junit(results: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (mut cases, mut tests, mut failures) = (String::new(), 0, 0);
    let mut add = |name: String, seconds: f64, failure: &Value| {
        let _ = write!(cases, r#"    <testcase classname="quorate-sim" name="{name}" time="{seconds:.3}">"#);
        if !failure.is_null() {
            let again = failure["command"].as_str().map(|command| format!("\nagain: {command}")).unwrap_or_default();
            let (kind, details) = (text(&failure["oracle"]), escape(&(text(&failure["message"]) + &again)));
            let message = details.lines().next().unwrap_or_default();
            let _ = write!(cases, r#"<failure type="{kind}" message="{message}">{details}</failure>"#);
            failures += 1;
        }
        cases += "</testcase>\n";
        tests += 1;
    };
    for seed in results["seeds"].as_array().into_iter().flatten() {
        add(format!("seed {}", seed["seed"]), seed["wall_seconds"].as_f64().unwrap_or_default(), &seed["failure"]);
    }
    if !results["failure"].is_null() {
        add(text(&results["failure"]["oracle"]), 0.0, &results["failure"]);
    }
    let scheduler = text(&results["scheduler"]);
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  \
         <testsuite name=\"quorate-sim\" tests=\"{tests}\" failures=\"{failures}\">\n    \
         <properties><property name=\"scheduler\" value=\"{scheduler}\"/></properties>\n{cases}  </testsuite>\n</testsuites>\n"
    )
}

/// Escapes text for XML. A message can quote a key with control characters, which XML does not allow at all.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    text.replace(
        |char: char| (char.is_control() && char != '\n') || matches!(char, '\u{fffe}' | '\u{ffff}'),
        "\u{fffd}",
    )
}
