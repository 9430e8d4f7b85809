//! Lists the flags with their values in effect, so that two spellings of a value are equal. Secrets are left out.

use std::path::PathBuf;

use quorate_api::quorate::flags::v1 as pb;
use quorate_core::replica::AutoCompaction;
use quorate_etcd::go::format_duration;
use quorate_member::url::Url;
use quorate_system::secrets::{HIDDEN, redact};

use super::definition::{Compared, Flag, Kind, Support};
use super::flags::{ACTIONS, Flags};
use super::table::GROUPS;
use super::{AuthToken, MemberConfig};
use crate::auth::JwtOptions;
use crate::flag_list::{FlagList, Listed};
use crate::telemetry::metrics::Detail;

/// Lists the flags that take effect. `config` is the result of `flags`.
pub(super) fn list(flags: &Flags, config: &MemberConfig) -> FlagList {
    let served = GROUPS.iter().flat_map(|group| group.flags).filter(|flag| flag.support == Support::Served);
    let settings = served.filter(|flag| !ACTIONS.contains(&flag.name) && flag.name != "config-file");
    FlagList(settings.map(|flag| describe(flag, flags, config)).collect())
}

fn describe(flag: &Flag, flags: &Flags, config: &MemberConfig) -> Listed {
    let value = match value_in_effect(flag, flags, config) {
        value if flag.review.is_secret && !value.is_empty() => HIDDEN.to_owned(),
        value => Vec::from_iter(value.split(',').map(without_secrets)).join(","),
    };
    let (effect, file) = match (flag.review.compared, &config.auth_token) {
        _ if value.is_empty() => (String::new(), None),
        (Compared::Presence, _) => ("set".to_owned(), None),
        (Compared::Contents, _) => ("contents ".to_owned(), Some(PathBuf::from(flags.text(flag.name)))),
        (Compared::TokenKey, AuthToken::Jwt(jwt)) => {
            (format!("{value} with key "), jwt.private_key.clone().or_else(|| jwt.public_key.clone()))
        }
        (Compared::Value | Compared::TokenKey, _) => (String::new(), None),
    };
    let risk = flag.review.risk.filter(|risk| (risk.applies)(config));
    let flag = pb::Flag {
        name: flag.name.to_owned(),
        value,
        source: flags.source(flag.name).into(),
        scope: flag.review.scope.into(),
        effect,
        risk: risk.map_or("", |risk| risk.harm).to_owned(),
        remedy: risk.map_or("", |risk| risk.remedy).to_owned(),
    };
    Listed { flag, file }
}

/// Hides keys, and the credentials in an address with or without a scheme.
fn without_secrets(item: &str) -> String {
    match item.rsplit_once('@') {
        Some((user, host)) if user.contains(':') && !user.contains("://") => format!("{HIDDEN}@{}", redact(host)),
        _ => redact(item),
    }
}

