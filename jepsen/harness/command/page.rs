//! Building blocks for HTML reports. A report is one file, and needs neither scripts nor a network.

pub(crate) mod chart;
mod ticks;

use html_escape::{encode_quoted_attribute, encode_text};

/// An interval on a timeline, such as a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: u64,
    /// `None` if it never ended.
    pub(crate) to: Option<u64>,
    pub(crate) text: String,
    /// Whether the span shows the anomaly. The other spans are its context.
    pub(crate) is_offending: bool,
}

/// The unit of the times in a [`Span`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    /// Nanoseconds since the start of the run.
    Nanoseconds,
    /// Lines of a history file, counted from 0.
    Lines,
}

pub(crate) fn page(title: &str, body: &str) -> String {
    let (title, style) = (encode_text(title), include_str!("page.css"));
    format!(
        "<!doctype html>\n<html lang=en>\n<meta charset=utf-8>\n<title>{title}</title>\n<style>\n{style}</style>\n\
         <h1>{title}</h1>\n{body}</html>\n"
    )
}

pub(crate) fn heading(text: &str) -> String {
    format!("<h2>{}</h2>\n", encode_text(text))
}

pub(crate) fn good(text: &str) -> String {
    format!("<p class=good>{}</p>\n", encode_text(text))
}

pub(crate) fn bad(text: &str) -> String {
    format!("<pre class=bad>{}</pre>\n", encode_text(text))
}

/// Draws one row for each span, with its text and a bar on a shared time axis.
pub(crate) fn timeline(spans: &[Span], clock: Clock) -> String {
    if spans.is_empty() {
        return String::new();
    }
    let first = spans.iter().map(|span| span.from).min().unwrap_or(0);
    let last = spans.iter().map(|span| span.to.unwrap_or(span.from)).max().unwrap_or(0) + 1;
    let percent = |time: u64| time as f64 * 99.0 / (last - first) as f64;
    let row = |Span { from, to, text, is_offending }: &Span| {
        let (left, width, text) =
            (percent(from - first), percent(to.unwrap_or(last) - from), encode_quoted_attribute(text));
        let class = [if to.is_none() { "open" } else { "" }, if *is_offending { "offending" } else { "" }].join(" ");
        format!(
            "<div><i class='{class}' style='margin-left:{left:.2}%;width:{width:.2}%'></i></div>\
             <span title='{text}'>{text}</span>\n"
        )
    };
    let (axis, rows) = (axis(first, last, clock), spans.iter().map(row).collect::<String>());
    format!("<div class=timeline>\n{axis}{rows}</div>\n")
}

/// Returns the first row of a timeline, with the ticks between two times.
fn axis(first: u64, last: u64, clock: Clock) -> String {
    let (scale, offset, name) = match clock {
        Clock::Nanoseconds => (1e9, 0.0, "seconds since the start"),
        Clock::Lines => (1.0, 1.0, "line"),
    };
    let (from, to) = (first as f64 / scale + offset, last as f64 / scale + offset);
    let step = ticks::step(to - from, 5).max(1.0 / scale);
    let tick = |value| {
        format!("<b style='left:{:.2}%'>{}</b>", (value - from) * 99.0 / (to - from), ticks::label(value, step))
    };
    format!(
        "<div class=axis>{}</div><span>{name}</span>\n",
        ticks::between(from, to, step).map(tick).collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_is_above_the_call_that_starts_at_its_time() {
        let span = |from, to| Span { from, to: Some(to), text: String::new(), is_offending: false };
        let html = timeline(&[span(4, 6), span(9, 13)], Clock::Lines);
        assert!(html.contains("<b style='left:49.50%'>10</b>") && html.contains("margin-left:49.50%"), "{html}");
    }
}
