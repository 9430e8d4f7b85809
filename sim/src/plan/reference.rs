//! Generates the tables of `docs/reference/scenarios.md`, and tests that they are up to date.

use std::path::Path;
use std::{env, fs};

use super::planned::{FAULTS, FaultRow};
use super::schedule::{Ailment, Fate, FlagEdit, Impairment, Mishap, Standing, Storage, Topic, Users};
use super::swarm::settings::{SETTINGS, Setting};
use super::swarm::{Choices, Setup};

const PAGE: &str = "docs/reference/scenarios.md";
/// The page is generated from this line on.
const MARKER: &str = "<!-- The rest is generated: UPDATE=1 cargo test -p quorate-sim --lib plan::reference -->\n";

/// The settings that describe a user's own cluster, which the page lists first.
const COMMON: [&str; 12] = [
    "members",
    "round-trip",
    "clients-near",
    "heartbeat",
    "election",
    "sync-latency",
    "lease-ttl",
    "write-interval",
    "clients",
    "contenders",
    "duration",
    "defaults",
];

/// Returns the line of a fault with all of its defaults, but without a time.
fn example(row: &FaultRow) -> String {
    let field = |(name, default): (&str, Option<&str>)| {
        let member = match (row.name, name) {
            ("add-member" | "promote-member", _) => "m4",
            (_, "to") => "m2",
            _ => "m1",
        };
        format!(" {name}={}", default.unwrap_or(member))
    };
    row.name.to_owned() + &String::from_iter(row.fields().into_iter().map(field))
}

/// Returns the section with the common settings, each with its value in a what-if scenario that omits it.
fn common_settings() -> String {
    let (setup, _) = Setup::from_text(None, 0, Choices::default(), "set defaults=realistic").unwrap();
    let lines = setup.setting_lines();
    let row = |it: &Setting| {
        let default = lines.iter().find_map(|line| line.strip_prefix(&format!("set {}=", it.name)));
        format!(
            "| `{}` | {} | {} | {} |\n",
            it.name,
            it.values(),
            default.unwrap_or("[fits the faults](#lines)"),
            it.about
        )
    };
    let rows = COMMON.map(|name| row(SETTINGS.iter().find(|it| it.name == name).expect("the table has it")));
    "\n## Settings\n\nMost scenarios need only these settings, and none of the [further ones](#further-settings).\n\n\
     | Setting | Values | What-if default | Meaning |\n|---|---|---|---|\n"
        .to_owned()
        + &rows.concat()
}

fn tables() -> String {
    let mut text = common_settings();
    text += "\n## Faults\n\nEach fault is shown with the defaults of its fields.\n\n| Fault | Effect |\n|---|---|\n";
    text.extend(FAULTS.iter().map(|row| format!("| `{}` |{} |\n", example(row), row.about.concat())));
    text += "\n| Field | Values |\n|---|---|\n";
    for (field, words) in [
        ("as", Standing::WORDS),
        ("impairment", Impairment::WORDS),
        ("ailment", Ailment::WORDS),
        ("edit", FlagEdit::WORDS),
        ("condition", Storage::WORDS),
        ("users", Users::WORDS),
        ("mishap", Mishap::WORDS),
        ("topic", Topic::WORDS),
        ("fate", Fate::WORDS),
    ] {
        text += &format!("| `{field}` | {} |\n", words.join(", "));
    }
    text += "\n## Further settings\n\n| Setting | Values | Meaning |\n|---|---|---|\n";
    let further = SETTINGS.iter().filter(|it| !COMMON.contains(&it.name));
    text.extend(further.map(|it| format!("| `{}` | {} | {} |\n", it.name, it.values(), it.about)));
    text
}

#[test]
fn the_tables_are_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let page = fs::read_to_string(&path).unwrap();
    let (written, generated) = page.split_once(MARKER).expect("the page has the marker");
    if env::var_os("UPDATE").is_some() {
        return fs::write(&path, format!("{written}{MARKER}{}", tables())).unwrap();
    }
    assert!(generated == tables(), "{PAGE} is out of date. {MARKER}");
}

#[test]
fn each_fault_of_the_table_is_a_scenario_for_every_seed() {
    for (row, seed) in FAULTS.iter().flat_map(|row| (0..30).map(move |seed| (row, seed))) {
        let line = format!("2s {}", example(row));
        let learner = (row.name == "promote-member").then(|| "1s add-member member=m4 as=learner".to_owned());
        let lines = Vec::from_iter(learner.into_iter().chain([line]));
        let (setup, _) = Setup::from_text(None, seed, Choices::default(), &lines.join("\n")).unwrap();
        assert_eq!(Vec::from_iter(setup.schedule.iter().map(ToString::to_string)), lines);
    }
}
