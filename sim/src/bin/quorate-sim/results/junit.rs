//! Converts the JSON results to JUnit XML.

use std::fmt::Write as _;

use serde_json::Value;

/// Returns one test case for each seed. A problem of the whole command is one more failed case. A suspicion that does not
/// fail the command is in the output of its case.
pub(super) fn junit(results: &Value) -> String {
    let (mut cases, mut tests, mut failures) = (String::new(), 0, 0);
    let mut add = |name: String, result: &Value| {
        let (seconds, failure) = (result["wall_seconds"].as_f64().unwrap_or_default(), &result["failure"]);
        let _ = write!(cases, r#"    <testcase classname="quorate-sim" name="{name}" time="{seconds:.3}">"#);
        if !failure.is_null() {
            let (kind, details) = (text(&failure["oracle"]), details(failure));
            let message = details.lines().next().unwrap_or_default();
            let _ = write!(cases, r#"<failure type="{kind}" message="{message}">{details}</failure>"#);
            failures += 1;
        }
        let suspicions = Vec::from_iter(result["suspicions"].as_array().into_iter().flatten().map(details));
        if !suspicions.is_empty() {
            let _ = write!(cases, "<system-out>{}</system-out>", suspicions.join("\n"));
        }
        cases += "</testcase>\n";
        tests += 1;
    };
    for seed in results["seeds"].as_array().into_iter().flatten() {
        add(format!("seed {}", seed["seed"]), seed);
    }
    if !results["failure"].is_null() {
        add(text(&results["failure"]["oracle"]), results);
    }
    let scheduler = text(&results["scheduler"]);
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  \
         <testsuite name=\"quorate-sim\" tests=\"{tests}\" failures=\"{failures}\">\n    \
         <properties><property name=\"scheduler\" value=\"{scheduler}\"/></properties>\n{cases}  </testsuite>\n</testsuites>\n"
    )
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the message of a failure with its class and its command, escaped for XML.
fn details(failure: &Value) -> String {
    let line =
        |label: &str, field: &str| failure[field].as_str().map(|it| format!("\n{label}: {it}")).unwrap_or_default();
    escape(&(text(&failure["message"]) + &line("class", "class") + &line("again", "command")))
}

/// Escapes text for XML. A message can quote a key with control characters, which XML does not allow at all.
fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;");
    text.replace(
        |char: char| (char.is_control() && char != '\n') || matches!(char, '\u{fffe}' | '\u{ffff}'),
        "\u{fffd}",
    )
}
