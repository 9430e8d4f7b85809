//! Shell completion: the scripts, and the hidden `__complete` command that they call.
//!
//! `__complete` uses the protocol of cobra, etcdctl's command-line library, so etcd's own completion scripts also work.
//! It prints one candidate per line, optionally followed by a tab and a description. The last line is a colon and a
//! directive that tells the shell what to do if there are no candidates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::etcdserverpb::{
    AuthRoleListRequest, AuthUserGetRequest, AuthUserListRequest, LeaseLeasesRequest, MemberListRequest,
};

use crate::client::Client;
use crate::contexts::store::Store;
use crate::escape;
use crate::failure::Result;
use crate::flags::{Args, Flag, Kind, Word};
use crate::global;
use crate::levels::{Listing, Row};
use crate::line::definition::{ALL_FORMATS, Argument};
use crate::line::find::{Found, find};
use crate::line::target::Target;
use crate::line::{Context, Program, help};
use crate::print::write_stdout;
use crate::tool::Tool;

/// Each shell's name, startup file and script. A comment in the script shows how to load it.
const SCRIPTS: [(&str, &str, &str); 4] = [
    ("bash", "~/.bashrc", include_str!("completion/bash.sh")),
    ("zsh", "~/.zshrc, after compinit", include_str!("completion/zsh.zsh")),
    ("fish", "~/.config/fish/config.fish", include_str!("completion/fish.fish")),
    ("powershell", "$PROFILE", include_str!("completion/powershell.ps1")),
];

/// The installation instructions that `completion --help` shows.
pub(super) fn installation(program: &Program) -> String {
    let lines = SCRIPTS.iter().map(|(_, file, script)| {
        let line = script.lines().find_map(|line| line.split_once("Load it with: ")).expect("each script says so").1;
        format!("  {}\n      in {file}\n", line.replace("PROGRAM", &program.name))
    });
    format!(
        "\nTo enable completion in every new shell, add the matching line to your shell's startup file:\n{}",
        lines.collect::<String>()
    )
}

/// `completion <shell>`.
pub(super) fn completion(context: &Context) -> Result<()> {
    let [shell] = context.args.positional() else {
        return Err(context.misuse(&format!("accepts 1 arg(s), received {}", context.args.positional().len())));
    };
    let name = &context.program.name;
    let Some((_, _, script)) = SCRIPTS.iter().find(|(of, ..)| of == shell) else {
        return Err(context.misuse(&format!("invalid argument {shell:?} for \"{name} completion\"")));
    };
    let function: String =
        name.chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' }).collect();
    write_stdout(script.replace("FUNCTION", &function).replace("PROGRAM", name).as_bytes())
}

/// The candidates for the word at the cursor.
enum Values {
    /// These values, each with a description that may be empty.
    Of(Vec<(String, String)>),
    /// These keys and prefixes. The shell must not add a space after a prefix.
    Keys(Vec<(String, String)>),
    /// The name of a file.
    File,
    /// The name of a directory.
    Folder,
}

impl Values {
    fn plain<'a>(values: impl IntoIterator<Item = &'a str>) -> Self {
        Self::Of(values.into_iter().map(|value| (value.to_owned(), String::new())).collect())
    }
}

/// `__complete <words>`: prints the candidates for the last word. `__completeNoDesc` omits the descriptions.
pub(crate) async fn complete(
    program: &Program,
    words: &[Word],
    vars: &BTreeMap<String, String>,
    is_described: bool,
) -> Result<()> {
    let (last, before) = words.split_last().map_or((&[][..], words), |(last, before)| (last.as_slice(), before));
    let last = String::from_utf8_lossy(last);
    let (values, directive) = match values(program, before, &last, vars).await {
        Values::Keys(keys) if keys.iter().any(|(key, _)| key.ends_with('/')) => (keys, 6),
        Values::Of(values) | Values::Keys(values) => (values, 4),
        Values::File => (Vec::new(), 0),
        Values::Folder => (Vec::new(), 16),
    };
    let typed = match last.split_once('=') {
        Some((flag, value)) if flag.starts_with('-') => value,
        _ => &last,
    };
    let mut text = String::new();
    // A shell would insert the escaped form of a name, which names nothing. So such names are not offered.
    let is_offered = |value: &str| value.starts_with(typed) && !value.contains(escape::is_control);
    for (value, about) in values.iter().filter(|(value, _)| is_offered(value)) {
        text += value;
        if is_described && !about.is_empty() {
            text += &format!("\t{}", escape::name(about));
        }
        text.push('\n');
    }
    write_stdout(format!("{text}:{directive}\n").as_bytes())
}

