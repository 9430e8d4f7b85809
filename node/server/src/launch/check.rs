//! Runs the steps of a start that change nothing, so that they are safe beside a running member. (`--check-config`)

use std::io;
use std::path::Path;

use quorate_member::boot::BootError;
use quorate_storage::datadir::{DataDir, DataDirError};
use quorate_storage::misplaced;
use quorate_system::access;

use super::{LaunchError, check_certificates, ports, tokens};
use crate::archive::Prepared;
use crate::config::{ClusterState, MemberConfig};
use crate::peer::discovery::Discovery;
use crate::telemetry::activity::audit;
use crate::telemetry::spans::Spans;

/// Loads every file that `config` names, and checks the directories and files that a start would write. It contacts
/// nobody, but needs a tokio runtime. Returns warnings.
///
/// # Errors
/// The error with which a start would fail, or a certificate that would be refused.
pub(crate) fn check_config(config: &MemberConfig) -> Result<Vec<String>, LaunchError> {
    tokens(config)?;
    config.audit.iter().try_for_each(audit::Options::probe).map_err(io::Error::other)?;
    config.archive.as_ref().map(Prepared::new).transpose()?;
    if let Some(Discovery::Token(registry)) = &config.discovery
        && !config.is_initialized()
    {
        registry.connector()?;
    }
    // A start creates a self-signed certificate in the data directory.
    if config.peer_tls.self_signed.is_none() {
        config.peer_tls.connector(config.initial_cluster.iter().flat_map(|member| &member.peer_urls))?;
    }
    ports::check(config)?;
    config.spans.as_ref().map(Spans::new).transpose().map_err(LaunchError::Spans)?;
    check_directories(config)?;
    Ok(check_certificates::check(config)?)
}

fn check_directories(config: &MemberConfig) -> Result<(), LaunchError> {
    let check =
        |path: &Path| access::check_directory(path).map_err(|error| DataDirError::Io { path: path.to_owned(), error });
    check(&config.data_dir.join("member"))?;
    config.wal_dir.as_deref().map(check).transpose()?;
    if !config.is_initialized() {
        misplaced::check_is_not_member_dir(&config.data_dir)?;
        if config.state == ClusterState::New {
            misplaced::check_no_cluster(&config.data_dir)?;
        }
    }
    let found = DataDir::inspect(&config.data_dir)?;
    if found.is_removed {
        return Err(LaunchError::Removed);
    }
    // A start fails only if the cluster has grown since, but only the locked log shows that.
    if found.was_forced && config.forces_new_cluster {
        return Err(BootError::ForceSpent.into());
    }
    Ok(())
}
