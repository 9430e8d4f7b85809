//! Combines the command line, the environment and the configuration file, and collects warnings about them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_etcd::config_error::ConfigError;
use quorate_system::secrets::{has_private_key, redact};

use super::from_flags::{BCRYPT_COST, REQUEST_BYTES_MAX, directories};
use super::{
    DefaultHost, HoldsMember, MemberConfig, addresses, archive, file, flags, legacy, listing, protection, tls,
};

/// The action that the command line requests.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommandLine {
    /// Start a member with this configuration.
    Serve(Box<MemberConfig>),
    /// Check this configuration and its files, and start nothing.
    Check(Box<MemberConfig>),
    /// Print the version.
    Version,
    /// Print the help text.
    Help,
}

impl CommandLine {
    /// Parses `args` (without the program's name) and the environment, without looking at the data directory or the routes.
    ///
    /// Some errors in the bootstrap flags do not matter to a member that already has data, so the caller supplies
    /// `holds_member`. `default_host` is called only if a `0.0.0.0` listener needs an address to advertise.
    ///
    /// After an error, `warnings` has the warnings up to that point, which may explain it.
    pub(crate) fn parse_with(
        args: &[String],
        env: &BTreeMap<String, String>,
        holds_member: HoldsMember,
        default_host: DefaultHost,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        Self::combine(args, env, holds_member, default_host, warnings)
            .map_err(|error| ConfigError { message: redact(&error.message), ..error })
    }

    fn combine(
        args: &[String],
        env: &BTreeMap<String, String>,
        holds_member: HoldsMember,
        default_host: DefaultHost,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        let mut flags = flags::Flags::default();
        match flags.parse_args(args)? {
            flags::Action::Help => return Ok(Self::Help),
            flags::Action::Version => return Ok(Self::Version),
            flags::Action::Serve => {}
        }
        let is_check = flags.bool("check-config");
        // Ignoring it would start a member that was meant to be checked.
        if env.get("ETCD_CHECK_CONFIG").is_some_and(|value| !value.trim().is_empty()) {
            return Err(ConfigError::invalid("unset ETCD_CHECK_CONFIG, and pass --check-config on the command line"));
        }
        let env = &archive::without_package(env, warnings)?;
        let file = match flags.text("config-file") {
            "" => env.get("ETCD_CONFIG_FILE").map_or("", |path| path.trim()),
            path => path,
        };
        let config_file = Some(PathBuf::from(file)).filter(|path| path != Path::new(""));
        match &config_file {
            Some(path) => {
                let command_line = std::mem::replace(&mut flags, file::read(path, warnings)?);
                flags.skip_overridden(command_line, env);
            }
            None => {
                legacy::check_command_line(&flags)?;
                flags.parse_env(env, warnings)?;
            }
        }
        warnings.extend(flags.without_effect());
        let config = legacy::apply(&mut flags).and_then(|deprecation| {
            warnings.extend(deprecation);
            warnings.extend(addresses::default_to_https(&mut flags));
            let (data_dir, wal_dir) = directories(&flags);
            let has_data = holds_member(&data_dir, wal_dir.as_deref());
            protection::check(&flags, has_data, holds_member)?;
            let config = MemberConfig::from_flags(&flags, has_data, default_host)?;
            legacy::check_discovery(&flags, has_data)?;
            Ok(config)
        });
        let mut config = config.map_err(|error| match &config_file {
            Some(path) => ConfigError { message: format!("{}: {}", path.display(), error.message), ..error },
            None => error,
        })?;
        if config.has_console && !config.plain.has_gateway {
            return Err(ConfigError::invalid(
                "--enable-console needs the JSON gateway: remove --enable-grpc-gateway=false",
            ));
        }
        // Most values are logged, or are sent to clients.
        if let Some(flag) = flags.given().find(|flag| has_private_key(flags.text(flag.name))) {
            return Err(ConfigError::invalid(format!("--{} contains a private key, which no flag takes", flag.name)));
        }
        if let Some(options) = &config.archive {
            warnings.extend(archive::check_recipients(options, args, env, &flags)?);
        }
        tls::check(&config, &flags)?;
        config.budget.check()?;
        config.memory_limit.check()?;
        config.config_file = config_file;
        if u64::from(config.bcrypt_cost) != flags.uint("bcrypt-cost") {
            warnings.push(format!("--bcrypt-cost must be between 4 and 31, using {BCRYPT_COST}"));
        }
        if !["", "basic", "extensive"].contains(&flags.text("metrics")) {
            warnings.push(format!("--metrics={} is not basic or extensive, using basic", flags.text("metrics")));
        }
        if flags.text("auto-compaction-mode").is_empty()
            && !["", "0"].contains(&flags.text("auto-compaction-retention"))
        {
            warnings
                .push("--auto-compaction-retention has no effect because --auto-compaction-mode is empty".to_owned());
        }
        warnings.extend(request_bytes_warning(flags.uint("max-request-bytes")));
        if config.is_unsafe_without_fsync {
            warnings.push("--unsafe-no-fsync is set: a power failure can lose acknowledged writes".to_owned());
        }
        if config.name == "default" {
            warnings.push("the member has the default name \"default\": set --name to a unique name".to_owned());
        }
        warnings.extend(tls::warnings(&config, &flags));
        config.warnings.extend(warnings.iter().map(|warning| redact(warning)));
        config.flags = listing::list(&flags, &config);
        Ok(if is_check { Self::Check(Box::new(config)) } else { Self::Serve(Box::new(config)) })
    }
}

/// etcd's recommended request size limit. Replicating a larger request can delay heartbeats.
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;

fn request_bytes_warning(bytes: u64) -> Option<String> {
    if bytes > REQUEST_BYTES_MAX {
        return Some(format!("--max-request-bytes={bytes} exceeds the maximum, using {REQUEST_BYTES_MAX}"));
    }
    (bytes > REQUEST_BYTES_RECOMMENDED).then(|| {
        format!(
            "exceeded recommended request limit: --max-request-bytes={bytes}, the recommended maximum is \
             {REQUEST_BYTES_RECOMMENDED}"
        )
    })
}