async fn values(program: &Program, before: &[Word], last: &str, vars: &BTreeMap<String, String>) -> Values {
    let Ok((found, mut rest)) = find(program, before.to_vec()) else { return Values::Of(Vec::new()) };
    let flags: Vec<&Flag> =
        found.flags(program.tool).iter().chain(program.global_flags()).chain([&global::HELP_FLAG]).collect();
    if !before.iter().any(|word| word == b"--") {
        let mut flag = None;
        if let Some((name, _)) = last.split_once('=').filter(|_| last.starts_with('-')) {
            flag = flags.iter().find(|flag| is_named(flag, name));
            if flag.is_none() {
                return Values::Of(Vec::new());
            }
        } else if let Some(name) = before.last().map(|word| String::from_utf8_lossy(word)) {
            flag = flags.iter().find(|flag| flag.kind != Kind::Bool && is_named(flag, &name));
            if flag.is_some() {
                rest.pop();
            }
        }
        match flag {
            Some(flag) if flag.name == "lease" => {
                let Ok(args) = Args::parse(flags, &rest) else { return Values::Of(Vec::new()) };
                return Values::Of(ask(program, args, vars, leases).await);
            }
            Some(flag) if flag.name == "write-out" => return formats(&found),
            Some(flag) if flag.name == "context" => return contexts(vars),
            Some(flag) => return values_of(flag),
            None => {}
        }
        if last.starts_with('-') {
            let mut seen = BTreeSet::new();
            let flags = flags.into_iter().filter(|flag| seen.insert(flag.name));
            return Values::Of(flags.map(|flag| (format!("--{}", flag.name), flag.about.to_owned())).collect());
        }
    }
    let command = match found {
        Found::Nothing => return Values::Of(first_words(program)),
        Found::Group(group) => {
            let commands = program.subcommands(group.name).map(|(name, it)| (name.to_owned(), it.about.to_owned()));
            return Values::Of(commands.collect());
        }
        Found::Command(command) => command,
    };
    let Ok(args) = Args::parse(flags, &rest) else { return Values::Of(Vec::new()) };
    let argument = match command.arguments.last() {
        Some(Argument::Exec) if args.split_at_dash().1.is_some() => return Values::File,
        last => command.arguments.get(args.positional().len()).or(last.filter(|it| **it == Argument::Files)),
    };
    let (tool, first) = (program.tool, args.positional().first().cloned().unwrap_or_default());
    match argument {
        // Reading a snapshot would take too long, and the cluster may have other keys.
        Some(Argument::Key) if args.is_given("snapshot") => Values::Of(Vec::new()),
        Some(Argument::Key) => Values::Keys(ask(program, args, vars, |it| keys(it, last)).await),
        Some(Argument::Lease) => Values::Of(ask(program, args, vars, leases).await),
        Some(Argument::Member) => Values::Of(ask(program, args, vars, |it| members(it, tool)).await),
        Some(Argument::User) => Values::Of(ask(program, args, vars, users).await),
        Some(Argument::Role) => Values::Of(ask(program, args, vars, roles).await),
        Some(Argument::GrantedRole) => Values::Of(ask(program, args, vars, |it| roles_of(it, first)).await),
        Some(Argument::File | Argument::Files) => Values::File,
        Some(Argument::ContextName) => contexts(vars),
        Some(Argument::Shell) => Values::plain(SCRIPTS.map(|(shell, ..)| shell)),
        Some(Argument::Subcommand) => Values::plain(program.subcommands(command.name).map(|(name, _)| name)),
        Some(Argument::Topic) => Values::Of(first_words(program)),
        Some(Argument::OneOf(words)) => Values::plain(words.iter().copied()),
        Some(Argument::Exec) | None => Values::Of(Vec::new()),
    }
}

/// The values of `--write-out` that `found` supports.
fn formats(found: &Found) -> Values {
    let formats = if let Found::Command(command) = found { command.formats } else { ALL_FORMATS };
    Values::plain(formats.iter().map(|format| format.name()))
}

fn contexts(vars: &BTreeMap<String, String>) -> Values {
    Values::Of(plain(Store::find(vars).and_then(|store| store.names()).unwrap_or_default()))
}

fn first_words(program: &Program) -> Vec<(String, String)> {
    program.heads().map(|head| (head.first_word().to_owned(), help::about_first(program, head).to_owned())).collect()
}

