//! Finds and replaces snippets of Rust source. Whitespace is ignored, so reformatting rarely breaks a snippet.

use std::ops::Range;

/// Returns the byte range of every occurrence of `snippet` in `text`, including occurrences that overlap.
pub(crate) fn find(text: &str, snippet: &str) -> Vec<Range<usize>> {
    let visible = |byte: &u8| !byte.is_ascii_whitespace();
    let snippet: Vec<u8> = snippet.bytes().filter(visible).collect();
    if snippet.is_empty() {
        return Vec::new();
    }
    let (offsets, text): (Vec<usize>, Vec<u8>) = text.bytes().enumerate().filter(|(_, byte)| visible(byte)).unzip();
    let matches = text.windows(snippet.len()).enumerate().filter(|(_, window)| *window == snippet);
    matches.map(|(start, _)| offsets[start]..offsets[start + snippet.len() - 1] + 1).collect()
}

/// Replaces `range` of `text`, and keeps the line numbers of the following code so that panics point to the real source.
///
/// The line numbers shift only if `replacement` is longer than the original and contains a line comment or a multi-line
/// string, because its lines cannot be joined then.
pub(crate) fn replace(text: &mut String, range: Range<usize>, replacement: &str) {
    let line_breaks = |text: &str| text.matches('\n').count();
    let wanted = line_breaks(&text[range.clone()]);
    let joinable = replacement.lines().all(|line| !line.contains("//") && line.matches('"').count() % 2 == 0);
    let mut replacement = replacement.to_owned();
    if joinable && line_breaks(&replacement) > wanted {
        replacement = replacement.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    }
    replacement += &"\n".repeat(wanted.saturating_sub(line_breaks(&replacement)));
    text.replace_range(range, &replacement);
}

/// Splits `text` at every occurrence of `word` that is not part of a longer identifier.
pub(crate) fn split_at_word<'a>(text: &'a str, word: &str) -> Vec<&'a str> {
    let in_identifier = |c: char| c.is_alphanumeric() || c == '_';
    let (mut parts, mut from) = (Vec::new(), 0);
    for (start, _) in text.match_indices(word) {
        let end = start + word.len();
        if !text[..start].ends_with(in_identifier) && !text[end..].starts_with(in_identifier) {
            parts.push(&text[from..start]);
            from = end;
        }
    }
    parts.push(&text[from..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replaced(text: &str, snippet: &str, replacement: &str) -> String {
        let mut result = text.to_owned();
        replace(&mut result, find(text, snippet).remove(0), replacement);
        result
    }

    #[test]
    fn matching_ignores_whitespace() {
        assert_eq!(find("é a\n  .b() a.b ()", " a . b()\n"), [3..11, 12..18]);
    }

    #[test]
    fn overlapping_occurrences_are_counted() {
        assert_eq!(find("}}}", "}}").len(), 2);
    }

    #[test]
    fn an_empty_snippet_matches_nothing() {
        assert!(find("a b", " \n").is_empty());
    }

    #[test]
    fn later_lines_keep_their_numbers() {
        assert_eq!(replaced("a\n.b();\nc", "a.b()", "x"), "x\n;\nc");
        assert_eq!(replaced("a;\nc", "a;", "if x {\n    a;\n}\n"), "if x { a; }\nc");
    }

    #[test]
    fn comments_and_strings_keep_their_line_breaks() {
        assert_eq!(replaced("a", "a", "// why\nb"), "// why\nb");
        assert_eq!(replaced("a", "a", "\"b\n c\""), "\"b\n c\"");
    }

    #[test]
    fn only_whole_words_split() {
        assert_eq!(split_at_word("ON || !ON_TIME && NON(ON)", "ON"), ["", " || !ON_TIME && NON(", ")"]);
    }
}
