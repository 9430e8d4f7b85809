//! Follows the remedies that refusals name. `remedies.txt` has the table, and explains its format.

use std::path::Path;

use quorate_launcher::programs;

use super::command::OnTerminal;
use super::server::Server;

/// The shell functions with which a line of the table follows a remedy.
const FUNCTIONS: &str = r#"
again() { eval "$refused \"\$@\""; }
without() { eval "$(printf %s "$refused" | sed "s/ $1[^ ]*//")"; }
advised() { eval "quoratectl ${quoted#quoratectl } \"\$@\""; }
"#;

/// A member, and the directory in which the table's commands run.
struct Site<'a> {
    endpoint: &'a str,
    directory: &'a Path,
    /// The latest command that was refused.
    refused: String,
    /// The first text in double quotes at or after the latest remedy.
    quoted: String,
}

impl Site<'_> {
    /// Runs `line` with its output on a terminal, where it also gets hints. Returns its exit code and its output.
    fn run(&self, line: &str) -> (i32, String) {
        let programs = Path::new(env!("CARGO_BIN_EXE_quoratectl")).parent().unwrap();
        let mut command = programs::command("sh");
        command.args(["-ec", &format!("{FUNCTIONS}\nexec </dev/null\n{line}")]).current_dir(self.directory);
        command.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        command.env("QUORATECTL_CONFIG_DIR", self.directory.join("config"));
        command.envs([("ETCDCTL_ENDPOINTS", self.endpoint), ("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("NO_COLOR", "1")]);
        command.envs([("refused", &self.refused), ("quoted", &self.quoted)]);
        OnTerminal::start(command).finish()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs about 200 commands"]
async fn every_remedy_ends_its_refusal() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [format!("--archive={}/archive", directory.path().display())];
    let server = Server::start_with(directory.path(), "unix", &flags).await;
    let mut site =
        Site { endpoint: &server.endpoint, directory: directory.path(), refused: String::new(), quoted: String::new() };
    let table = std::fs::read_to_string("tests/cluster/remedies.txt").unwrap();
    let mut refusal = String::new();
    let mut failures = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_at(2) {
            ("$ ", command) => match site.run(command) {
                (0, _) => {}
                (_, output) => failures.push(format!("{command} fails after {}:\n{output}", site.refused)),
            },
            ("! ", command) => {
                let (code, output) = site.run(command);
                failures.extend((code == 0).then(|| format!("{command} is not refused:\n{output}")));
                site.refused = command.to_owned();
                refusal = output;
            }
            ("? ", remedy) => match refusal.find(remedy) {
                Some(at) => site.quoted = refusal[at..].split('"').nth(1).unwrap_or_default().to_owned(),
                None => failures.push(format!("{} does not say {remedy}:\n{refusal}", site.refused)),
            },
            _ => panic!("the table has a malformed line: {line}"),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
