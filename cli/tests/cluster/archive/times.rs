//! Tests `--time`. The times are outside the archive, so the error shows how each was understood.

use time::format_description::well_known::Rfc3339;
use time::macros::{datetime, offset, time};
use time::{Duration, OffsetDateTime};

use super::Golden;

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

/// Returns the meaning of `text` on a machine in `zone`, or the error.
fn parse(golden: &Golden, zone: &str, text: &str) -> Result<OffsetDateTime, String> {
    let output = golden.command("archive export archive out.db --time").arg(text).env("TZ", zone).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    let time = error.lines().find_map(|line| line.strip_prefix("Error: cannot restore the state at "));
    time.map(|time| OffsetDateTime::parse(time, &Rfc3339).unwrap()).ok_or(error)
}

#[test]
fn absolute_times_are_accepted_in_the_usual_forms() {
    let (golden, expected) = (Golden::new(), datetime!(2025-03-14 14:05 UTC));
    for text in [
        "2025-03-14T14:05:00Z",
        "2025-03-14T14:05:00.000999Z",
        "2025-03-14T19:35:00,000000000+05:30",
        " 2025-03-14 14:05 utc\n",
        "2025-03-14 10:35-0330",
        "2025/03/14 16:05 UTC+2",
        "2025-03-14 22:05:00 +0800 CST",
        "Fri Mar 14 15:05:00 CET 2025",
        "Fri 14 Mar 2025 10:05:00 AM EDT",
        "Fri, 14 Mar 2025 11:05:00 -03",
        "March 15th, 2025 at 12:05am AEST",
        "03/14/2025 2:05 PM GMT",
        "14.03.2025 14:05Z",
        "20250314T140500Z",
        "1741961100",
        "@1741961100.0",
        "1741961100000",
    ] {
        assert_eq!(parse(&golden, BERLIN, text), Ok(expected), "{text}");
    }
    assert_eq!(parse(&golden, "UTC0", "2025-03-14 14:05:00.25"), Ok(expected + Duration::milliseconds(250)));
}

#[test]
fn relative_times_count_from_now() {
    let golden = Golden::new();
    // Without segments, no time is restorable, whatever the clock shows.
    golden.objects("log").iter().for_each(|path| std::fs::remove_file(path).unwrap());
    let check = |text: &str, meaning: &dyn Fn(OffsetDateTime) -> OffsetDateTime| {
        let earliest = meaning(OffsetDateTime::now_utc() - Duration::SECOND);
        let found = parse(&golden, "UTC0", text).unwrap();
        assert!(earliest <= found && found <= meaning(OffsetDateTime::now_utc()), "{text}: {found}");
    };
    for (text, minutes) in [("10 minutes ago", 10), ("-10m", 10), ("now-1.5h", 90), ("a day and 1h5m ago", 1505)] {
        check(text, &|now| now - Duration::minutes(minutes));
    }
    check("yesterday 14:00 UTC", &|now| now.replace_time(time!(14:00)) - Duration::DAY);
    check("today 2pm +13", &|now| now.to_offset(offset!(+13)).replace_time(time!(14:00)));
    check("Jan 01 00:00:05", &|now| datetime!(2000-01-01 00:00:05 UTC).replace_year(now.year()).unwrap());
}

#[test]
fn ambiguous_and_invalid_times_are_refused_with_the_reason() {
    let golden = Golden::new();
    for (text, reason) in [
        ("2025-07-14 14:05", "\"2025-07-14 14:05 UTC\" or \"2025-07-14 14:05 +02:00\""),
        ("03/04/2026 14:05 UTC", "2026-03-04 or 2026-04-03"),
        ("2025-03-14 14:05 CST", "CST can mean several"),
        ("2025-03-14", "\"2025-03-14 14:05 UTC\""),
        ("10m", "\"10m ago\""),
        ("20250314", "use --revision"),
        ("Mon Mar 14 14:05:00 UTC 2025", "is a Friday"),
        ("2025-02-30 14:05Z", "day is out of range"),
        ("2025-03-14 25:05Z", "hour is out of range"),
        ("999999999 weeks ago", "before 1970"),
        ("2025-03-14 14:05 UTC CET", "expected a time"),
        ("é:é", "expected a time"),
        ("", "expected a time"),
    ] {
        let error = parse(&golden, BERLIN, text).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}
