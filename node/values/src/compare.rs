//! Compares the exact bytes of two values of any length, and shortens the result for display.

use std::ops::Range;
use std::time::{Duration, Instant};

use similar::{Algorithm, DiffTag, capture_diff_slices_deadline};

use crate::draft::Notation;

/// After this time, everything between the next difference and the last one is reported as a single change.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The search for changes holds this many lines or characters of each text at a time.
const WINDOW: usize = 2000;

const LINES: Unit = Unit { is_end: |c| c == '\n', gap_bytes_max: 0, changes_max: 300 };
const CHARACTERS: Unit = Unit { is_end: |_| true, gap_bytes_max: 3, changes_max: 50 };

/// After this many changes of characters in all lines, changed lines are marked as a whole. That bounds the number of parts.
const DETAILS_MAX: usize = 1000;

const UNCHANGED: Excerpt = Excerpt { lines: 3, bytes: 160 };
const CHANGED: Excerpt = Excerpt { lines: 200, bytes: 16 << 10 };

/// Consecutive whole lines of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// `-` for lines of the old value, `+` for lines of the new value, and a space for lines of both.
    pub mark: char,
    /// The text of the lines, with their line feeds.
    pub parts: Vec<Part>,
}

/// Text that is either changed or unchanged. The middle of a long text is omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Whether the other value has something else here.
    pub is_changed: bool,
    /// The text before the omission, or else the whole text.
    pub start: String,
    /// The number of omitted characters.
    pub omitted_characters: usize,
    /// The number of line feeds among the omitted characters.
    pub omitted_lines: usize,
    /// The text after the omission.
    pub end: String,
}

/// Returns a notation that can show both values, and their lines in it. Only equal values have no changed block.
pub fn compare(before: &[u8], after: &[u8]) -> (Notation, Vec<Block>) {
    let notation = Notation::of_both(before, after);
    let (old, new) = (notation.show(before), notation.show(after));
    let deadline = Instant::now() + TIMEOUT;
    let (mut blocks, mut shown, mut details) = (Vec::new(), 0, 0);
    let mut add = |mark: char, text: &str, changed: &[Range<usize>]| {
        if !text.is_empty() {
            blocks.push(Block { mark, parts: parts(text, changed) });
        }
    };
    for (removed, added) in LINES.changes(&old, &new, deadline) {
        add(' ', &old[shown..removed.start], &[]);
        shown = removed.end;
        let (removed, added) = (&old[removed], &new[added]);
        let changes = match details < DETAILS_MAX {
            true => CHARACTERS.changes(removed, added, deadline),
            false => vec![(0..removed.len(), 0..added.len())],
        };
        details += changes.len();
        let (in_removed, in_added): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
        add('-', removed, &in_removed);
        add('+', added, &in_added);
    }
    add(' ', &old[shown..], &[]);
    (notation, blocks)
}

/// Splits `text` at the ends of the `changed` ranges, which may be empty.
fn parts(text: &str, changed: &[Range<usize>]) -> Vec<Part> {
    let (mut pieces, mut shown) = (Vec::new(), 0);
    for range in changed {
        pieces.extend([(false, &text[shown..range.start]), (true, &text[range.clone()])]);
        shown = range.end;
    }
    pieces.push((false, &text[shown..]));
    pieces
        .into_iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(is_changed, text)| shorten(text, is_changed))
        .collect()
}

/// The most text that is kept at each end of a part.
struct Excerpt {
    lines: usize,
    bytes: usize,
}

fn shorten(text: &str, is_changed: bool) -> Part {
    let Excerpt { lines, bytes } = if is_changed { CHANGED } else { UNCHANGED };
    let first_lines: usize = text.split_inclusive('\n').take(lines).map(str::len).sum();
    let last_lines: usize = text.split_inclusive('\n').rev().take(lines).map(str::len).sum();
    let mut from = text.floor_char_boundary(first_lines.min(bytes));
    let mut to = text.ceil_char_boundary(text.len() - last_lines.min(bytes));
    if from >= to {
        (from, to) = (text.len(), text.len());
    }
    Part {
        is_changed,
        start: text[..from].to_owned(),
        omitted_characters: text[from..to].chars().count(),
        omitted_lines: text[from..to].matches('\n').count(),
        end: text[to..].to_owned(),
    }
}

/// The range of bytes in the old text, and the range that replaces it in the new text.
type Change = (Range<usize>, Range<usize>);

/// The pieces in which two texts are compared.
struct Unit {
    /// Whether a piece ends with this character.
    is_end: fn(char) -> bool,
    /// Two changes are joined if at most this many bytes separate them.
    gap_bytes_max: usize,
    /// After this many changes, the remaining ones are joined.
    changes_max: usize,
}

