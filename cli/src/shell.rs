//! Quotes text in output that a person pastes into a shell, or that a shell sources.
//!
//! Control characters become escapes such as `\n`. A literal newline would be safe within quotes, but not after a
//! filter such as `grep ^ETCD_`.

use crate::escape;

/// Returns `text` as one word for a POSIX shell. It adds quotes only if they are needed.
pub(crate) fn word(text: &str) -> String {
    shlex::try_quote(&escape::name(text)).expect("NUL is escaped").into_owned()
}

/// Returns `text` in double quotes, which a POSIX shell and systemd's `EnvironmentFile=` read alike.
pub(crate) fn double_quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in escape::name(text).chars() {
        match c {
            '"' | '\\' | '$' | '`' => quoted.extend(['\\', c]),
            // An interactive shell expands its history within double quotes, and would keep a backslash.
            '!' => quoted.push_str(r#""'!'""#),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_from_the_cluster_stay_one_word() {
        assert_eq!(word("https://a.example:2380"), "https://a.example:2380");
        assert_eq!(
            ["", "a b", "it's $x", "http://[::1]:2380", "a\nb\0", "it's !!"].map(word),
            ["''", "'a b'", r#""it's "'$x'"#, "'http://[::1]:2380'", r#""a\\nb\\x00""#, r#""it's "'!!'"#]
        );
    }

    #[test]
    fn double_quotes_leave_nothing_to_expand() {
        assert_eq!(double_quoted("zoë=http://[::1]:2380,b"), r#""zoë=http://[::1]:2380,b""#);
        assert_eq!(double_quoted("$(a)`b`\"\\\n!"), r#""\$(a)\`b\`\"\\\\n"'!'"""#);
    }
}
