//! Every flag, variable and configuration key of etcd 3.4 to 3.7 is accepted.
//!
//! The list in `etcd/flags.txt` comes from etcd's sources. The default values come from the help texts of real etcd
//! binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_launcher::programs;
use quorate_server::config::{CommandLine, MemberConfig};
use serde_json::Value;

use crate::process::{run, started_alone};

/// How a setting reaches the server.
#[derive(Clone, Copy, Debug)]
enum Form {
    Flag,
    Variable,
    Key,
}

const FORMS: [Form; 3] = [Form::Flag, Form::Variable, Form::Key];

/// The names and Go types that etcd takes in `place`: as a `flag`, as a `key`, or after a subcommand.
fn listed(place: &str) -> BTreeMap<&'static str, &'static str> {
    let rows = include_str!("etcd/flags.txt").lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let names: BTreeMap<_, _> = rows.filter(|row| row[0] == place).map(|row| (row[1], row[2])).collect();
    assert!(!names.is_empty(), "{place}");
    names
}

/// A value that etcd accepts for `name`. Where possible it is not the default, so that a dropped value is noticed.
fn sample(name: &str, go_type: &str) -> &'static str {
    match (name, go_type) {
        ("enable-v2" | "enable-log-rotation" | "version", _) => "false",
        ("discovery" | "experimental-enable-v2v3" | "config-file", _) => "",
        ("auth-token", _) => "simple",
        ("auto-compaction-mode", _) => "revision",
        ("auto-compaction-retention" | "bcrypt-cost" | "max-concurrent-streams", _) => "7",
        ("cipher-suites", _) => "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ("discovery-fallback", _) => "proxy",
        ("election-timeout", _) => "3000",
        ("feature-gates", _) => "InitialCorruptCheck=true",
        ("initial-cluster", _) => "default=http://localhost:2380",
        ("initial-cluster-state", _) => "existing",
        ("log-format", _) => "console",
        ("log-level", _) => "warn",
        ("logger", _) => "capnslog",
        ("metrics", _) => "extensive",
        ("proxy", _) => "off",
        ("tls-min-version" | "tls-max-version", _) => "TLS1.3",
        ("v2-deprecation", _) => "not-yet",
        _ if name.ends_with("-urls") => "http://127.0.0.1:7",
        (_, "bool") => "true",
        (_, "duration") => "7s",
        (_, "string" | "[]string" | "stringslice") => "text",
        _ => "70",
    }
}

/// Parses `settings`, given in `form`. The result does not name its configuration file, so that forms can be compared.
fn parse(form: Form, settings: &[(&str, &str)]) -> Result<MemberConfig, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (mut args, mut env) = (Vec::new(), BTreeMap::new());
    let mut keys = serde_json::json!({});
    for (name, value) in settings {
        match form {
            Form::Flag => args.push(format!("--{name}={value}")),
            Form::Variable => {
                env.insert(format!("ETCD_{}", name.to_uppercase().replace('-', "_")), (*value).to_owned());
            }
            Form::Key => {
                let typed = serde_json::from_str::<Value>(value).ok().filter(|typed| !typed.is_object());
                let typed = typed.unwrap_or_else(|| Value::from(*value));
                *name.split('.').fold(&mut keys, |section, key| &mut section[key]) = typed;
            }
        }
    }
    if let Form::Key = form {
        std::fs::write(file.path(), keys.to_string()).unwrap();
        args.push(format!("--config-file={}", file.path().display()));
    }
    match CommandLine::parse(&args, &env) {
        Ok(CommandLine::Serve(mut config)) => {
            config.config_file = None;
            Ok(*config)
        }
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.message),
    }
}

/// Parses one setting together with the settings that it needs. Fails if the server does not know the name.
fn accept(form: Form, name: &str, value: &str) -> Result<MemberConfig, String> {
    let pairs = [("client-cert-file", "client-key-file"), ("discovery-token", "discovery-endpoints")];
    let both_ways = pairs.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]);
    let partner = both_ways.filter_map(|(one, other)| Some(format!("{}{other}", name.strip_suffix(one)?))).next();
    let mut settings = vec![("advertise-client-urls", "http://localhost:2379"), ("allow-plaintext-urls", "true")];
    settings.extend(partner.as_deref().map(|partner| (partner, value)));
    if name.contains("distributed-tracing-") {
        settings.push(("enable-distributed-tracing", "true"));
    }
    if ["cert-auth", "allowed-", "crl-file"].iter().any(|part| name.contains(part)) {
        let authority = match (form, name.starts_with("peer-")) {
            (Form::Key, true) => "peer-transport-security.trusted-ca-file",
            (Form::Key, false) => "client-transport-security.trusted-ca-file",
            (_, true) => "peer-trusted-ca-file",
            (_, false) => "trusted-ca-file",
        };
        settings.push((authority, "ca.crt"));
    }
    settings.push((name, value));
    let config = parse(form, &settings)?;
    let is_unknown = |text: &&String| text.starts_with("unrecognized") || text.starts_with("config file:");
    match config.warnings.iter().find(is_unknown) {
        Some(warning) => Err(warning.clone()),
        None => Ok(config),
    }
}

