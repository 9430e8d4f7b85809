//! Explains why a member cannot start: the cause in a few words, then the error, then what to do.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use quorate_member::boot::BootError;
use quorate_member::url::Url;
use quorate_storage::conversion::{ConversionError, Reason};
use quorate_storage::datadir::DataDirError;
use quorate_system::service_manager;
use quorate_tls::TlsError;
use tracing::error;

use crate::config::{AuthToken, ClusterState, MemberConfig};
use crate::launch::LaunchError;
use crate::telemetry::activity::audit;
use crate::telemetry::logging::LogOutput;
use crate::terminal::{escape, is_called_etcd, is_read_by_person, print_error};
use crate::unit;

/// A reason why the process exits before it serves.
#[derive(Debug)]
pub(super) struct Failure {
    /// The message of the log line. `docs/operations/monitoring.md` quotes some of these texts.
    pub(super) cause: &'static str,
    pub(super) error: String,
    /// What to do, unless `error` already says it.
    pub(super) advice: Option<String>,
    /// The setting of the systemd unit that may fix the error.
    unit_advice: Option<String>,
    /// The message that etcd logs for this failure.
    etcd_message: &'static str,
}

impl Failure {
    pub(super) fn new(cause: &'static str, error: &impl ToString) -> Self {
        Self { cause, error: error.to_string(), advice: None, unit_advice: None, etcd_message: "discovery failed" }
    }

    /// Explains the failed launch of a member with this configuration.
    pub(super) fn of_launch(config: &MemberConfig, error: &LaunchError) -> Self {
        const DATA_DIR: &str = "cannot use the data directory";
        let (cause, advice) = match error {
            LaunchError::Listen { address, error } => of_listener(config, address, error),
            LaunchError::Tls(_) => ("cannot load the TLS certificates", None),
            LaunchError::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<getrandom::Error>()) => {
                ("cannot get random numbers from the system", None)
            }
            LaunchError::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<audit::OpenError>()) => {
                ("cannot open the audit log", None)
            }
            LaunchError::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<quorate_archive::OpenError>()) => {
                ("cannot use the archive", None)
            }
            LaunchError::Io(error)
            | LaunchError::DataDir(DataDirError::Io { error, .. })
            | LaunchError::Boot(BootError::Io(error)) => (DATA_DIR, file_advice(config, error)),
            LaunchError::Removed | LaunchError::Boot(BootError::Removed) => {
                let advice = format!(
                    "To join again, move {} aside, run `quoratectl member add`, and start with the flags that it prints.",
                    config.data_dir.display()
                );
                ("this member was removed from its cluster", Some(advice))
            }
            LaunchError::Boot(BootError::ForceSpent) => {
                let advice = format!(
                    "Remove the flag, and start again. If the quorum is lost again and you mean to remove the other \
                     members, delete {} instead.",
                    config.data_dir.join("member/forced").display()
                );
                ("refusing to force a new cluster again", Some(advice))
            }
            LaunchError::QuorumNotLost => {
                let advice =
                    "Remove the flag, and start again. If you mean to remove the other members, stop them first.";
                ("refusing to force a new cluster", Some(advice.to_owned()))
            }
            LaunchError::Boot(BootError::TooNew(_)) => ("the data needs a newer version of Quorate", None),
            LaunchError::DataDir(_) | LaunchError::Boot(_) => (DATA_DIR, None),
            LaunchError::Takeover(_) => ("cannot convert etcd's data", None),
            // A member of a new cluster contacts no other member at startup, so only discovery can have failed.
            LaunchError::Join(_) if config.discovery.is_some() && config.state == ClusterState::New => {
                ("discovery failed", None)
            }
            LaunchError::JoinRefused(_) => ("cannot join the cluster", None),
            LaunchError::Join(_) => {
                let advice = "A member without data needs a running peer in --initial-cluster, and the --name and \
                              --initial-advertise-peer-urls that `quoratectl member list` shows for it. If it is not \
                              listed, run `quoratectl member add`. To create a new cluster instead, set \
                              --initial-cluster-state=new.";
                ("cannot join the cluster", Some(advice.to_owned()))
            }
            LaunchError::Archived(_) => ("refusing to start an empty cluster", None),
            LaunchError::Auth(_) => ("cannot load the keys of --auth-token", None),
            LaunchError::Spans(_) => ("cannot use --distributed-tracing-address", None),
        };
        let failure = Self { advice, unit_advice: unit_advice(config, error), ..Self::new(cause, error) };
        if matches!(error, LaunchError::Removed) {
            Self { etcd_message: "listener failed", ..failure }
        } else {
            failure
        }
    }

    /// Logs the failure. If the log goes to other outputs, a person at the terminal also gets it there, after the
    /// warnings about the configuration.
    pub(super) fn log(&self, config: &MemberConfig) {
        // Scripts that run the program as `etcd` may search for etcd's message.
        let (message, cause) =
            if is_called_etcd() { (self.etcd_message, Some(self.cause)) } else { (self.cause, None) };
        let advice = self.advice.clone().into_iter().chain(self.unit_advice.clone()).reduce(|a, b| format!("{a} {b}"));
        error!(is_fatal = true, cause, error = self.error, advice = advice.as_deref(), "{message}");
        service_manager::set_status(&format!("{}: {}", self.cause, self.error));
        if is_read_by_person() && !config.log_outputs.contains(&LogOutput::Stderr) {
            config.warnings.iter().for_each(|warning| print_error(format_args!("Warning: {}", escape(warning))));
            self.print();
        }
    }

    /// Prints the failure on stderr, as text for a person.
    pub(super) fn print(&self) {
        print_error(format_args!("Error: {}\n  {}", self.cause, escape(&self.error)));
        self.advice.iter().for_each(|advice| print_error(format_args!("  Hint: {}", escape(advice))));
    }
}

