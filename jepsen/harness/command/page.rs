//! Building blocks for HTML reports. A report is one file, and needs neither scripts nor a network.

/// An interval on a timeline, such as a call or a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: u64,
    /// `None` if it never ended.
    pub(crate) to: Option<u64>,
    pub(crate) text: String,
    /// Whether the span shows the anomaly. The other spans are its context.
    pub(crate) is_offending: bool,
}

pub(crate) fn page(title: &str, body: &str) -> String {
    let (title, style) = (escaped(title), include_str!("page.css"));
    format!(
        "<!doctype html>\n<html lang=en>\n<meta charset=utf-8>\n<title>{title}</title>\n<style>\n{style}</style>\n\
         <h1>{title}</h1>\n{body}</html>\n"
    )
}

pub(crate) fn heading(text: &str) -> String {
    format!("<h2>{}</h2>\n", escaped(text))
}

pub(crate) fn good(text: &str) -> String {
    format!("<p class=good>{}</p>\n", escaped(text))
}

pub(crate) fn bad(text: &str) -> String {
    format!("<pre class=bad>{}</pre>\n", escaped(text))
}

/// Draws one row for each span, with its text and a bar on a shared time axis.
pub(crate) fn timeline(spans: &[Span]) -> String {
    let first = spans.iter().map(|span| span.from).min().unwrap_or(0);
    let last = spans.iter().map(|span| span.to.unwrap_or(span.from)).max().unwrap_or(0) + 1;
    let percent = |time: u64| time as f64 * 99.0 / (last - first) as f64;
    let row = |Span { from, to, text, is_offending }: &Span| {
        let (left, width, text) = (percent(from - first), percent(to.unwrap_or(last) - from), escaped(text));
        let class = [if to.is_none() { "open" } else { "" }, if *is_offending { "offending" } else { "" }].join(" ");
        format!(
            "<div><i class='{class}' style='margin-left:{left:.2}%;width:{width:.2}%'></i></div>\
             <span title='{text}'>{text}</span>\n"
        )
    };
    format!("<div class=timeline>\n{}</div>\n", spans.iter().map(row).collect::<String>())
}

/// Escapes text for HTML.
pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\'', "&#39;")
}
