//! The values of the `--archive` flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_archive::{Access, Recipients};
use quorate_etcd::config_error::ConfigError;
use quorate_member::archive::Config;

use super::flags::{Flags, unquoted};
use crate::archive::{Archiver, Options};

/// Shorter durations are mistakes. For example, a configuration file reads a number without a unit as nanoseconds.
const DURATION_MIN: Duration = Duration::from_secs(1);
/// The archiver looks for changes only this often.
const INTERVAL_MIN: Duration = Archiver::TICK;

/// Returns `env` without `ETCD_ARCHIVE` if that names a package of etcd, as it does in many install scripts.
///
/// # Errors
/// The value could also be meant as the place of an archive.
pub(super) fn without_package(
    env: &BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<String, String>, ConfigError> {
    const VARIABLE: &str = "ETCD_ARCHIVE";
    let mut env = env.clone();
    let value = env.get(VARIABLE).map_or("", |value| unquoted(value.trim())).to_owned();
    let (path, scheme) = (Path::new(&value), value.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase()));
    let is_place = matches!(scheme.as_deref(), Some("s3" | "file")) || value.ends_with('/');
    let is_package = !is_place && (is_package_name(path) || path.is_file());
    if !is_package && (value.is_empty() || scheme.is_some() || path.is_absolute()) {
        return Ok(env);
    }
    // A directory without etcd's program is not an unpacked package, and may hold backups.
    if !is_package || (path.is_dir() && !path.join("etcd").is_file()) {
        return Err(ConfigError::invalid(format!(
            "{VARIABLE}={value} may be a package of etcd or the place of backups: unset the variable, or write the \
             place as file:///DIRECTORY"
        )));
    }
    warnings.push(format!("ignoring {VARIABLE}={value}, because it names a package and not the place of backups"));
    env.remove(VARIABLE);
    Ok(env)
}

fn is_package_name(path: &Path) -> bool {
    const ENDINGS: [&str; 9] = [".bz2", ".deb", ".gz", ".rpm", ".tar", ".tgz", ".xz", ".zip", ".zst"];
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let version = name.strip_prefix("etcd-").unwrap_or_default().trim_start_matches('v');
    ENDINGS.iter().any(|ending| name.ends_with(ending)) || version.starts_with("3.") || name.contains("-linux-a")
}

/// Returns `None` without `--archive`.
pub(super) fn options(flags: &Flags, warnings: &mut Vec<String>) -> Result<Option<Options>, ConfigError> {
    if flags.text("archive").is_empty() {
        if !flags.text("archive-recipients").is_empty() {
            return Err(ConfigError::invalid("--archive-recipients needs --archive, or nothing is backed up"));
        }
        let unused = flags.given().filter(|flag| flag.name.starts_with("archive-"));
        warnings.extend(unused.map(|flag| format!("--{} has no effect without --archive", flag.name)));
        return Ok(None);
    }
    let location =
        flags.text("archive").parse().map_err(|error| ConfigError::invalid(format!("--archive: {error}")))?;

    let mut config = Config::new(Duration::from_millis(flags.uint("election-timeout")));
    config.base_interval = flags.duration("archive-base-interval");
    config.retention = Some(flags.duration("archive-retention")).filter(|retention| !retention.is_zero());
    config.is_retention_chosen = flags.is_set("archive-retention");
    config.segment_interval = flags.duration("archive-interval");
    if config.segment_interval < INTERVAL_MIN {
        return Err(ConfigError::invalid(format!(
            "--archive-interval must be at least {INTERVAL_MIN:?}, for example 4s"
        )));
    }
    if config.base_interval < DURATION_MIN {
        return Err(ConfigError::invalid("--archive-base-interval must be at least 1s, for example 24h"));
    }
    if config.retention.is_some_and(|retention| retention < DURATION_MIN) {
        return Err(ConfigError::invalid("--archive-retention must be 0 or at least 1s, for example 7d"));
    }
    if config.retention.is_some_and(|retention| retention < config.base_interval) {
        warnings.push(format!(
            "--archive-retention={} is shorter than --archive-base-interval, so only about two bases are kept; m means \
             minutes, and six months are 180d",
            flags.text("archive-retention")
        ));
    }

    let path = |name| Some(flags.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let recipients = flags.text("archive-recipients").parse();
    let access = Access {
        credentials_file: path("archive-credentials-file"),
        uses_instance_role: flags.bool("archive-instance-role"),
        ca_file: path("archive-ca-file"),
        recipients: recipients.map_err(|error| ConfigError::invalid(format!("--archive-recipients: {error}")))?,
        ..Access::default()
    };
    Ok(Some(Options { location, access, config }))
}

/// Looks for public keys that the operator has written somewhere without effect. For example, `--config-file` overrides
/// the command line, and a flag without a value takes the next flag as its value. Returns a warning, if there is one.
///
/// # Errors
/// Such a key is clearly meant for the archive, or `--archive-recipients` is empty.
pub(super) fn check_recipients(
    options: &Options,
    args: &[String],
    env: &BTreeMap<String, String>,
    flags: &Flags,
) -> Result<Option<String>, ConfigError> {
    let variables =
        env.iter().filter(|(name, _)| name.starts_with("ETCD_")).map(|(name, value)| format!("{name}={value}"));
    // A variable such as ETCD_BACKUP_AGE_RECIPIENT may belong to another program, so it causes only a warning.
    let (own, foreign): (Vec<_>, Vec<_>) =
        variables.partition(|it| it.starts_with("ETCD_ARCH") || it.contains("--archive"));
    let text = [own.join(" "), args.join(" "), flags.file_text.clone()].join(" ");
    let used = options.access.recipients.keys();
    let unused_in = |text: &str| Recipients::find_in(text).keys().iter().find(|key| !used.contains(key)).cloned();
    let misplaced = unused_in(&text);
    let is_fatal = misplaced.is_some();
    let Some(key) = misplaced.or_else(|| unused_in(&foreign.join(" "))) else {
        let is_blank = used.is_empty() && text.to_lowercase().replace('_', "-").contains("archive-recipients");
        let text =
            "--archive-recipients is empty, so the archive would not be encrypted: pass a key, or remove the setting";
        return if is_blank { Err(ConfigError::invalid(text)) } else { Ok(None) };
    };
    let advice = if flags.is_file {
        "list all keys under one archive-recipients in the configuration file, which overrides flags and variables"
    } else {
        "pass it in --archive-recipients or ETCD_ARCHIVE_RECIPIENTS, and check that the preceding flag has a value"
    };
    let problem = format!("the archive would not be encrypted for the public key {key:.20}...: {advice}");
    if is_fatal { Err(ConfigError::invalid(problem)) } else { Ok(Some(problem)) }
}
