//! A program's arguments and environment variables as UTF-8.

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