impl Unit {
    fn changes(&self, old: &str, new: &str, deadline: Instant) -> Vec<Change> {
        let suffix = common_bytes(old.split_inclusive(self.is_end).rev(), new.split_inclusive(self.is_end).rev());
        let (old, new) = (&old[..old.len() - suffix], &new[..new.len() - suffix]);
        let (mut changes, mut old_at, mut new_at) = (Vec::new(), 0, 0);
        loop {
            let same =
                common_bytes(old[old_at..].split_inclusive(self.is_end), new[new_at..].split_inclusive(self.is_end));
            (old_at, new_at) = (old_at + same, new_at + same);
            let rest = [&old[old_at..], &new[new_at..]];
            if rest.contains(&"") || changes.len() >= self.changes_max || Instant::now() > deadline {
                self.record(&mut changes, (old_at..old.len(), new_at..new.len()));
                return changes;
            }
            let [old_pieces, new_pieces] =
                rest.map(|text| Vec::from_iter(text.split_inclusive(self.is_end).take(WINDOW)));
            let operations = capture_diff_slices_deadline(Algorithm::Myers, &old_pieces, &new_pieces, Some(deadline));
            // A final change may be due to the end of the window, so the next round looks at it again.
            let last_match = operations.iter().rposition(|operation| operation.tag() == DiffTag::Equal);
            let (mut old_lengths, mut new_lengths) =
                (old_pieces.iter().map(|piece| piece.len()), new_pieces.iter().map(|piece| piece.len()));
            for operation in &operations[..last_match.map_or(operations.len(), |index| index + 1)] {
                let old_end = old_at + old_lengths.by_ref().take(operation.old_range().len()).sum::<usize>();
                let new_end = new_at + new_lengths.by_ref().take(operation.new_range().len()).sum::<usize>();
                if operation.tag() != DiffTag::Equal {
                    self.record(&mut changes, (old_at..old_end, new_at..new_end));
                }
                (old_at, new_at) = (old_end, new_end);
            }
        }
    }

    fn record(&self, changes: &mut Vec<Change>, (old, new): Change) {
        if old.is_empty() && new.is_empty() {
            return;
        }
        let is_full = changes.len() > self.changes_max;
        match changes.last_mut() {
            Some(last) if is_full || old.start - last.0.end <= self.gap_bytes_max => {
                (last.0.end, last.1.end) = (old.end, new.end);
            }
            _ => changes.push((old, new)),
        }
    }
}

/// Returns the length of the pieces with which both sequences start.
fn common_bytes<'a>(old: impl Iterator<Item = &'a str>, new: impl Iterator<Item = &'a str>) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).map(|(piece, _)| piece.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_small_changes_give_a_bounded_number_of_parts() {
        let text = |word: &str| String::from_iter((0..300).map(|line| format!("{line}\n{}\n", word.repeat(50))));
        let (_, blocks) = compare(text("a-same-").as_bytes(), text("b-same-").as_bytes());
        assert!(blocks.iter().map(|block| block.parts.len()).sum::<usize>() < 6 * DETAILS_MAX);
    }

    /// Returns each changed text after the mark of its block.
    fn changed(before: &str, after: &str) -> Vec<String> {
        let mut texts = Vec::new();
        for Block { mark, parts } in compare(before.as_bytes(), after.as_bytes()).1 {
            texts.extend(parts.iter().filter(|part| part.is_changed).map(|part| format!("{mark}{}", part.start)));
        }
        texts
    }

    #[test]
    fn invisible_changes_are_found() {
        assert_eq!(changed("a\nb\n", "a \nb\n"), ["+ "]);
        assert_eq!(changed("a\r\n", "a\n"), ["-\\x0d"]);
        assert_eq!(changed("a", "a\n"), ["+\n"]);
        assert_eq!(changed("a\r\nb\r\n", "a\r\nc\r\n"), ["-b", "+c"]);
        assert!(changed("a\r\n", "a\r\n").is_empty());
    }

    #[test]
    fn changes_at_both_ends_of_a_long_value_are_found() {
        for middle in ["日本".repeat(10_000), "line\n".repeat(110_000)] {
            let (before, after) = (format!("1{middle}2"), format!("3{middle}4"));
            let mut texts = changed(&before, &after);
            texts.sort();
            assert_eq!(texts, ["+3", "+4", "-1", "-2"]);
            assert!(format!("{:?}", compare(before.as_bytes(), after.as_bytes())).len() < 5000);
        }
    }

    #[test]
    fn the_blocks_add_up_to_both_values() {
        let pieces: [&[u8]; 6] = [b"", b"a", b"\n", b"\r\n", b"\xff", b"\\xff"];
        let values = Vec::from_iter(pieces.iter().flat_map(|first| pieces.map(|second| [*first, second].concat())));
        for (before, after) in values.iter().flat_map(|before| values.iter().map(move |after| (before, after))) {
            let (notation, blocks) = compare(before, after);
            for (value, other_mark) in [(before, '+'), (after, '-')] {
                let parts = blocks.iter().filter(|block| block.mark != other_mark).flat_map(|block| &block.parts);
                assert_eq!(&notation.save(&String::from_iter(parts.map(|part| part.start.as_str()))), value);
            }
            assert_eq!(blocks.iter().all(|block| block.mark == ' '), before == after);
        }
    }
}
