//! Runs scenario files, and compares the actual output with the expected output.

use std::{env, fs};

/// Runs every file of `testdata/<folder>` in order of name. `UPDATE=1` rewrites what happened instead of comparing it.
pub(crate) fn happen_as_written(folder: &str, run: impl Fn(&str) -> String) {
    let folder = format!("{}/testdata/{folder}", env!("CARGO_MANIFEST_DIR"));
    let mut paths: Vec<_> = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "{folder}");
    for path in paths {
        eprintln!("{}", path.display());
        let text = fs::read_to_string(&path).unwrap();
        let happened = run(&text);
        if env::var_os("UPDATE").is_some() {
            fs::write(&path, happened).unwrap();
        } else {
            assert_eq!(happened, text, "{}", path.display());
        }
    }
}

/// Passes the command lines of each step in `text` to `run`, and returns the text with the outputs of `run`. An empty line ends
/// a step, and its output follows a line `----`.
pub(crate) fn in_steps(text: &str, mut run: impl FnMut(Vec<&str>) -> String) -> String {
    let steps = text.split("\n\n").map(|step| {
        let input = step.split("----").next().unwrap().trim_end();
        let lines = input.lines().filter(|line| !line.starts_with('#'));
        format!("{input}\n----\n{}", run(lines.collect()))
    });
    Vec::from_iter(steps).join("\n")
}

/// Works like [`in_steps`], but commas separate commands too.
pub(crate) fn in_steps_with_commas(text: &str, mut run: impl FnMut(Vec<&str>) -> String) -> String {
    in_steps(text, |lines| run(lines.into_iter().flat_map(|line| line.split(", ")).collect()))
}