fn is_named(flag: &Flag, typed: &str) -> bool {
    typed.strip_prefix("--") == Some(flag.name)
        || flag.short.is_some_and(|short| typed.strip_prefix('-').is_some_and(|typed| typed == short.to_string()))
}

/// The candidates for a flag's value.
fn values_of(flag: &Flag) -> Values {
    match flag.name {
        "consistency" => Values::Of(vec![("l".into(), "linearizable".into()), ("s".into(), "serializable".into())]),
        "order" => Values::plain(["ASCEND", "DESCEND"]),
        "sort-by" => Values::plain(["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
        "load" => Values::plain(["s", "m", "l", "xl"]),
        "target-version" => Values::plain(["3.5", "3.6", "3.7"]),
        "leases" => Values::plain(["drop", "grant", "keep"]),
        "cacert" | "cert" | "key" | "snapshot" | "plan" | "output" => Values::File,
        "archive" | "archive-ca-file" | "archive-credentials-file" | "archive-identity-file" => Values::File,
        "data-dir" | "wal-dir" => Values::Folder,
        _ if flag.kind == Kind::Bool => Values::plain(["true", "false"]),
        _ => Values::Of(Vec::new()),
    }
}

/// Fetches candidates from the cluster. Returns no candidates after any error or after one second.
async fn ask<F: Future<Output = Option<Vec<(String, String)>>>>(
    program: &Program,
    mut args: Args,
    vars: &BTreeMap<String, String>,
    question: impl FnOnce(Client) -> F,
) -> Vec<(String, String)> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let answer = async {
        Target::choose(program, None, &mut args, vars).ok()?.check().ok()?;
        let user = args.string("user");
        if !user.is_empty() && !user.contains(':') && args.string("password").is_empty() {
            return None; // Completion must not prompt for the password.
        }
        question(Client::create(global::config(program.tool, &args).ok()?).ok()?).await
    };
    tokio::time::timeout(TIMEOUT, answer).await.ok().flatten().unwrap_or_default()
}

/// Returns the next level below `prefix`. A group with a single key is completed to that key.
async fn keys(client: Client, prefix: &str) -> Option<Vec<(String, String)>> {
    const ROWS_MAX: usize = 200;
    // The rows that have arrived by then are better than none.
    let deadline = tokio::time::Instant::now() + Duration::from_millis(800);
    let (mut listing, mut rows) = (Listing::new(&client, prefix.as_bytes(), 0, true), Vec::new());
    while rows.len() < ROWS_MAX
        && let Ok(Ok(Some(page))) = tokio::time::timeout_at(deadline, listing.next()).await
    {
        rows.extend(page);
    }
    let candidate = |row: &Row| match row.keys {
        1 => Some((str::from_utf8(&row.first).ok()?.to_owned(), String::new())),
        keys => Some((str::from_utf8(row.name()).ok()?.to_owned(), format!("{keys} keys"))),
    };
    Some(rows.iter().take(ROWS_MAX).filter_map(candidate).collect())
}

async fn members(client: Client, tool: Tool) -> Option<Vec<(String, String)>> {
    let list = client.member_list(MemberListRequest { linearizable: false }).await.ok()?;
    let ids = list.members.into_iter().map(|member| (format!("{:x}", member.id), member.name));
    let names = ids.clone().filter(|(_, name)| tool == Tool::Quoratectl && !name.is_empty());
    Some(names.map(|(id, name)| (name, id)).chain(ids).collect())
}

async fn leases(client: Client) -> Option<Vec<(String, String)>> {
    let list = client.lease_leases(LeaseLeasesRequest {}).await.ok()?;
    Some(list.leases.into_iter().map(|lease| (format!("{:016x}", lease.id), String::new())).collect())
}

async fn users(client: Client) -> Option<Vec<(String, String)>> {
    Some(plain(client.user_list(AuthUserListRequest {}).await.ok()?.users))
}

async fn roles(client: Client) -> Option<Vec<(String, String)>> {
    Some(plain(client.role_list(AuthRoleListRequest {}).await.ok()?.roles))
}

async fn roles_of(client: Client, name: String) -> Option<Vec<(String, String)>> {
    Some(plain(client.user_get(AuthUserGetRequest { name }).await.ok()?.roles))
}

fn plain(names: Vec<String>) -> Vec<(String, String)> {
    names.into_iter().map(|name| (name, String::new())).collect()
}
