//! Generates the tables of `docs/reference/scenarios.md`, and tests that they are up to date.

use std::path::Path;
use std::{env, fs};

use super::planned::{FAULTS, FaultRow};
use super::schedule::{Ailment, FlagEdit, Impairment, Mishap, Storage, Users};
use super::swarm::settings::SETTINGS;
use super::swarm::{Choices, Setup};

const PAGE: &str = "docs/reference/scenarios.md";
/// The page is generated from this line on.
const MARKER: &str = "<!-- The rest is generated: UPDATE=1 cargo test -p quorate-sim --lib plan::reference -->\n";

/// Returns the line of a fault with all of its defaults, but without a time.
fn example(row: &FaultRow) -> String {
    let field = |(name, default): (&str, Option<&str>)| {
        format!(" {name}={}", default.unwrap_or(if name == "to" { "m2" } else { "m1" }))
    };
    row.name.to_owned() + &String::from_iter(row.fields().into_iter().map(field))
}

fn tables() -> String {
    let mut text = String::from(
        "\n## Faults\n\nEach fault is shown with the defaults of its fields.\n\n| Fault | Effect |\n|---|---|\n",
    );
    text.extend(FAULTS.iter().map(|row| format!("| `{}` |{} |\n", example(row), row.about.concat())));
    text += "\n| Field | Values |\n|---|---|\n";
    for (field, words) in [
        ("impairment", Impairment::WORDS),
        ("ailment", Ailment::WORDS),
        ("edit", FlagEdit::WORDS),
        ("condition", Storage::WORDS),
        ("users", Users::WORDS),
        ("mishap", Mishap::WORDS),
    ] {
        text += &format!("| `{field}` | {} |\n", words.join(", "));
    }
    text += "\n## Settings\n\n| Setting | Values | Meaning |\n|---|---|---|\n";
    text.extend(SETTINGS.iter().map(|it| format!("| `{}` | {} | {} |\n", it.name, it.values(), it.about)));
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
        let (setup, _) = Setup::from_text(None, seed, Choices::default(), &line).unwrap();
        assert_eq!(Vec::from_iter(setup.schedule.iter().map(ToString::to_string)), [line]);
    }
}
