//! Compares two texts line by line.

use std::time::{Duration, Instant};

use similar::{Algorithm, DiffTag, capture_diff_slices_deadline, group_diff_ops};

/// The number of unchanged lines before and after each change.
const CONTEXT: usize = 3;
/// After this time, the remaining lines are reported as replaced. The result is still correct, but may be longer.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Only this many lines of each text are compared.
const LINES_MAX: usize = 100_000;

/// A line of a unified diff.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// `-` for a removed line, `+` for an added one, a space for an unchanged one, and `@` for a heading or a note.
    pub mark: char,
    /// The line without its mark.
    pub text: String,
}

/// Returns the changed lines with some context, or nothing if the texts are equal. `None` is a missing value.
pub fn diff(before: Option<&str>, after: Option<&str>) -> Vec<Line> {
    // A final newline counts as a further line only if just one text has it.
    let is_terminated = [before, after].iter().flatten().all(|text| text.ends_with('\n'));
    let [mut old, mut new] = [before, after].map(|text| {
        let lines = text.into_iter().flat_map(|text| text[..text.len() - usize::from(is_terminated)].split('\n'));
        Vec::from_iter(lines.take(LINES_MAX + 1))
    });
    let is_cut = old.len().max(new.len()) > LINES_MAX;
    old.truncate(LINES_MAX);
    new.truncate(LINES_MAX);

    let operations = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + TIMEOUT));
    let mut lines = Vec::new();
    for hunk in group_diff_ops(operations, CONTEXT) {
        let mut body = Vec::new();
        let mut add = |mark, texts: &[&str]| body.extend(texts.iter().map(|it| Line { mark, text: (*it).to_owned() }));
        for (tag, removed, added) in hunk.iter().map(|operation| operation.as_tag_tuple()) {
            if tag == DiffTag::Equal {
                add(' ', &old[removed]);
            } else {
                add('-', &old[removed]);
                add('+', &new[added]);
            }
        }
        let count = |other| body.iter().filter(|line| line.mark != other).count();
        // A hunk with all lines of both texts needs no position.
        if let Some(first) = hunk.first().filter(|_| (count('+'), count('-')) != (old.len(), new.len())) {
            let (from, to) = (first.old_range().start + 1, first.new_range().start + 1);
            lines.push(Line { mark: '@', text: format!("@ -{from},{} +{to},{} @@", count('+'), count('-')) });
        }
        lines.append(&mut body);
    }
    if is_cut {
        lines.push(Line { mark: '@', text: format!("@ only the first {LINES_MAX} lines are compared @@") });
    }
    lines
}
