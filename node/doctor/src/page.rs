//! A page that a member serves over HTTP, such as `/metrics`.

use std::collections::BTreeMap;
use std::time::SystemTime;

/// The response to an HTTP request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The body.
    pub text: String,
    /// The `Date` header, which is the endpoint's clock in whole seconds.
    pub date: Option<SystemTime>,
}

impl Page {
    /// The value of a metric without labels, if this is a page of metrics that has it.
    pub fn metric(&self, name: &str) -> Option<f64> {
        self.series(name).find(|series| series.labels.is_empty()).map(|series| series.value)
    }

    /// Returns each series of the metric `name`. Malformed lines are skipped.
    pub(crate) fn series(&self, name: &str) -> impl Iterator<Item = Series<'_>> {
        self.text.lines().filter_map(move |line| Series::parse(line.strip_prefix(name)?))
    }
}

/// The labels and the value in one line of Prometheus's text format.
pub(crate) struct Series<'a> {
    labels: BTreeMap<&'a str, String>,
    /// The sample's value.
    pub value: f64,
}

impl<'a> Series<'a> {
    /// Parses the part of a line that follows the metric's name.
    fn parse(text: &'a str) -> Option<Self> {
        let (mut rest, value) = match text.strip_prefix('{') {
            Some(labelled) => labelled.rsplit_once("} ")?,
            None => ("", text.strip_prefix(' ')?),
        };
        let mut labels = BTreeMap::new();
        while let Some((name, quoted)) = rest.split_once("=\"") {
            let (mut text, mut chars) = (String::new(), quoted.chars());
            loop {
                text.push(match chars.next()? {
                    '"' => break,
                    '\\' => chars.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?,
                    other => other,
                });
            }
            labels.insert(name.trim_start_matches(','), text);
            rest = chars.as_str();
        }
        Some(Self { labels, value: value.trim().parse().ok()? })
    }

    /// Returns the value of a label. As in Prometheus, a missing label is empty.
    pub(crate) fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_found_by_their_whole_name() {
        let page = Page { text: "# TYPE a gauge\na_total 1\na 2.5e+01\n".to_owned(), date: None };
        assert_eq!([page.metric("a"), page.metric("a_total"), page.metric("b")], [Some(25.0), Some(1.0), None]);
    }

    #[test]
    fn labels_may_contain_any_character() {
        let page =
            Page { text: r#"a{file="a\\b\n",kind="ca",subject="O=\"x\", CN=} ,kind="} 1.7e9"#.into(), date: None };
        let series = page.series("a").next().unwrap();
        let labels = ["file", "kind", "subject", "usage"].map(|name| series.label(name));
        assert_eq!((labels, series.value), (["a\\b\n", "ca", "O=\"x\", CN=} ,kind=", ""], 1.7e9));
        assert_eq!(page.metric("a"), None);
    }
}
