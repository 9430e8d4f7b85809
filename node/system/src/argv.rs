//! A program's arguments and environment variables as UTF-8, and suggestions for mistyped arguments.

use std::collections::BTreeMap;
use std::ffi::OsString;

/// An argument or a variable is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not UTF-8: {1:?}")]
pub struct NotUtf8(String, OsString);

/// A program's arguments, without its name.
///
/// # Errors
/// The first one that is not UTF-8.
pub fn args(args: impl Iterator<Item = OsString>) -> Result<Vec<String>, NotUtf8> {
    let text =
        |(n, arg): (usize, OsString)| arg.into_string().map_err(|arg| NotUtf8(format!("argument {}", n + 1), arg));
    args.enumerate().map(text).collect()
}

/// The environment variables whose names begin with `prefix`. Others may have any bytes.
///
/// # Errors
/// The first one whose value is not UTF-8.
pub fn variables(
    vars: impl Iterator<Item = (OsString, OsString)>,
    prefix: &str,
) -> Result<BTreeMap<String, String>, NotUtf8> {
    let ours = vars.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let ours = ours.filter(|(name, _)| name.starts_with(prefix));
    let text = |(name, value): (String, OsString)| match value.into_string() {
        Ok(value) => Ok((name, value)),
        Err(value) => Err(NotUtf8(name, value)),
    };
    ours.map(text).collect()
}

/// Returns the name that the user probably meant by `typed`: the name with the fewest typing errors, or else the shortest
/// name that contains `typed`. Returns `None` if no name is similar.
pub fn closest<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    /// Shorter texts are similar to too many names.
    const LENGTH_MIN: usize = 3;
    /// No name is this long, and the time to compare grows with the length.
    const LENGTH_MAX: usize = 100;
    if !(LENGTH_MIN..=LENGTH_MAX).contains(&typed.len()) {
        return None;
    }
    let typed = typed.to_lowercase().replace('_', "-");
    let errors_max = (1 + typed.len() / 8).min(3);
    let rank = |name: &'a str| match strsim::osa_distance(&typed, name) {
        errors if errors <= errors_max => Some((errors, name)),
        _ => name.contains(&typed).then_some((errors_max + name.len(), name)),
    };
    names.into_iter().filter_map(rank).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn os(bytes: &[u8]) -> OsString {
        OsString::from_vec(bytes.to_vec())
    }

    #[test]
    fn arguments_that_are_not_utf8_are_refused() {
        let given = |list: &[&[u8]]| args(list.iter().map(|arg| os(arg)));
        assert_eq!(given(&[b"put", "ü".as_bytes()]).unwrap(), ["put", "ü"]);
        assert_eq!(given(&[b"put", b"k", b"\xff"]).unwrap_err().to_string(), r#"argument 3 is not UTF-8: "\xFF""#);
    }

    #[test]
    fn only_similar_names_are_suggested() {
        let names = ["data-dir", "name", "listen-client-urls", "listen-client-http-urls", "peer-auto-tls", "wal-dir"];
        for (typed, expected) in [
            ("datadir", Some("data-dir")),
            ("DATA_DIR", Some("data-dir")),
            ("nmae", Some("name")),
            ("listen-clients-url", Some("listen-client-urls")),
            ("listen-client", Some("listen-client-urls")),
            ("peer-urls", None),
            ("nope", None),
            ("a", None),
        ] {
            assert_eq!(closest(typed, names), expected, "{typed}");
        }
    }

    #[test]
    fn only_variables_with_the_prefix_must_be_utf8() {
        let given =
            |vars: &[(&[u8], &[u8])]| variables(vars.iter().map(|(name, value)| (os(name), os(value))), "ETCD_");
        let found =
            given(&[(b"LS_COLORS", b"\xff"), (b"\xff", b"x"), (b"ETCD_NAME", b"a"), (b"PATH", b"/bin")]).unwrap();
        assert_eq!(found, [("ETCD_NAME".to_owned(), "a".to_owned())].into());
        let refused = given(&[(b"ETCD_NAME", b"\xff")]).unwrap_err();
        assert_eq!(refused.to_string(), r#"ETCD_NAME is not UTF-8: "\xFF""#);
    }
}
