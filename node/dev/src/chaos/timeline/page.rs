//! The timeline as a self-contained web page, in the design of the console. It has no scripts.

use std::time::Duration;

use quorate_server::console::{LOGO, STYLE as CONSOLE_STYLE};

use super::{FIRST_LINES, Timeline};
use crate::chaos::hits::{Hits, counted};
use crate::chaos::lock;

const STYLE: &str = include_str!("page.css");
const LEGEND: &str = "<footer><div class=badges><span class='badge warn'>Felt</span>\
    <span class='badge plain'>No effect</span><span class='badge info'>Output</span></div></footer>";

impl Timeline {
    /// Returns the page about this run. `command` repeats the run.
    pub(crate) fn html(&self, command: &str) -> String {
        let unfinished = format!("Seed {} has not finished.", self.seed);
        let summary = self.result.as_ref().map_or(&unfinished, |(_, summary)| summary);
        let (tone, verdict) = match (&self.failure, &self.result) {
            (Some(failure), _) if failure.oracle == "interrupted" => ("warn", "Interrupted"),
            (Some(_), _) => ("bad", "Failed"),
            (None, Some(_)) => ("good", "Passed"),
            (None, None) => ("plain", "Unfinished"),
        };
        let sections = [
            self.outcome(summary, tone, command),
            self.tiles(),
            card("Timeline", "<span class=muted>Select a bar to see its events.</span>", &self.lanes()),
            card(
                "Faults and output",
                "<label class=toggle><input type=checkbox checked>Show the output</label>",
                &self.events(),
            ),
            card("Totals", "", &self.sums()),
        ];
        format!(
            "<!DOCTYPE html>\n<html lang=en>\n<meta charset=utf-8>\n\
             <meta name=viewport content='width=device-width, initial-scale=1'>\n\
             <meta http-equiv=Content-Security-Policy content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
             <title>{summary}</title>\n<style>\n{CONSOLE_STYLE}{STYLE}</style>\n\
             <header class=bar><div class=brand>{LOGO}<strong>Quorate</strong><small>Chaos, seed {}</small></div>\
             <div class=tools><span class='badge {tone}'>{verdict}</span></div></header>\n<main class=stack>\n{}</main>\n",
            self.seed,
            sections.concat()
        )
    }

    fn outcome(&self, summary: &str, tone: &str, command: &str) -> String {
        let quote = |label: &str, text: &str| format!("<p>{label}</p><pre>{}</pre>", escape(text));
        let mut html = format!("<section class=card><div class=outcome><h1>{summary}</h1>");
        if let Some(failure) = &self.failure {
            html += &format!("<p class='notice {tone}'>{}</p>", escape(&failure.message));
            if !self.output.is_empty() {
                html += &quote("The command's output ends with:", &self.excerpt());
            }
            html.extend(failure.shrunk.iter().map(|shrunk| quote(&shrunk.summary(), &shrunk.command)));
        }
        html + &quote("To repeat all faults of this run:", command) + "</div></section>\n"
    }

    fn tiles(&self) -> String {
        let hits = self.totals.0.values().map(|row| row.hits).fold(Hits::default(), Hits::plus);
        let tiles = [
            ("Duration", format!("{:.1} s", self.duration().as_secs_f64())),
            ("Faults injected", self.spans.len().to_string()),
            ("Faults felt", self.totals.felt().to_string()),
            ("Calls hit", hits.calls.to_string()),
            ("Streams hit", hits.streams.to_string()),
        ];
        let tiles =
            tiles.map(|(name, value)| format!("<div class='card tile'><dt>{name}<dd class=figure>{value}</div>"));
        format!("<dl class=tiles>{}</dl>\n", tiles.concat())
    }

    /// Returns a lane for each kind of injected fault, and one for the output.
    fn lanes(&self) -> String {
        let total = self.duration();
        let bar = |tone: &str, anchor: String, times: [Duration; 2], title: &str| {
            let [left, right] = times.map(|at| 100.0 * at.div_duration_f64(total).min(1.0));
            let (width, title) = (right - left, escape(title));
            format!(
                "<a class={tone} href=#{anchor} style='left: {left:.2}%; width: {width:.2}%' title=\"{title}\"></a>"
            )
        };
        let mut html = format!("<div class='run-lanes{}'>", if self.failure.is_some() { " failed bad" } else { "" });
        for (fault, _) in self.totals.0.iter().filter(|(_, row)| row.injected > 0) {
            html += &format!("<span>{}</span><div class=run-lane>", fault.name());
            for (index, span) in self.spans.iter().enumerate().filter(|(_, span)| span.step.fault == *fault) {
                let ((began, text), hits) = (&span.events[0], *lock(&span.hits));
                html += &bar(tone(hits), format!("fault-{index}-0"), [*began, span.ended.unwrap_or(total)], text);
            }
            html += "</div>\n";
        }
        html += "<span>output</span><div class=run-lane>";
        let mut free_from = Duration::ZERO;
        for (index, (at, line)) in self.output.iter().enumerate() {
            if *at >= free_from {
                html += &bar("info", format!("line-{index}"), [*at, *at], line);
                free_from = *at + total / 300;
            }
        }
        let ticks = [0, 1, 2, 3, 4].map(|it| format!("<span>{:.1} s</span>", (total * it / 4).as_secs_f64()));
        format!("{html}</div><div class='run-axis muted'>{}</div></div>{LEGEND}", ticks.concat())
    }

