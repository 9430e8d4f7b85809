//! Released items that this package no longer uses. Each is re-exported at its released path.

use crate::commands::Command;
use crate::commands::table::TABLE;

/// The commands of all three programs, sorted by name.
pub const COMMANDS: &[Command] = &{
    // This is an insertion sort, because a constant cannot call `sort`.
    let (mut sorted, mut count) = ([TABLE[0]; TABLE.len()], 1);
    while count < TABLE.len() {
        let mut at = count;
        while at > 0 && precedes(TABLE[count].name.as_bytes(), sorted[at - 1].name.as_bytes()) {
            sorted[at] = sorted[at - 1];
            at -= 1;
        }
        sorted[at] = TABLE[count];
        count += 1;
    }
    sorted
};

const fn precedes(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) => *a < *b || *a == *b && precedes(left, right),
        _ => !right.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_list_has_all_commands_in_order() {
        let mut names: Vec<&str> = TABLE.iter().map(|command| command.name).collect();
        names.sort_unstable();
        assert!(COMMANDS.iter().map(|command| command.name).eq(names));
    }
}
