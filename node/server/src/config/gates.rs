//! `--feature-gates`: etcd's switches for what it tries out.

use quorate_etcd::go;
use quorate_etcd::initial_cluster::parts;

const KNOWN: [&str; 11] = [
    "AllAlpha",
    "AllBeta",
    // Members always compare their whole state. Damage on disk is found when the state is opened, and by scrubbing.
    "CompactHashCheck",
    "InitialCorruptCheck",
    // Always on.
    "FastLeaseKeepAlive",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "TxnModeWriteWithSharedBuffer",
    // Always off.
    "PriorityRequest",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
];

/// Checks the names and values of `NAME=true,NAME=false,...`.
///
/// # Errors
/// etcd's text.
pub(super) fn check(text: &str) -> Result<(), String> {
    for part in parts(text) {
        let (name, value) = part.split_once('=').ok_or_else(|| format!("missing bool value for {part}"))?;
        go::parse_bool(value.trim()).map_err(|why| format!("invalid value of {name}={value}, err: {why}"))?;
        if !KNOWN.contains(&name.trim()) {
            return Err(format!("unrecognized feature gate: {name}"));
        }
    }
    Ok(())
}

/// Checks that no gate is on without a gate that it requires.
///
/// # Errors
/// etcd's text.
pub(super) fn check_dependencies(text: &str) -> Result<(), String> {
    match is_on(text, "LeaseCheckpointPersist") && !is_on(text, "LeaseCheckpoint") {
        true => {
            Err("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
                .to_owned())
        }
        false => Ok(()),
    }
}

/// Whether a gate that is off by default is on. What is said of itself counts more than what is said of all.
fn is_on(text: &str, gate: &str) -> bool {
    let last = |name: &str| {
        let given = parts(text).filter_map(|part| part.split_once('=')).filter(|(given, _)| given.trim() == name);
        given.last().and_then(|(_, value)| go::parse_bool(value.trim()).ok())
    };
    last(gate).or_else(|| last("AllAlpha")).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_are_checked_as_etcd_does() {
        let refusal = |text: &str| check(text).and_then(|()| check_dependencies(text)).expect_err("it must be refused");
        assert_eq!(check("AllAlpha=true, CompactHashCheck=F,"), Ok(()));
        assert_eq!(refusal("AllAlpha"), "missing bool value for AllAlpha");
        assert_eq!(refusal("Nope=true"), "unrecognized feature gate: Nope");
        assert!(refusal("AllBeta=x").starts_with("invalid value of AllBeta=x, err: strconv.ParseBool"));
        assert!(refusal("LeaseCheckpointPersist=true").contains("requires enabling feature gate LeaseCheckpoint"));
        assert!(refusal("AllAlpha=true,LeaseCheckpoint=false").contains("requires"));
    }
}