fn without_warnings(mut config: MemberConfig) -> MemberConfig {
    config.warnings.clear();
    config
}

#[test]
fn every_flag_variable_and_key_is_accepted_with_the_same_meaning() {
    let (flags, keys) = (listed("flag"), listed("key"));
    let mut failures = Vec::new();
    for (name, go_type) in keys.iter().chain(&flags).collect::<BTreeMap<_, _>>() {
        let forms = FORMS.into_iter().filter(|form| match form {
            Form::Key => keys.contains_key(name),
            Form::Flag | Form::Variable => flags.contains_key(name),
        });
        let mut configs = Vec::new();
        for form in forms {
            match accept(form, name, sample(name, go_type)) {
                Ok(config) => configs.push(without_warnings(config)),
                Err(why) => failures.push(format!("{name} as {form:?}: {why}")),
            }
        }
        assert!(configs.windows(2).all(|pair| pair[0] == pair[1]), "{name}: {configs:#?}");
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn an_experimental_flag_means_the_same_as_its_successor() {
    let flags = listed("flag");
    let mut renamed = 0;
    for (old, go_type) in flags.iter().filter(|(name, _)| name.starts_with("experimental-")) {
        let (new, value) = (&old["experimental-".len()..], sample(old, go_type));
        for form in FORMS.into_iter().filter(|_| !value.is_empty()) {
            let config = accept(form, old, value).unwrap();
            let naming: Vec<_> = config.warnings.iter().filter(|warning| warning.contains(new)).collect();
            assert!(matches!(naming[..], [only] if only.contains("deprecated")), "{old}: {:?}", config.warnings);
            if flags.contains_key(new) {
                assert_eq!(
                    without_warnings(config),
                    without_warnings(accept(Form::Flag, new, value).unwrap()),
                    "{old}"
                );
                renamed += 1;
            }
        }
    }
    assert!(renamed > 0);
}

#[test]
fn dropped_flags_with_other_names_reach_their_successors() {
    for form in FORMS {
        for (old, new) in [
            (("debug", "true"), ("log-level", "debug")),
            (("debug", "false"), ("log-level", "info")),
            (("log-output", "stdout,a.log"), ("log-outputs", "stdout,a.log")),
            (("experimental-snapshot-catch-up-entries", "7"), ("snapshot-catchup-entries", "7")),
        ] {
            let [old, new] = [old, new].map(|setting| without_warnings(parse(form, &[setting]).unwrap()));
            assert_eq!(old, new);
        }
        let persist = ("feature-gates", "LeaseCheckpointPersist=true");
        assert!(parse(form, &[persist]).unwrap_err().contains("requires enabling feature gate LeaseCheckpoint"));
        parse(form, &[persist, ("experimental-enable-lease-checkpoint", "true")]).unwrap();
        assert!(parse(form, &[("experimental-corrupt-check-time", "soon")]).unwrap_err().contains("soon"));
    }
}

#[test]
fn values_that_select_the_default_in_etcd_do_so_here() {
    let default = without_warnings(parse(Form::Flag, &[]).unwrap());
    let everywhere = [
        ("snapshot-count", "0"),
        ("max-concurrent-streams", "0"),
        ("auto-compaction-mode", ""),
        ("auto-compaction-retention", ""),
        ("log-format", ""),
    ];
    let in_files = [("initial-cluster-state", ""), ("proxy", ""), ("discovery-fallback", "")];
    let cases = everywhere.into_iter().flat_map(|setting| FORMS.map(|form| (form, setting)));
    for (form, setting) in cases.chain(in_files.map(|setting| (Form::Key, setting))) {
        assert_eq!(without_warnings(parse(form, &[setting]).unwrap()), default, "{setting:?}");
    }
    for form in FORMS {
        let config = parse(form, &[("initial-cluster", ""), ("discovery-srv", "example.com")]).unwrap();
        assert!(config.discovery.is_some());
    }
}

#[test]
fn a_feature_that_does_not_exist_is_refused_by_name() {
    for form in FORMS {
        for (name, value) in [("proxy", "on"), ("proxy", "readonly"), ("discovery", "http://a/t"), ("logger", "x")] {
            let refusal = parse(form, &[(name, value)]).unwrap_err();
            assert!(refusal.contains(&format!("--{name}={value} is not supported")), "{refusal}");
        }
    }
    let (name, value) = ("experimental-enable-v2v3", "/v2");
    let refusal = parse(Form::Flag, &[(name, value)]).unwrap_err();
    assert!(refusal.starts_with(&format!("--{name}={value} is not supported")), "{refusal}");
    for form in [Form::Variable, Form::Key] {
        let warnings = parse(form, &[(name, value)]).unwrap().warnings.concat();
        assert!(warnings.contains(&format!("--{name} has no effect: the v2 API is not supported")), "{warnings}");
    }
}

#[test]
fn a_flag_and_its_successor_do_not_disagree_silently() {
    let both = |old| [("experimental-corrupt-check-time", old), ("corrupt-check-time", "7s")];
    assert!(
        parse(Form::Flag, &both("8s")).unwrap_err().starts_with("cannot set --experimental-corrupt-check-time and")
    );
    assert_eq!(parse(Form::Flag, &both("7s")).unwrap().scrub_interval, Duration::from_secs(7));
    for form in [Form::Variable, Form::Key] {
        let config = parse(form, &both("8s")).unwrap();
        assert_eq!(config.scrub_interval, Duration::from_secs(7));
        assert!(config.warnings.concat().contains("is overridden by --corrupt-check-time"));
    }
}

#[test]
fn a_member_serves_with_old_flags_and_logs_one_line_about_them() {
    let folder = tempfile::tempdir().unwrap();
    let flags = ["--proxy=off", "--experimental-initial-corrupt-check", "--experimental-compaction-batch-limit=7"];
    let mut node = started_alone(&folder, &flags);
    let log = node.log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("deprecated") || line.contains("no effect")).collect();
    assert!(matches!(lines[..], [only] if only.contains("--proxy") && only.contains("batch-limit")), "{log}");
    // A member that has data no longer needs the discovery service that it was bootstrapped with.
    node.terminate();
    node.flag("--discovery", "http://127.0.0.1:1/token");
    node.start_and_wait();
}

#[test]
fn the_proxies_accept_every_flag() {
    for command in ["gateway", "grpc-proxy"] {
        let flags = listed(command).into_iter().map(|(name, go_type)| format!("--{name}={}", sample(name, go_type)));
        let args: Vec<String> = [command, "start", "--help"].map(str::to_owned).into_iter().chain(flags).collect();
        let (code, _, stderr) = run(&args, &[]);
        assert_eq!(code, 0, "{stderr}");
    }
}

/// The etcd that `QUORATE_ETCD` names, and the other versions in the directories next to it.
fn real_etcds() -> BTreeSet<PathBuf> {
    let etcd = programs::etcd("etcd");
    let others = ["3.4", "3.5", "3.6", "3.7"].map(|version| etcd.with_file_name("..").join(version).join("etcd"));
    others.into_iter().chain([etcd]).filter_map(|path| path.canonicalize().ok()).collect()
}

/// The flags in the help text of `etcd`, each with the rest of its line.
fn help(etcd: &Path, command: &[&str]) -> Vec<(String, String)> {
    let output = programs::command(etcd).args(command).arg("--help").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let lines = text.lines().filter_map(|line| line.trim_start().strip_prefix("--"));
    let split = lines.map(|line| line.split_once([' ', '=']).unwrap_or((line, "")));
    let flags: Vec<_> = split.map(|(name, rest)| (name.to_owned(), rest.to_owned())).collect();
    assert!(flags.len() > 5, "{text}");
    flags
}

#[test]
#[ignore = "needs etcd"]
fn every_flag_in_the_help_of_a_real_etcd_is_accepted_with_its_default() {
    let (flags, keys) = (listed("flag"), listed("key"));
    let mut failures = Vec::new();
    for etcd in real_etcds() {
        for (name, rest) in help(&etcd, &[]) {
            let default = rest.split('\'').nth(1).unwrap_or_default();
            let forms = FORMS.into_iter().filter(|form| !matches!(form, Form::Key) || keys.contains_key(&*name));
            let mut errors: Vec<String> = forms.filter_map(|form| accept(form, &name, default).err()).collect();
            errors.extend((!flags.contains_key(&*name)).then(|| "missing from etcd/flags.txt".to_owned()));
            // The help texts contain flags and defaults that etcd itself refuses.
            let mut version = programs::command(&etcd);
            version.args([&format!("--{name}={default}"), "--version"]);
            if !errors.is_empty() && version.output().unwrap().status.success() {
                failures.push(format!("{}: --{name}={default}: {errors:?}", etcd.display()));
            }
        }
        for command in ["gateway", "grpc-proxy"] {
            let known = listed(command);
            let unknown = help(&etcd, &[command, "start"]).into_iter().filter(|(name, _)| !known.contains_key(&**name));
            failures.extend(unknown.map(|(name, _)| format!("{command} --{name}: missing from etcd/flags.txt")));
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}