/// Returns the value of `flag` after the server has replaced zeros by defaults, and has applied its bounds.
fn value_in_effect(flag: &Flag, flags: &Flags, config: &MemberConfig) -> String {
    let name = flag.name;
    match name {
        "data-dir" => config.data_dir.display().to_string(),
        "advertise-client-urls" => joined(&config.advertise_client_urls),
        "initial-advertise-peer-urls" => joined(&config.advertise_peer_urls),
        "initial-cluster" if !flags.is_set(name) => String::new(),
        "max-learners" => config.learners_max.to_string(),
        "snapshot-count" => config.snapshot_count.to_string(),
        "quota-backend-bytes" => config.quota_bytes.map_or("-1".to_owned(), |bytes| bytes.to_string()),
        "auto-compaction-mode" => match config.auto_compaction {
            Some(AutoCompaction::Revisions { .. }) => "revision".to_owned(),
            Some(AutoCompaction::Periodic(_)) | None => "periodic".to_owned(),
        },
        "auto-compaction-retention" => match config.auto_compaction {
            Some(AutoCompaction::Revisions { keep, .. }) => keep.to_string(),
            Some(AutoCompaction::Periodic(period)) => format_duration(period),
            None => "0".to_owned(),
        },
        "corrupt-check-time" => format_duration(config.scrub_interval),
        "max-request-bytes" => config.limits.request_bytes_max.to_string(),
        "memory-budget-bytes" => config.budget.bytes().to_string(),
        "memory-limit-bytes" => config.memory_limit.bytes().to_string(),
        "max-txn-ops" => config.limits.txn_ops_max.to_string(),
        "max-concurrent-streams" => config.tuning.streams_max.to_string(),
        "watch-progress-notify-interval" => format_duration(config.progress_interval),
        "grpc-keepalive-interval" | "grpc-keepalive-timeout" if config.tuning.ping_interval.is_none() => {
            "0s".to_owned()
        }
        "cors" if flags.list(name).iter().any(|origin| origin == "*") => "*".to_owned(),
        "host-whitelist" | "tls-min-version" if flags.text(name).is_empty() => flag.default.to_owned(),
        "tls-max-version" if flags.text(name).is_empty() => "TLS1.3".to_owned(),
        "cors"
        | "host-whitelist"
        | "client-cert-allowed-cn"
        | "client-cert-allowed-hostname"
        | "peer-cert-allowed-cn"
        | "peer-cert-allowed-hostname"
        | "cipher-suites"
        | "archive-recipients" => sorted(flags.list(name)),
        "client-cert-auth" => config.client_tls.verifies_clients().to_string(),
        "peer-client-cert-auth" => config.peer_tls.verifies_clients().to_string(),
        "auto-tls" => config.client_tls.self_signed.is_some().to_string(),
        "peer-auto-tls" => config.peer_tls.self_signed.is_some().to_string(),
        "auth-token" if let AuthToken::Jwt(options) = &config.auth_token => jwt(options),
        "auth-token-ttl" => match &config.auth_token {
            AuthToken::Jwt(options) => options.ttl.as_secs().to_string(),
            AuthToken::Simple | AuthToken::None => config.auth_token_ttl.as_secs().to_string(),
        },
        "bcrypt-cost" => config.bcrypt_cost.to_string(),
        "log-level" => config.log_level.as_str().to_lowercase(),
        "warning-unary-request-duration" => format_duration(config.slow.request),
        "metrics" if config.metrics == Detail::Basic => "basic".to_owned(),
        "enable-pprof" => config.plain.debug_pages.has_profiles.to_string(),
        _ => match flag.kind {
            Kind::Bool => flags.bool(name).to_string(),
            Kind::Int => flags.int(name).to_string(),
            Kind::Uint | Kind::Uint32 => flags.uint(name).to_string(),
            Kind::Duration | Kind::Days => format_duration(flags.duration(name)),
            Kind::Urls => joined(&flags.urls(name)),
            Kind::Text | Kind::OneOf(_) | Kind::Gates | Kind::Any => flags.text(name).to_owned(),
        },
    }
}

/// Names the key that the member uses, but not its file. Unknown options are left out, because they may be secrets.
fn jwt(options: &JwtOptions) -> String {
    let key = if options.private_key.is_some() { "priv-key" } else { "pub-key" };
    format!("jwt,sign-method={:?},{key}={HIDDEN},ttl={}", options.method, format_duration(options.ttl))
}

fn joined(urls: &[Url]) -> String {
    Vec::from_iter(urls.iter().map(Url::to_string)).join(",")
}