    /// Returns the events of the faults, the lines of the output and the failure, in the order of their times.
    fn events(&self) -> String {
        let badge = |tone: &str, name: &str| format!("<span class='badge {tone}'>{name}</span>");
        let mut rows = Vec::new();
        let mut add = |at: Duration, attributes: &str, source: &str, content: &str| {
            let (hour, minute, second, milli) = (self.started.1 + at).to_hms_milli();
            let (seconds, utc) = (at.as_secs_f64(), format!("{hour:02}:{minute:02}:{second:02}.{milli:03}"));
            rows.push((
                at,
                format!("<tr {attributes}><td>{seconds:.3}s<td class=muted>{utc}<td>{source}<td>{content}\n"),
            ));
        };
        for (index, span) in self.spans.iter().enumerate() {
            let (hits, number) = (*lock(&span.hits), span.step.turn.number);
            let origin = if number == 0 { "Requested by the test".to_owned() } else { format!("Step {number}") };
            let details = format!(" <span class=muted>{origin}. Hit {hits}.</span>");
            for (position, (at, text)) in span.events.iter().enumerate() {
                let content = escape(text) + if position == 0 { &details } else { "" };
                add(*at, &format!("id=fault-{index}-{position}"), &badge(tone(hits), span.step.fault.name()), &content);
            }
        }
        for (at, name, text) in &self.notices {
            add(*at, "", &badge("plain", name), &escape(text));
        }
        for (index, (at, line)) in self.output.iter().enumerate() {
            if index == FIRST_LINES && self.omitted_lines > 0 {
                add(*at, "class=printed", "", &format!("Omitted {} of output.", counted(self.omitted_lines, "line")));
            }
            let content = format!("<code>{}</code>", escape(line));
            add(*at, &format!("id=line-{index} class=printed"), &badge("info", "output"), &content);
        }
        if let Some(failure) = &self.failure {
            add(self.duration(), "", &badge("bad", "result"), &escape(&failure.message));
        }
        rows.sort_by_key(|(at, _)| *at);
        table("<th>Time<th>UTC<th>Source<th>Event", rows.into_iter().map(|(_, row)| row))
    }

    fn sums(&self) -> String {
        let rows = self.totals.0.iter().map(|(fault, row)| {
            let numbers = [row.injected, row.felt, row.hits.calls, row.hits.streams, row.hits.dials];
            let (numbers, reason) = (numbers.map(|it| format!("<td>{it}")), row.why_unfelt().unwrap_or_default());
            format!("<tr><td>{}{}<td class=muted>{}\n", fault.name(), numbers.concat(), escape(reason))
        });
        table("<th>Fault<th>Injected<th>Felt<th>Calls<th>Streams<th>Dials<th>Why it had no effect", rows)
    }
}

fn tone(hits: Hits) -> &'static str {
    if hits.is_felt() { "warn" } else { "plain" }
}

fn card(title: &str, tools: &str, body: &str) -> String {
    format!("<section class=card><header><h2>{title}</h2>{tools}</header>\n{body}</section>\n")
}

fn table(head: &str, rows: impl Iterator<Item = String>) -> String {
    format!(
        "<div class=scroll><table class=report><thead><tr>{head}<tbody>\n{}</table></div>",
        rows.collect::<String>()
    )
}

/// Escapes text for HTML, including attributes in quotes.
fn escape(text: &str) -> String {
    html_escape::encode_quoted_attribute(&printable(text)).into_owned()
}

/// Replaces the characters that HTML and XML do not allow, even if they are escaped.
pub(crate) fn printable(text: &str) -> String {
    let is_forbidden =
        |it: char| (it.is_control() && !matches!(it, '\n' | '\t')) || matches!(it, '\u{fffe}' | '\u{ffff}');
    text.replace(is_forbidden, "\u{fffd}")
}
