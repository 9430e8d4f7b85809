//! Renders tables with box-drawing characters, as etcdctl does.
//!
//! The comfy-table crate is not used, because it puts the odd space of a centred header on the left, and etcdctl puts
//! it on the right.

use std::borrow::Cow;

use textwrap::{Options, WordSplitter};
use unicode_width::UnicodeWidthStr as _;

use crate::escape;

/// The width at which the sentences in a cell are wrapped.
const CELL_COLUMNS: usize = 50;

/// A table. Each row takes one line, unless [`left`](Self::left) enables wrapping.
#[derive(Clone, Debug)]
pub struct Table {
    header: Vec<String>,
    /// Each row has as many cells as `header`.
    rows: Vec<Vec<String>>,
    is_left: bool,
}

impl Table {
    /// An empty table with these columns.
    pub fn new(columns: &[&str]) -> Table {
        Table { header: columns.iter().map(|c| (*c).to_owned()).collect(), rows: Vec::new(), is_left: false }
    }

    /// Aligns the cells to the left and wraps long ones. Use this for cells that contain sentences.
    #[must_use]
    pub fn left(self) -> Table {
        Table { is_left: true, ..self }
    }

    /// Adds a row. Control characters are escaped in sentences, and in all cells if a person reads stdout.
    ///
    /// # Panics
    /// If it has more or fewer cells than the table has columns.
    pub fn row(&mut self, cells: Vec<String>) {
        assert!(cells.len() == self.header.len(), "{} cells for {} columns", cells.len(), self.header.len());
        if !self.is_left {
            self.rows.push(cells.iter().map(|cell| escape::on_stdout(cell)).collect());
            return;
        }
        let cells: Vec<Vec<String>> = cells.iter().map(|cell| wrap(&escape::name(cell), CELL_COLUMNS)).collect();
        for at in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            self.rows.push(cells.iter().map(|lines| lines.get(at).cloned().unwrap_or_default()).collect());
        }
    }

    /// Renders the table. Headers are centred, and cells are right-aligned unless [`left`](Self::left) was called.
    pub fn render(&self) -> String {
        let widths: Vec<usize> = (0..self.header.len())
            .map(|i| std::iter::once(&self.header).chain(&self.rows).map(|row| row[i].width()).max().unwrap_or(0))
            .collect();
        let rule = |left, middle, right| {
            let bars: Vec<String> = widths.iter().map(|w| "─".repeat(w + 2)).collect();
            format!("{left}{}{right}\n", bars.join(middle))
        };
        let line = |cells: &[String], place: fn(&str, usize) -> String| {
            let cells: Vec<String> = cells.iter().zip(&widths).map(|(c, &w)| format!(" {} ", place(c, w))).collect();
            format!("│{}│\n", cells.join("│"))
        };
        let mut text = rule("┌", "┬", "┐") + &line(&self.header, centre);
        if !self.rows.is_empty() {
            text += &rule("├", "┼", "┤");
        }
        for row in &self.rows {
            text += &line(row, if self.is_left { left } else { right });
        }
        text + &rule("└", "┴", "┘")
    }
}

/// Wraps `text` to this many columns. A longer word gets a line of its own.
pub(crate) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let options = Options::new(columns).break_words(false).word_splitter(WordSplitter::NoHyphenation);
    textwrap::wrap(text, options).into_iter().map(Cow::into_owned).collect()
}

fn centre(text: &str, columns: usize) -> String {
    let free = columns - text.width();
    format!("{}{text}{}", " ".repeat(free / 2), " ".repeat(free - free / 2))
}

fn left(text: &str, columns: usize) -> String {
    format!("{text}{}", " ".repeat(columns - text.width()))
}

fn right(text: &str, columns: usize) -> String {
    format!("{}{text}", " ".repeat(columns - text.width()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_centred_and_cells_set_to_the_right() {
        let mut table = Table::new(&["ENDPOINT", "HASH", "HASH REVISION"]);
        table.row(vec!["127.0.0.1:23790".into(), "3930234371".into(), "23".into()]);
        let expected = "\
┌─────────────────┬────────────┬───────────────┐
│    ENDPOINT     │    HASH    │ HASH REVISION │
├─────────────────┼────────────┼───────────────┤
│ 127.0.0.1:23790 │ 3930234371 │            23 │
└─────────────────┴────────────┴───────────────┘
";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let mut table = Table::new(&["NAME"]);
        table.row(vec!["東京都".into()]);
        assert_eq!(table.render(), "┌────────┐\n│  NAME  │\n├────────┤\n│ 東京都 │\n└────────┘\n");
    }

    #[test]
    fn sentences_are_broken_between_words() {
        let mut table = Table::new(&["WHO", "WHAT"]).left();
        table.row(vec!["m1".into(), format!("{} {}", "word ".repeat(10), "x".repeat(60))]);
        let text = table.render();
        assert!(
            text.contains("│ m1  │ word word") && text.contains(&format!("│     │ {} │", "x".repeat(60))),
            "{text}"
        );
    }
}
