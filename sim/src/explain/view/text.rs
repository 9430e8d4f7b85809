//! Lays out one moment of a view as text, for `--at`.

use super::events::{Event, Mark};
use super::moment::{Card, Cell, Moment, Replay, Stage};
use super::{View, abridge, micros};
use crate::devices::time::Nanos;
use crate::env::states::Condition;
use crate::env::timeline::seconds;

/// The columns of all members share this many characters, as far as [`COLUMN_CHARS`] allows.
const TABLE_CHARS: usize = 108;
/// The least and the greatest width of a member's column.
const COLUMN_CHARS: (usize, usize) = (26, 48);
const EVENTS_BEFORE: usize = 16;
const EVENTS_AFTER: usize = 6;

const LEGEND: &str = "An entry shows S (synced), C (committed), A (applied) or XXX (destroyed), its term and its command.\n\
                      ! marks an entry that differs from the most up-to-date log, and * what the violation involves.";

impl View<'_> {
    /// Returns the members, their logs and the nearby events at time `at`, or at the end of the run if that is earlier.
    pub(crate) fn text_at(&self, at: Nanos) -> String {
        let note = if at > self.end { ", when the run ends" } else { "" };
        let at = at.min(self.end);
        let moment = Replay::new(self).moment(at);
        let place = self.trial.map_or(String::new(), |name| format!(" of the trial {name}"));
        let mut lines = vec![format!("At {} s{place}{note}:", seconds(at))];
        lines.extend(table(&moment));
        lines.push(LEGEND.into());
        for Card { name, reason, loss, .. } in &moment.cards {
            lines.extend(reason.iter().chain(loss).map(|text| format!("{name}: {text}")));
        }
        lines.extend(moment.faults.iter().map(|fault| format!("Active fault: {fault}.")));

        let (past, future) = self.events.split_at(self.events.partition_point(|event| micros(event.at) <= micros(at)));
        let sections = [
            ("Events until then:", Vec::from_iter(&past[past.len().saturating_sub(EVENTS_BEFORE)..])),
            ("Next events:", future.iter().take(EVENTS_AFTER).collect()),
            ("Key events of the violation:", self.key_events()),
        ];
        for (title, events) in sections.into_iter().filter(|(_, events)| !events.is_empty()) {
            lines.push(format!("\n{title}"));
            lines.extend(events.into_iter().map(event_line));
        }
        lines.join("\n")
    }
}

fn event_line(event: &Event) -> String {
    format!("{} {:>10}s  {:<10} {}", star(event.mark != Mark::None), seconds(event.at), event.who, event.text)
}

fn star(is_marked: bool) -> char {
    if is_marked { '*' } else { ' ' }
}

fn table(Moment { cards, rows, .. }: &Moment) -> Vec<String> {
    let shown = Vec::from_iter((0..cards.len()).filter(|member| cards[*member].condition != Condition::Absent));
    let width = (TABLE_CHARS / shown.len().max(1)).clamp(COLUMN_CHARS.0, COLUMN_CHARS.1);
    let line = |label: &str, cell: &dyn Fn(usize) -> String| {
        let cells = shown.iter().map(|member| format!("{:<width$}", abridge(&cell(*member), width - 2)));
        format!("{label:<11}{}", cells.collect::<String>()).trim_end().to_owned()
    };
    let fact = |label: &str, cell: fn(&Card) -> String| line(label, &|member| cell(&cards[member]));
    let mut lines = vec![
        fact("", |card| format!("{} {}", card.name, star(card.is_marked))),
        fact("condition", |card| card.condition.name()),
        fact("role", |card| card.role.clone()),
        fact("vote", |card| format!("{}{}", card.vote, if card.is_vote_synced { "" } else { " (not synced)" })),
        fact("synced", |card| card.synced.to_string()),
        fact("committed", |card| card.committed.to_string()),
        fact("applied", |card| card.applied.to_string()),
        fact("state", |card| card.state.clone()),
    ];
    let mut next = 1;
    for row in rows {
        if row.index != next {
            lines.push(format!("{:>9}", "…"));
        }
        next = row.index + 1;
        let label = format!("{} {:>7}", star(row.is_marked), row.index);
        lines.push(line(&label, &|member| row.cells[member].as_ref().map(describe_cell).unwrap_or_default()));
    }
    lines
}

fn describe_cell(cell: &Cell) -> String {
    if cell.text.is_empty() {
        return format!("{} (snapshot)", if cell.stage == Stage::Destroyed { "XXX" } else { "   " });
    }
    let synced = if cell.is_synced { 'S' } else { '-' };
    let flags = match cell.stage {
        Stage::Appended => format!("{synced}--"),
        Stage::Committed => format!("{synced}C-"),
        Stage::Applied | Stage::Compacted => format!("{synced}CA"),
        Stage::Destroyed => "XXX".into(),
    };
    format!("{flags}{}t{} {}", if cell.differs { '!' } else { ' ' }, cell.term, cell.text)
}
