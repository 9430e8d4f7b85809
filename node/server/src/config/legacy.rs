//! The flags of etcd 3.4 to 3.6 that etcd 3.7 has dropped, and their successors.
//!
//! These flags are parsed like any other, from the command line, the environment or the configuration file. [`apply`]
//! then copies their values to their successors, so no other code has to know the old names.

use super::flags::{self, Flags, Kind};

/// What became of a flag.
#[derive(Clone, Copy)]
enum Successor {
    /// This flag, which takes the same values.
    Flag(&'static str),
    /// This feature gate.
    Gate(&'static str),
    /// `--log-level=debug`.
    DebugLevel,
    /// Nothing: the flag tuned a feature that no longer exists, or turns it on. See [`V2_API`] for the latter.
    None(Kind),
}

use Successor::{DebugLevel, Flag, Gate};
use quorate_etcd::config_error::ConfigError;

#[rustfmt::skip]
const LEGACY: &[(&str, Successor)] = &[
    ("debug", DebugLevel),
    ("discovery", Successor::None(Kind::Text)),
    ("discovery-proxy", Successor::None(Kind::Text)),
    ("enable-v2", Successor::None(Kind::Bool)),
    ("experimental-backend-bbolt-freelist-type", Flag("backend-bbolt-freelist-type")),
    ("experimental-bootstrap-defrag-threshold-megabytes", Flag("bootstrap-defrag-threshold-megabytes")),
    ("experimental-compact-hash-check-enabled", Gate("CompactHashCheck")),
    ("experimental-compact-hash-check-time", Flag("compact-hash-check-time")),
    ("experimental-compaction-batch-limit", Flag("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", Flag("compaction-sleep-interval")),
    ("experimental-corrupt-check-time", Flag("corrupt-check-time")),
    ("experimental-distributed-tracing-address", Flag("distributed-tracing-address")),
    ("experimental-distributed-tracing-instance-id", Flag("distributed-tracing-instance-id")),
    ("experimental-distributed-tracing-sampling-rate", Flag("distributed-tracing-sampling-rate")),
    ("experimental-distributed-tracing-service-name", Flag("distributed-tracing-service-name")),
    ("experimental-downgrade-check-time", Flag("downgrade-check-time")),
    ("experimental-enable-distributed-tracing", Flag("enable-distributed-tracing")),
    ("experimental-enable-lease-checkpoint", Gate("LeaseCheckpoint")),
    ("experimental-enable-lease-checkpoint-persist", Gate("LeaseCheckpointPersist")),
    ("experimental-enable-v2v3", Successor::None(Kind::Text)),
    ("experimental-initial-corrupt-check", Gate("InitialCorruptCheck")),
    ("experimental-memory-mlock", Flag("memory-mlock")),
    ("experimental-peer-skip-client-san-verification", Flag("peer-skip-client-san-verification")),
    // etcd's configuration file spells the next flag this way.
    ("experimental-snapshot-catch-up-entries", Flag("snapshot-catchup-entries")),
    ("experimental-snapshot-catchup-entries", Flag("snapshot-catchup-entries")),
    ("experimental-stop-grpc-service-on-defrag", Gate("StopGRPCServiceOnDefrag")),
    ("experimental-txn-mode-write-with-shared-buffer", Gate("TxnModeWriteWithSharedBuffer")),
    ("experimental-warning-apply-duration", Flag("warning-apply-duration")),
    ("experimental-warning-unary-request-duration", Flag("warning-unary-request-duration")),
    ("experimental-watch-progress-notify-interval", Flag("watch-progress-notify-interval")),
    ("log-output", Flag("log-outputs")),
    ("log-package-levels", Successor::None(Kind::Text)),
    ("next-cluster-version-compatible", Successor::None(Kind::Bool)),
    ("proxy", Successor::None(Kind::OneOf(&["off", "on", "readonly"]))),
    ("proxy-dial-timeout", Successor::None(Kind::Uint)),
    ("proxy-failure-wait", Successor::None(Kind::Uint)),
    ("proxy-read-timeout", Successor::None(Kind::Uint)),
    ("proxy-refresh-interval", Successor::None(Kind::Uint)),
    ("proxy-write-timeout", Successor::None(Kind::Uint)),
];

/// The flags that turn on the v2 API.
const V2_API: [&str; 2] = ["enable-v2", "experimental-enable-v2v3"];

/// The name and the kind of the dropped flag `name`.
pub(super) fn kind(name: &str) -> Option<(&'static str, Kind)> {
    let (name, successor) = LEGACY.iter().find(|(legacy, _)| *legacy == name)?;
    let kind = match *successor {
        Flag(new) => flags::kind(new).expect("successors are in the table of flags").1,
        Gate(_) | DebugLevel => Kind::Bool,
        Successor::None(kind) => kind,
    };
    Some((name, kind))
}

/// Refuses a command line that turns on the v2 API, or that gives a flag and its successor different values.
///
/// In variables and configuration files, both only cause a warning, as in etcd 3.7. They are often left over there: the
/// sample files of etcd 3.4 and 3.5 contain `enable-v2: true`.
pub(super) fn check_command_line(flags: &Flags) -> Result<(), ConfigError> {
    if let Some(name) = V2_API.into_iter().find(|name| asks_for_v2_api(flags, name)) {
        return Err(unsupported(flags, name, "there is no v2 API; remove the flag if all clients use the v3 API"));
    }
    for (old, successor) in given(flags) {
        if let Flag(new) = successor
            && is_overridden(flags, old, new)
        {
            let text = format!("cannot set --{old} and --{new} at the same time, please use --{new} only");
            return Err(ConfigError::invalid(text));
        }
    }
    Ok(())
}

/// Copies the values of dropped flags to their successors. Returns one warning that names all dropped flags in use.
///
/// # Errors
/// A value asks for the v2 proxy or for an unknown logger.
pub(super) fn apply(flags: &mut Flags) -> Result<Option<String>, ConfigError> {
    if flags.is_set("proxy") && flags.text("proxy") != "off" {
        return Err(unsupported(flags, "proxy", "there is no v2 proxy; use the subcommand grpc-proxy or gateway"));
    }
    let mut notes = Vec::new();
    match flags.text("logger") {
        "zap" => {}
        "capnslog" => notes.push("--logger=capnslog has no effect (use --log-format=console for plain text)".into()),
        _ => return Err(unsupported(flags, "logger", "the only logger is zap")),
    }
    for (old, successor) in given(flags) {
        let note = match successor {
            Flag(new) if is_overridden(flags, old, new) => format!("is overridden by --{new}"),
            Flag(new) => {
                flags.copy_unless_set(old, new);
                let effect = if flags::is_ignored(new) { ", which has no effect" } else { "" };
                format!("is now --{new}{effect}")
            }
            Gate(gate) => {
                let setting = format!("{gate}={}", flags.bool(old));
                // Of all gates, only this one is read: `LeaseCheckpointPersist` requires it.
                if gate == "LeaseCheckpoint" {
                    let gates = [vec![setting.clone()], flags.list("feature-gates")].concat();
                    flags.set_list("feature-gates", gates).expect("the gate is known");
                }
                format!("is now --feature-gates={setting}, which has no effect")
            }
            DebugLevel if flags.is_set("log-level") => "is overridden by --log-level".to_owned(),
            DebugLevel => {
                let level = if flags.bool(old) { "debug" } else { "info" };
                flags.set("log-level", level).expect("the flag takes any text");
                format!("is now --log-level={level}")
            }
            Successor::None(_) if asks_for_v2_api(flags, old) => {
                "has no effect: the v2 API is not supported, and v2 requests will fail".to_owned()
            }
            Successor::None(_) => "has no effect".to_owned(),
        };
        notes.push(format!("--{old} {note}"));
    }
    Ok((!notes.is_empty()).then(|| format!("deprecated flags: {}", notes.join("; "))))
}

/// Refuses v2 discovery for a member without data, which would otherwise bootstrap a cluster of its own. A member with
/// data already knows its cluster, so etcd does not use the flag either.
pub(super) fn check_discovery(flags: &Flags, is_initialized: bool) -> Result<(), ConfigError> {
    if flags.text("discovery").is_empty() || is_initialized {
        return Ok(());
    }
    let why = "there is no v2 discovery; use --initial-cluster, --discovery-srv or --discovery-token";
    Err(unsupported(flags, "discovery", why))
}

/// The dropped flags that were given.
fn given(flags: &Flags) -> Vec<(&'static str, Successor)> {
    LEGACY.iter().copied().filter(|(name, _)| flags.is_set(name)).collect()
}

fn is_overridden(flags: &Flags, old: &str, new: &str) -> bool {
    flags.is_set(new) && flags.text(new) != flags.text(old)
}

fn asks_for_v2_api(flags: &Flags, name: &str) -> bool {
    match name {
        "enable-v2" => flags.is_set(name) && flags.bool(name),
        _ => V2_API.contains(&name) && !flags.text(name).is_empty(),
    }
}

fn unsupported(flags: &Flags, name: &str, why: &str) -> ConfigError {
    ConfigError::invalid(format!("--{name}={} is not supported by this version: {why}", flags.text(name)))
}
