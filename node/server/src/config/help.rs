//! The text of `quorate --help`.
//!
//! [`FLAGS_TEXT`] is a public constant, so it is rendered from the table of flags at compile time.

use super::definition::Flag;
use super::table::GROUPS;

/// The usage summary. The server prints it to stderr for `--help`, and after a command line that it cannot parse.
pub(crate) const USAGE_TEXT: &str = "Usage:

  quorate [flags]
    Start a Quorate member, which serves etcd's clients.

  quorate --check-config [flags]
    Check a member's flags, files and certificates, and start nothing.

  quorate dev [flags]
    Start a local cluster with a web console, for learning and development.

  quorate gateway start [flags]
    Start a TCP gateway, which forwards connections to the members.

  quorate grpc-proxy start [flags]
    Start a gRPC proxy, which forwards API calls to the members.

  quorate --version
    Show the version.

  quorate help [command] | -h | --help
    Show the flags of a member, or the help of a command.
";

/// All flags with their defaults, types and descriptions. `--help` prints this text to stdout.
pub(crate) const FLAGS_TEXT: &str = {
    // The first pass measures the text, and the second writes it.
    static TEXT: Text<{ Text::<0>::render().len }> = Text::render();
    match str::from_utf8(&TEXT.bytes) {
        Ok(text) => text,
        Err(_) => panic!("the text consists of whole strings"),
    }
};

const FOOTER: &str = "\
You can set each flag except --version and --check-config with an environment variable. For example,
ETCD_DATA_DIR sets --data-dir.
";

/// Descriptions are wrapped to this many columns.
const WIDTH: usize = 100;

/// A text of `N` bytes under construction. Bytes beyond `N` are counted but not stored.
struct Text<const N: usize> {
    bytes: [u8; N],
    len: usize,
    column: usize,
}

// A `const fn` cannot use iterators, so the loops below take slices apart by pattern.
impl<const N: usize> Text<N> {
    const fn render() -> Self {
        let mut text = Self { bytes: [0; N], len: 0, column: 0 };
        let mut groups = GROUPS;
        while let [group, later_groups @ ..] = groups {
            text.push(&[group.title, ":\n"]);
            if !group.intro.is_empty() {
                text.push_paragraph("  ", &[group.intro]);
                text.push(&["\n"]);
            }
            let mut flags = group.flags;
            while let [flag, later_flags @ ..] = flags {
                text.push_flag(flag);
                flags = later_flags;
            }
            text.push(&["\n"]);
            groups = later_groups;
        }
        text.push(&[FOOTER]);
        text
    }

    /// Appends the entry of one flag. As in etcd, it begins with `--name 'default'`.
    const fn push_flag(&mut self, flag: &Flag) {
        self.push(&["  --", flag.name, " '", flag.default, "' (", flag.kind.name(), ")\n"]);
        self.push_paragraph("    ", &flag.description());
    }

    /// Appends `parts` as indented, wrapped lines. Backticks become single quotes.
    const fn push_paragraph(&mut self, indent: &str, mut parts: &[&str]) {
        self.push(&[indent]);
        while let [part, later_parts @ ..] = parts {
            let mut bytes = part.as_bytes();
            while let [byte, rest @ ..] = bytes {
                match *byte {
                    b' ' if self.column + 1 + first_word_len(rest) > WIDTH => self.push(&["\n", indent]),
                    b'`' => self.push_byte(b'\''),
                    byte => self.push_byte(byte),
                }
                bytes = rest;
            }
            parts = later_parts;
        }
        self.push(&["\n"]);
    }

    const fn push(&mut self, mut parts: &[&str]) {
        while let [part, later_parts @ ..] = parts {
            let mut bytes = part.as_bytes();
            while let [byte, rest @ ..] = bytes {
                self.push_byte(*byte);
                bytes = rest;
            }
            parts = later_parts;
        }
    }

    const fn push_byte(&mut self, byte: u8) {
        if self.len < N {
            self.bytes[self.len] = byte;
        }
        self.len += 1;
        self.column = if byte == b'\n' { 0 } else { self.column + 1 };
    }
}

const fn first_word_len(text: &[u8]) -> usize {
    let mut len = 0;
    while len < text.len() && text[len] != b' ' {
        len += 1;
    }
    len
}

#[cfg(test)]
mod tests {
    use super::super::definition::{Successor, Support};
    use super::super::table::find;
    use super::*;

    fn flags() -> impl Iterator<Item = &'static Flag> {
        GROUPS.iter().flat_map(|group| group.flags)
    }

    #[test]
    fn the_help_lists_every_flag_once_with_its_default_and_description() {
        let unwrapped = FLAGS_TEXT.replace("\n    ", " ");
        for flag in flags() {
            let description = flag.description().concat().replace('`', "'");
            assert!(description.ends_with('.'), "--{} needs a description", flag.name);
            let entry = format!("\n  --{} '{}' ({}) {description}\n", flag.name, flag.default, flag.kind.name());
            assert!(unwrapped.contains(&entry), "{entry}");
            assert_eq!(FLAGS_TEXT.matches(&format!("\n  --{} '", flag.name)).count(), 1, "{}", flag.name);
        }
    }

    #[test]
    fn descriptions_are_wrapped() {
        for line in FLAGS_TEXT.lines().filter(|line| line.starts_with("    ")) {
            assert!(line.len() <= WIDTH, "{line}");
        }
    }

    #[test]
    fn a_renamed_flag_has_the_type_of_its_successor() {
        for flag in flags() {
            if let Support::Deprecated(Successor::Flag(new)) = flag.support {
                assert_eq!(find(new).map(|new| new.kind), Some(flag.kind), "{}", flag.name);
            }
        }
    }
}
