//! `config show`: the flags of all members, side by side. The members themselves hide the secrets.

use std::sync::Arc;

use quorate_api::quorate::flags::v1::{self as pb, Scope, Source};
use quorate_doctor::flags::{Unlisted, differ, risk, variant};
use serde::Serialize;

use crate::client::Client;
use crate::commands::status::{sentences, shorten};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{List, object};
use crate::line::Context;
use crate::members::examine::{examine_all, only_cluster};
use crate::members::flags::fetch_flags;
use crate::print::{Show, Style, Text};
use crate::progress::Progress;

pub(in crate::commands) const FLAGS: &[Flag] =
    &[Flag::bool("all", "also show the flags that no member sets, and that do not affect clients")];

/// A longer value does not go into a column, but on a line of its own.
const CELL_WIDTH_MAX: usize = 12;

/// `config show`. Fails if no member lists its flags.
pub(in crate::commands) async fn show(context: &Context) -> Result<()> {
    context.no_arguments("config show does not accept arguments")?;
    context.check_format()?;
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("reading the members' flags");
    let cluster = only_cluster(examine_all(&client).await.0)?;
    let mut listings = fetch_flags(&client, std::slice::from_ref(&cluster)).await;
    drop(progress);
    let mut settings = Settings { shows_all: context.args.bool("all"), ..Settings::default() };
    for member in &cluster.members {
        match (listings.0.remove(&(cluster.id, member.id)), &member.answer) {
            (Some(Ok(flags)), _) => settings.add(member.label(), flags),
            (Some(Err(Unlisted::Denied)), _) => {
                return Err(Failure::error("permission denied: config show needs the root role"));
            }
            (Some(Err(reason)), _) => settings.missing.push((member.label(), reason.problem())),
            (None, Err(cause)) => settings.missing.push((member.label(), cause.problem.clone())),
            (None, Ok(_)) => unreachable!("every member that responds has a listing"),
        }
    }
    if settings.members.is_empty() {
        let problems = Vec::from_iter(settings.missing.iter().map(|(member, problem)| format!("{member} {problem}")));
        return Err(Failure::error(format!("no member lists its flags: {}", escape::name(problems.join("; ")))));
    }
    context.printer.show(&settings)
}

/// The output of `config show`.
#[derive(Default)]
struct Settings {
    /// The members that have listed their flags.
    members: Vec<String>,
    /// The name and the problem of each other member.
    missing: Vec<(String, String)>,
    rows: Vec<Row>,
    shows_all: bool,
}

/// One flag on all members.
struct Row {
    name: String,
    /// Each flag with the index of its member. A member of another version may lack it.
    flags: Vec<(usize, pb::Flag)>,
}

impl Row {
    fn flags(&self) -> impl Iterator<Item = &pb::Flag> + Clone {
        self.flags.iter().map(|(_, flag)| flag)
    }

    fn affects_clients(&self) -> bool {
        self.flags().any(|flag| flag.scope() == Scope::Shared)
    }

    fn is_notable(&self) -> bool {
        self.affects_clients() || self.flags().any(|flag| flag.source() != Source::Default)
    }

    /// Returns the value on the member with this index. Files with different contents get different numbers.
    fn cell(&self, member: usize) -> String {
        match self.flags.iter().find(|(index, _)| *index == member).map(|(_, flag)| flag) {
            None => "?".to_owned(),
            Some(flag) if flag.value.is_empty() => "-".to_owned(),
            Some(flag) if let Some(number) = variant(flag, self.flags()) => {
                format!("{} (variant {number})", escape::name(&flag.value))
            }
            Some(flag) => escape::name(&flag.value),
        }
    }

    fn sources(&self) -> String {
        let mut sources = Vec::from_iter(self.flags().map(pb::Flag::source));
        sources.sort();
        sources.dedup();
        Vec::from_iter(sources.into_iter().map(source_name)).join(", ")
    }
}

fn source_name(source: Source) -> &'static str {
    match source {
        Source::Default => "default",
        Source::CommandLine => "flag",
        Source::Variable => "variable",
        Source::File => "file",
        Source::Cluster => "config set",
    }
}

impl Settings {
    fn add(&mut self, member: String, flags: Vec<pb::Flag>) {
        for flag in flags {
            let entry = (self.members.len(), flag);
            match self.rows.iter_mut().find(|row| row.name == entry.1.name) {
                Some(row) => row.flags.push(entry),
                None => self.rows.push(Row { name: entry.1.name.clone(), flags: vec![entry] }),
            }
        }
        self.members.push(member);
    }

