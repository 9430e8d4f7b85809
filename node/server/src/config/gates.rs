//! Validates `--feature-gates`, etcd's switches for experimental features. Only [`LOCAL_ADDRESS`] has an effect.

use quorate_etcd::go;
use quorate_etcd::initial_cluster::parts;

/// The gate that makes a member dial its peers from its advertised address.
pub(super) const LOCAL_ADDRESS: &str = "SetMemberLocalAddr";

const KNOWN: [&str; 12] = [
    "AllAlpha",
    "AllBeta",
    LOCAL_ADDRESS,
    // Members always compare their states. Corruption on disk is detected at startup and by scrubbing.
    "CompactHashCheck",
    "InitialCorruptCheck",
    // Always on.
    "FastLeaseKeepAlive",
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "NonBlockingDefrag", // OpenShift passes this gate.
    "TxnModeWriteWithSharedBuffer",
    // Always off.
    "PriorityRequest",
    "StopGRPCServiceOnDefrag",
];

/// Why the value of `--feature-gates` is refused. The messages are etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GateError {
    #[error("missing bool value for {0}")]
    MissingValue(String),
    #[error("invalid value of {setting}, err: {reason}")]
    InvalidValue { setting: String, reason: go::NumberError },
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
    #[error("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint")]
    MissingLeaseCheckpoint,
}

/// Checks the names and values of `NAME=true,NAME=false,...`.
pub(super) fn check(text: &str) -> Result<(), GateError> {
    for part in parts(text) {
        let (name, value) = part.split_once('=').ok_or_else(|| GateError::MissingValue(part.to_owned()))?;
        go::parse_bool(value.trim()).map_err(|reason| GateError::InvalidValue { setting: part.to_owned(), reason })?;
        if !KNOWN.contains(&name.trim()) {
            return Err(GateError::Unknown(name.to_owned()));
        }
    }
    Ok(())
}

/// Checks that no gate is on without a gate that it requires.
pub(super) fn check_dependencies(text: &str) -> Result<(), GateError> {
    if is_on(text, "LeaseCheckpointPersist") && !is_on(text, "LeaseCheckpoint") {
        return Err(GateError::MissingLeaseCheckpoint);
    }
    Ok(())
}

/// Returns whether `text` turns on an alpha gate. The gate's own setting overrides `AllAlpha`.
pub(super) fn is_on(text: &str, gate: &str) -> bool {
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
        let refusal = |text: &str| check(text).and_then(|()| check_dependencies(text)).unwrap_err().to_string();
        assert_eq!(check("AllAlpha=true, CompactHashCheck=F,NonBlockingDefrag=true,"), Ok(()));
        assert_eq!(refusal("AllAlpha"), "missing bool value for AllAlpha");
        assert_eq!(refusal("Nope=true"), "unrecognized feature gate: Nope");
        assert!(refusal("AllBeta=x").starts_with("invalid value of AllBeta=x, err: strconv.ParseBool"));
        assert!(refusal("LeaseCheckpointPersist=true").contains("requires enabling feature gate LeaseCheckpoint"));
        assert!(refusal("AllAlpha=true,LeaseCheckpoint=false").contains("requires"));
    }
}