/// Returns the setting of the systemd unit that may fix `error`.
fn unit_advice(config: &MemberConfig, error: &LaunchError) -> Option<String> {
    let of_inputs = |paths: &[&Option<PathBuf>]| unit::input_advice(paths.iter().filter_map(|path| path.as_deref()));
    match (error, &config.auth_token) {
        (LaunchError::Listen { address, error }, _) => unit::listener_advice(address, error.kind()),
        (
            LaunchError::DataDir(DataDirError::Io { path, error })
            | LaunchError::Tls(TlsError::Unwritable { path, error }),
            _,
        ) => unit::file_advice(path, error.kind()),
        (LaunchError::Tls(TlsError::Open { path, .. }), _) => unit::input_advice([path.as_path()]),
        (
            LaunchError::Takeover(ConversionError {
                path,
                reason: Reason::Io(error) | Reason::DataDir(DataDirError::Io { error, .. }),
            }),
            _,
        ) => unit::file_advice(path, error.kind()),
        (LaunchError::Auth(_), AuthToken::Jwt(keys)) => of_inputs(&[&keys.private_key, &keys.public_key]),
        (LaunchError::Io(error) | LaunchError::Boot(BootError::Io(error)), _) => match error.get_ref() {
            Some(inner) if let Some(audit::OpenError(path, error)) = inner.downcast_ref() => {
                unit::file_advice(path, error.kind())
            }
            Some(inner) if inner.is::<quorate_archive::OpenError>() => {
                let access = &config.archive.as_ref()?.access;
                of_inputs(&[&access.credentials_file, &access.identity_file, &access.ca_file])
            }
            _ => config.wal_dir.iter().chain([&config.data_dir]).find_map(|path| unit::file_advice(path, error.kind())),
        },
        _ => None,
    }
}

/// Explains why `address`, such as `tcp localhost:2379`, cannot be bound.
fn of_listener(config: &MemberConfig, address: &str, error: &io::Error) -> (&'static str, Option<String>) {
    let address = address.split_once(' ').map_or(address, |(_network, address)| address);
    // As in `launch`, `localhost` means 127.0.0.1.
    let canonical = |address: &str| address.replace("localhost:", "127.0.0.1:");
    let has_address = |urls: &[Url]| urls.iter().any(|url| canonical(&url.address().to_string()) == canonical(address));
    let flags = [
        ("--listen-peer-urls", &config.listen_peer_urls),
        ("--listen-client-urls", &config.listen_client_urls),
        ("--listen-client-http-urls", &config.listen_client_http_urls),
        ("--listen-metrics-urls", &config.listen_metrics_urls),
    ];
    let flags: Vec<&str> = flags.into_iter().filter(|(_, urls)| has_address(urls)).map(|(flag, _)| flag).collect();
    let (is_shared, flags) = (flags.len() > 1, flags.join(" and "));
    let (cause, advice) = match error.kind() {
        ErrorKind::AddrInUse if is_shared => {
            ("a listen address is already in use", format!("{flags} have the same address. Give each its own port."))
        }
        ErrorKind::AddrInUse => (
            "a listen address is already in use",
            format!("Stop the process that listens on {address}, or choose another address with {flags}."),
        ),
        ErrorKind::AddrNotAvailable => (
            "a listen address does not belong to this machine",
            format!("In {flags}, use an address of this machine, or 0.0.0.0 for all of them."),
        ),
        ErrorKind::PermissionDenied => (
            "this user may not open a listen address",
            format!("In {flags}, use a port above 1023, or a socket in a directory that this user can write."),
        ),
        _ => ("cannot open a listen address", format!("Check {flags}.")),
    };
    (cause, Some(advice))
}

