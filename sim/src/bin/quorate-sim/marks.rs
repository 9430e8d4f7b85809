//! Reports the coverage marks: how often the runs reached each rare branch listed in `quorate_core::reach`.

use std::io::{self, Write};

use quorate_core::reach::{self, Mark};

use crate::verdict::Detail;

/// Fails unless this build counts marks.
pub(crate) fn ensure_counted() -> anyhow::Result<()> {
    anyhow::ensure!(reach::COUNTED, "this build does not count coverage marks: rebuild with `--features marks`");
    Ok(())
}

/// Returns how often this process has reached each mark. The list is empty if this build does not count marks.
pub(crate) fn counts() -> Vec<(Mark, u64)> {
    Mark::ALL.iter().filter(|_| reach::COUNTED).map(|mark| (*mark, mark.count())).collect()
}

/// Returns whether `--require-marks` requires this mark.
pub(crate) fn is_required(mark: Mark) -> bool {
    !reach::RARE.contains(&mark)
}

/// Returns the mark's description, with a note if the mark is not required.
pub(crate) fn describe(mark: Mark) -> String {
    format!("{}{}", mark.text(), if is_required(mark) { "" } else { " (may be missed)" })
}

/// Prints how many marks were reached, unless `counts` is empty.
pub(crate) fn print_reached(counts: &[(Mark, u64)], out: &mut impl Write) -> io::Result<()> {
    if counts.is_empty() {
        return Ok(());
    }
    writeln!(out, "{} of {} marks reached", counts.iter().filter(|(_, count)| *count > 0).count(), counts.len())
}

/// Prints the counts of this process. Returns `false` if `require` is set and a required mark was never reached.
pub(crate) fn print(require: bool, detail: Detail, out: &mut impl Write) -> io::Result<bool> {
    let counts = counts();
    for (mark, count) in counts.iter().filter(|_| detail == Detail::Full) {
        writeln!(out, "  {:<28} {count:>12}  {}", mark.name(), describe(*mark))?;
    }
    print_reached(&counts, out)?;
    let mut passed = true;
    for (mark, _) in counts.iter().filter(|(mark, count)| require && *count == 0 && is_required(*mark)) {
        writeln!(out, "FAILED: mark {} was never reached: {}", mark.name(), mark.text())?;
        passed = false;
    }
    Ok(passed)
}
