//! The program's own help under each name, and the example in the help of `watch`.

use std::path::Path;

use quorate_cli::commands::program;
use quorate_launcher::programs;

use crate::processes::{Cluster, as_etcdctl, ctl, quoratectl};

fn output(program: &Path, line: &str) -> String {
    let output = programs::command(program).args(line.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the first words of the commands of the program `name` for which `help` has no line.
fn unlisted(name: &str, help: &str) -> Vec<&'static str> {
    let first_words = program(name).commands().map(|command| command.name.split(' ').next().unwrap());
    first_words.filter(|word| !help.contains(&format!("\n  {word} "))).collect()
}

#[test]
fn the_overview_fits_one_screen() {
    let overview = output(quoratectl(), "--help");
    // The prompt takes the last of a terminal's 24 lines.
    assert!(overview.lines().count() <= 23 && overview.lines().all(|line| line.len() <= 80), "{overview}");
    assert_eq!(overview.matches("\n  quoratectl ").count(), 3, "{overview}");
    for line in ["", "-h", "help"] {
        assert_eq!(output(quoratectl(), line), overview, "{line}");
    }
}

#[test]
fn only_the_full_list_has_the_commands_for_scripts_and_the_helm_chart() {
    let overview = output(quoratectl(), "--help");
    let tasks = overview.lines().filter_map(|line| line.trim_start().rsplit_once("  "));
    let named = Vec::from_iter(tasks.flat_map(|(_, names)| names.split(", ")));
    let mut omitted = Vec::new();
    for command in program("quoratectl").commands() {
        let first_word = command.name.split(' ').next().unwrap();
        if !named.contains(&command.name) && !named.contains(&first_word) {
            omitted.push(first_word);
        }
    }
    omitted.dedup();
    assert_eq!(omitted, ["downgrade", "hashkv", "help", "kubernetes", "migrate", "options"]);
    assert!(named.contains(&"migrate status"), "{overview}");

    let all = output(quoratectl(), "help --all");
    assert_eq!(unlisted("quoratectl", &all), [""; 0]);
    assert!(all.contains("\n  migrate status "), "{all}");
}

#[test]
fn the_name_etcdctl_lists_all_its_commands() {
    assert_eq!(unlisted("etcdctl", &output(as_etcdctl(), "--help")), [""; 0]);
}

#[test]
fn the_example_of_watch_restores_the_bytes_of_a_value() {
    const VALUE: &str = "-v \"100%s\" \\n \\\t\u{1}0 é $(id) &\nsecond line\\";
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints[0];
    assert!(ctl(endpoint, &["put", "app/motd", "--", VALUE]).status.success());
    let help = output(quoratectl(), "watch --help");
    let script = help.split_once("quoratectl watch app/motd -- bash -c '").unwrap().1.split_once('\'').unwrap().0;

    // A command that fails ends the watch.
    let script = format!("{script}; exit 1");
    let watched = ctl(endpoint, &["watch", "app/motd", "--rev=1", "--", "bash", "-c", &script]);
    assert_eq!(String::from_utf8(watched.stdout).unwrap(), format!("PUT\napp/motd\n{VALUE}\n{VALUE}\n"));
}