/// Returns advice for a failure of the file system. Errors about the contents of files bring their own advice.
fn file_advice(config: &MemberConfig, error: &io::Error) -> Option<String> {
    let (paths, flags) = match &config.wal_dir {
        Some(wal_dir) => {
            (format!("{} and {}", config.data_dir.display(), wal_dir.display()), "--data-dir and --wal-dir")
        }
        None => (config.data_dir.display().to_string(), "--data-dir"),
    };
    Some(match error.kind() {
        ErrorKind::PermissionDenied => {
            format!("Create {paths} if necessary, and make all files in it writable for this user, or change {flags}.")
        }
        ErrorKind::ReadOnlyFilesystem => format!("Make the file system of {paths} writable, or change {flags}."),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => format!("Free some disk space for {paths}."),
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists => {
            format!("A file is in the place of a directory. Check {flags}.")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;
    use crate::config::CommandLine;

    fn explain(args: &[&str], error: LaunchError) -> (&'static str, String) {
        let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
        let Ok(CommandLine::Serve(config)) = CommandLine::parse(&args, &[].into()) else { panic!("{args:?}") };
        let failure = Failure::of_launch(&config, &error);
        assert_eq!(failure.error, error.to_string(), "scripts search for the text of the error");
        (failure.cause, failure.advice.unwrap_or_default())
    }

    fn listen(address: &str, errno: Errno) -> LaunchError {
        LaunchError::Listen { address: format!("tcp {address}"), error: errno.into() }
    }

    #[test]
    fn a_listener_that_fails_is_named_by_its_flag() {
        let (cause, advice) = explain(&[], listen("localhost:2379", Errno::ADDRNOTAVAIL));
        assert_eq!(cause, "a listen address does not belong to this machine");
        assert!(advice.starts_with("In --listen-client-urls, "), "{advice}");
        let (cause, advice) = explain(&[], listen("localhost:2380", Errno::ACCESS));
        assert_eq!(cause, "this user may not open a listen address");
        assert!(advice.starts_with("In --listen-peer-urls, "), "{advice}");
        let (_, advice) =
            explain(&["--listen-peer-urls=http://127.0.0.1:2379"], listen("localhost:2379", Errno::ADDRINUSE));
        assert!(advice.starts_with("--listen-peer-urls and --listen-client-urls have the same address"), "{advice}");
    }

    #[test]
    fn advice_names_the_configured_directory() {
        let (cause, advice) = explain(&["--data-dir=other"], LaunchError::Io(Errno::ACCESS.into()));
        assert_eq!(cause, "cannot use the data directory");
        assert_eq!(
            advice,
            "Create other if necessary, and make all files in it writable for this user, or change --data-dir."
        );
        let (_, advice) = explain(&["--data-dir=a", "--wal-dir=b"], BootError::Io(Errno::NOSPC.into()).into());
        assert_eq!(advice, "Free some disk space for a and b.");
    }

    #[test]
    fn only_discovery_is_reported_as_discovery() {
        let join = || LaunchError::Join("no answer".to_owned());
        assert_eq!(explain(&["--discovery-srv=example.test"], join()).0, "discovery failed");
        assert_eq!(explain(&["--initial-cluster-state=existing"], join()).0, "cannot join the cluster");
        assert_eq!(explain(&[], LaunchError::Removed).0, "this member was removed from its cluster");
        let random = LaunchError::Io(io::Error::other(getrandom::Error::UNSUPPORTED));
        assert_eq!(explain(&[], random).0, "cannot get random numbers from the system");
    }
}
