//! Maps the flags of etcd 3.4 to 3.6 that etcd 3.7 has removed to their successors, and refuses the v2 features
//! that Quorate lacks.
//!
//! These flags are parsed like any other, from the command line, the environment or the configuration file. [`apply`]
//! then copies their values to their successors, so no other code has to know the old names.

use quorate_etcd::config_error::ConfigError;

use super::definition::Successor::{self, DebugLevel, Flag, Gate};
use super::definition::Support;
use super::flags::Flags;
use super::table::find;

/// The flag that makes etcd store v2 keys as v3 keys.
const V2_IN_V3: &str = "experimental-enable-v2v3";

/// Refuses a command line that sets [`V2_IN_V3`], or that gives a flag and its successor different values.
///
/// In variables and configuration files, both only cause a warning, as in etcd 3.7.
pub(super) fn check_command_line(flags: &Flags) -> Result<(), ConfigError> {
    if !flags.text(V2_IN_V3).is_empty() {
        return Err(unsupported(flags, V2_IN_V3, "v2 keys cannot be stored as v3 keys; --enable-v2 keeps them apart"));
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

/// Copies the values of deprecated flags to their successors. Returns one warning that names all such flags.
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
                let is_ignored = find(new).is_some_and(|flag| flag.support == Support::Ignored);
                let effect = if is_ignored { ", which has no effect" } else { "" };
                format!("is now --{new}{effect}")
            }
            Gate(gate) => {
                let setting = format!("{gate}={}", flags.bool(old));
                // This is the only gate whose value matters, because `LeaseCheckpointPersist` requires it.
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
            Successor::None if old == V2_IN_V3 && !flags.text(old).is_empty() => {
                "has no effect: the v2 API is not supported for v3 keys".to_owned()
            }
            Successor::None => "has no effect".to_owned(),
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

/// Returns the deprecated flags that were set, sorted by name.
fn given(flags: &Flags) -> Vec<(&'static str, Successor)> {
    let deprecated = flags.given().filter_map(|flag| match flag.support {
        Support::Deprecated(successor) => Some((flag.name, successor)),
        _ => None,
    });
    deprecated.collect()
}

fn is_overridden(flags: &Flags, old: &str, new: &str) -> bool {
    flags.is_set(new) && flags.text(new) != flags.text(old)
}

fn unsupported(flags: &Flags, name: &str, why: &str) -> ConfigError {
    ConfigError::invalid(format!("--{name}={} is not supported by this version: {why}", flags.text(name)))
}