    fn table_lines(&self) -> Vec<String> {
        let rows = Vec::from_iter(self.rows.iter().filter(|row| self.shows_all || row.is_notable()));
        let name_width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
        let members = Vec::from_iter(self.members.iter().map(escape::name));
        let width = members.iter().map(|name| name.chars().count()).fold(10, usize::max).min(CELL_WIDTH_MAX);
        let line = |mark: char, name: &str, cells: &[String], source: &str| {
            let cells = String::from_iter(cells.iter().map(|cell| format!(" {:<width$}", shorten(cell, width))));
            format!("{mark} {name:<name_width$} {cells} {source}")
        };
        let mut lines = vec![line(' ', "FLAG", &members, "SOURCE")];
        for row in rows {
            let mark = if differ(row.flags()) { '*' } else { ' ' };
            let cells = Vec::from_iter((0..members.len()).map(|member| row.cell(member)));
            if cells.iter().all(|cell| cell.chars().count() <= width) {
                lines.push(line(mark, &escape::name(&row.name), &cells, &row.sources()));
                continue;
            }
            lines.push(line(mark, &escape::name(&row.name), &vec![String::new(); cells.len()], &row.sources()));
            if cells.iter().all(|cell| *cell == cells[0]) {
                lines.push(format!("      {}", cells[0]));
            } else {
                lines.extend(members.iter().zip(cells).map(|(member, cell)| format!("      {member}: {cell}")));
            }
        }
        lines
    }

    fn summary(&self) -> Vec<String> {
        let differing = self.rows.iter().filter(|row| differ(row.flags())).count();
        let mut summary = Vec::from_iter(match differing {
            0 if self.members.len() == 1 => None,
            0 => Some("The members differ only in their names, addresses, paths and bootstrap flags.".to_owned()),
            1 => Some("The members differ in the flag marked with *.".to_owned()),
            _ => Some(format!("The members differ in the {differing} flags marked with *.")),
        });
        for (member, flag) in self.rows.iter().flat_map(|row| &row.flags) {
            summary.extend(risk(flag).map(|risk| format!("{} {risk}.", self.members[*member])));
        }
        summary.extend(self.missing.iter().map(|(member, problem)| format!("{member} is not shown: it {problem}.")));
        sentences(summary)
    }
}

impl Show for Settings {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.table_lines().iter().for_each(|line| out.line(line));
        let summary = self.summary();
        if !summary.is_empty() {
            out.line("");
        }
        summary.iter().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let flags = self.rows.iter().map(|row| {
            let values = row.flags.iter().map(|(member, flag)| {
                object! {
                    member: &self.members[*member],
                    value: &flag.value,
                    source: source_name(flag.source()),
                    variant?: variant(flag, row.flags()),
                    risk?: flag.risk.as_str(),
                }
            });
            object! {
                name: &row.name,
                differs: differ(row.flags()),
                affects_clients: row.affects_clients(),
                values: List(values),
            }
        });
        let missing = self.missing.iter().map(|(member, problem)| object! { member, problem });
        Some(object! { members: &self.members, missing: List(missing), flags: List(flags) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_marked_and_long_values_stay_whole() {
        let flag = |name: &str, scope: Scope, value: &str, source: Source| pb::Flag {
            name: name.to_owned(),
            value: value.to_owned(),
            scope: scope.into(),
            source: source.into(),
            ..pb::Flag::default()
        };
        let mut settings = Settings::default();
        for (member, retention, source) in [("m1", "0", Source::Default), ("m\x1b", "2s", Source::Variable)] {
            let flags = vec![
                flag("data-dir", Scope::Own, &format!("/var/lib/{member}/data"), Source::File),
                flag("retention", Scope::Shared, retention, source),
                flag("quota", Scope::Shared, "8589934592", Source::Cluster),
                flag("log-level", Scope::Tuning, "info", Source::Default),
            ];
            settings.add(member.to_owned(), flags);
        }
        settings.missing.push(("m3".to_owned(), Unlisted::Etcd.problem()));
        let expected = r"  FLAG       m1         m\x1b      SOURCE
  data-dir                         file
      m1: /var/lib/m1/data
      m\x1b: /var/lib/m\x1b/data
* retention  0          2s         default, variable
  quota      8589934592 8589934592 config set
The members differ in the flag marked with *.
m3 is not shown: it runs etcd, which does not list its flags.";
        assert_eq!([settings.table_lines(), settings.summary()].concat().join("\n"), expected);
    }
}