fn sorted(mut items: Vec<String>) -> String {
    items.sort();
    items.dedup();
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CommandLine;

    /// Lists the flags of a member that is started with these flags and `NAME=value` variables.
    fn listed(line: &str) -> Vec<pb::Flag> {
        let (variables, args): (Vec<_>, Vec<_>) =
            line.split_whitespace().map(str::to_owned).partition(|word| word.starts_with("ETCD_"));
        let env = variables.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into()));
        match CommandLine::parse_with(&args, &env.collect(), |_, _| false, || None, &mut Vec::new()) {
            Ok(CommandLine::Serve(config)) => config.flags.read(config.cluster, &[]),
            other => panic!("{line}: {other:?}"),
        }
    }

    fn values(line: &str) -> Vec<(String, String)> {
        listed(line).into_iter().map(|flag| (flag.name, flag.value)).collect()
    }

    #[test]
    fn spellings_of_one_value_are_equal() {
        for (one, other) in [
            ("", "--quota-backend-bytes=2147483648 --max-txn-ops=0x80 --strict-reconfig-check=T"),
            ("", "--watch-progress-notify-interval=600s --max-concurrent-streams=0 --auth-token-ttl=0"),
            ("", "--auto-compaction-mode=revision --host-whitelist= --tls-max-version=TLS1.3 --log-level=INFO"),
            ("--auto-compaction-retention=1", "ETCD_AUTO_COMPACTION_RETENTION=60m"),
            ("--quota-backend-bytes=-1", "--quota-backend-bytes=-5"),
            ("--cors=http://a,http://b", "--cors=http://b,http://a,"),
            ("--grpc-keepalive-interval=0", "--grpc-keepalive-timeout=0"),
            ("--corrupt-check-time=1h", "--experimental-corrupt-check-time=60m"),
            ("--auth-token=jwt,sign-method=HS256,priv-key=a", "--auth-token=jwt,ttl=300s,priv-key=b,sign-method=HS256"),
        ] {
            assert_eq!(values(one), values(other), "{other}");
        }
        let hours = "--auto-compaction-retention=1";
        assert_ne!(values(hours), values(&format!("{hours} --auto-compaction-mode=revision")));
    }

    #[test]
    fn no_secret_is_listed() {
        let flags = listed(
            "--discovery-endpoints=a:1 --discovery-token=hunter2 --discovery-user=ann:hunter2 \
             --discovery-password=hunter2 --auth-token=jwt,sign-method=HS256,priv-key=hunter2,secret=hunter2 \
             --cors=https://ann:hunter2@a,https://b --distributed-tracing-address=ann:hunter2@a:1",
        );
        assert!(!format!("{flags:?}").contains("hunter2"), "{flags:?}");
        assert!(flags.iter().any(|flag| flag.value == "https://<redacted>@a,https://b"), "{flags:?}");
    }

    #[test]
    fn each_value_has_its_source() {
        let source = |line: &str, name: &str| listed(line).iter().find(|flag| flag.name == name).unwrap().source();
        assert_eq!(source("", "name"), pb::Source::Default);
        assert_eq!(source("--name=a", "name"), pb::Source::CommandLine);
        assert_eq!(source("ETCD_EXPERIMENTAL_MEMORY_MLOCK=true", "memory-mlock"), pb::Source::Variable);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "name: a").unwrap();
        assert_eq!(source(&format!("--config-file={}", file.path().display()), "name"), pb::Source::File);
    }

    #[test]
    fn a_flag_is_unsafe_only_if_it_has_an_effect() {
        let plain = "--listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://a:1 --allow-plaintext-urls";
        let skip = "--discovery-insecure-skip-tls-verify";
        for (line, expected) in [
            ("", ""),
            ("--unsafe-no-fsync=false --cors=http://a", ""),
            (plain, ""),
            (skip, ""),
            ("--unsafe-no-fsync", "unsafe-no-fsync"),
            ("--force-new-cluster", "force-new-cluster"),
            ("--initial-cluster-majority", "initial-cluster-majority"),
            ("--strict-reconfig-check=0", "strict-reconfig-check"),
            ("--cors=http://a,*", "cors"),
            (&format!("{plain} --cert-file=c --key-file=k"), "allow-plaintext-urls"),
            (&format!("{skip} --discovery-endpoints=a:1 --discovery-token=t"), &skip[2..]),
        ] {
            let risky = listed(line).into_iter().filter(|flag| !flag.risk.is_empty()).map(|flag| flag.name);
            assert_eq!(risky.collect::<String>(), expected, "{line}");
        }
    }
}
