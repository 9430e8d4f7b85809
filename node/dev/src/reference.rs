//! Generates `docs/reference/server-flags.md` from the tables of flags, and tests that the page is up to date.

use quorate_server::config::table::GROUPS;
use quorate_server::proxy::flag_tables::{GATEWAY, GRPC_PROXY, Group};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/server-flags.md");

const UPDATE_COMMAND: &str = "UPDATE=1 cargo test --workspace --lib reference";

const INTRODUCTION: &str = "\
# Server flags

This page lists the flags of [`quorate`](#quorate), [`quorate dev`](#quorate-dev),
[`quorate gateway start`](#quorate-gateway-start) and [`quorate grpc-proxy start`](#quorate-grpc-proxy-start). Each
command prints its own list with `--help`.

| Type | Syntax |
|---|---|
| bool | `--flag` or `--flag=true` turns it on, and `--flag=false` turns it off. |
| int, uint, uint32 | A whole number. Only an int can be negative. |
| duration | A number with a unit, such as `250ms`, `5s` or `1h30m`. |
| URLs, strings | A comma-separated list. |

## quorate

You can also set each flag except `--version` and `--check-config` with an environment variable. For example, `ETCD_DATA_DIR` sets
`--data-dir`. [Configuration](configuration.md) describes the configuration file, and
[Differences from etcd](differences.md#flags) lists the flags that behave differently.
";

const DEV_INTRODUCTION: &str = "\
This command ignores `ETCD_*` variables. See [A local cluster](../guides/dev.md) for examples.
";

const PROXY_INTRODUCTION: &str = "\
This command does not read environment variables or a configuration file. See [Proxies](../guides/proxy.md) for
examples.
";

const TABLE_HEADER: &str = "| Flag | Type | Default | Description |\n|---|---|---|---|\n";

fn page() -> String {
    let mut page = format!("<!-- Generated file. To update it, run `{UPDATE_COMMAND}`. -->\n\n{INTRODUCTION}");
    for group in GROUPS {
        page += &format!("\n### {}\n\n", group.title);
        if !group.intro.is_empty() {
            page += &format!("{}\n\n", markdown(group.intro));
        }
        page += TABLE_HEADER;
        for flag in group.flags {
            page += &row(flag.name, flag.kind.name(), flag.default, &flag.description().concat());
        }
    }
    page += &format!("\n## quorate dev\n\n{DEV_INTRODUCTION}\n{TABLE_HEADER}");
    for flag in crate::options::FLAGS {
        page += &row(flag.name, flag.kind.name(), flag.default, flag.about);
    }
    page + &proxy_section("gateway", GATEWAY) + &proxy_section("grpc-proxy", GRPC_PROXY)
}

fn proxy_section(command: &str, groups: &[Group]) -> String {
    let mut section = format!("\n## quorate {command} start\n\n{PROXY_INTRODUCTION}");
    for group in groups {
        section += &format!("\n### {} ({command})\n\n{TABLE_HEADER}", group.title);
        for flag in group.flags {
            section += &row(flag.name, flag.kind.name(), flag.default, flag.about);
        }
    }
    section
}

fn row(name: &str, kind: &str, default: &str, description: &str) -> String {
    let default = if default.is_empty() { String::new() } else { format!("`{default}` ") };
    format!("| `--{name}` | {kind} | {default}| {} |\n", markdown(description))
}

/// Formats the flags in `text` as code, and turns the paths of manual pages into links.
fn markdown(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let (word, punctuation) = word.split_at(word.trim_end_matches(['.', ',']).len());
        match word.strip_prefix("docs/") {
            Some(path) => format!("[{path}](../{path}){punctuation}"),
            None if word.starts_with("--") => format!("`{word}`{punctuation}"),
            None => format!("{word}{punctuation}"),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn the_page_matches_the_tables() {
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(PAGE).unwrap() == page();
    assert!(is_current, "docs/reference/server-flags.md is out of date: run `{UPDATE_COMMAND}`");
}
