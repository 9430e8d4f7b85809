//! A page that a member serves over HTTP, such as `/metrics`.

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
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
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
}
