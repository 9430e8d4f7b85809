//! Released items that this package no longer uses. Each is re-exported at its released path.

use std::path::{Path, PathBuf};

use quorate_tls::Connector;
use tonic::codegen::http::Uri;

use crate::client::{Client, Config};
use crate::commands::Command;
use crate::commands::table::TABLE;
use crate::connection::{Channel, Pings};
use crate::download::{Pace, Requirements, check_file, save_to_file, save_to_stream};
use crate::web::{self, Page};

/// The commands of all three programs, sorted by name.
pub const COMMANDS: &[Command] = &{
    // This is an insertion sort, because a constant cannot call `sort`.
    let (mut sorted, mut count) = ([TABLE[0]; TABLE.len()], 1);
    while count < TABLE.len() {
        let mut at = count;
        while at > 0 && precedes(TABLE[count].name.as_bytes(), sorted[at - 1].name.as_bytes()) {
            sorted[at] = sorted[at - 1];
            at -= 1;
        }
        sorted[at] = TABLE[count];
        count += 1;
    }
    sorted
};

const fn precedes(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) => *a < *b || *a == *b && precedes(left, right),
        _ => !right.is_empty(),
    }
}

impl Client {
    /// Creates a client, which connects on its first call.
    ///
    /// # Errors
    /// The list of endpoints is empty. An invalid endpoint is not an error here; it is treated as unreachable.
    pub fn new(config: Config) -> Result<Client, String> {
        Self::create(config).map_err(|error| error.to_string())
    }

    /// Creates a client with the same settings that uses only `endpoint`.
    ///
    /// # Errors
    /// Never fails, because the new client has an endpoint.
    pub fn only(&self, endpoint: &str) -> Result<Client, String> {
        Ok(self.at_given(endpoint))
    }
}

impl Channel {
    /// Connects, and waits for the SETTINGS frame that an HTTP/2 server must send first.
    ///
    /// # Errors
    /// grpc-go's message for the failure.
    pub async fn open(connector: Connector, url: Uri, pings: Pings) -> Result<Self, String> {
        Self::connect(connector, url, pings).await.map_err(|error| error.to_string())
    }
}

/// Fetches the page at `path` from one endpoint.
///
/// # Errors
/// A message for the user if the request fails or the status is not 200.
pub async fn fetch(config: &Config, endpoint: &str, path: &str) -> Result<Page, String> {
    web::get(config, endpoint, path).await.map_err(|error| error.to_string())
}

/// Whether a user is watching the download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Care {
    /// A user is watching, so the download waits for a connection indefinitely. It then fails after a minute without data.
    Attended,
    /// The download fails after a minute without data, and the file is verified before it is renamed.
    Unattended,
}

/// Writes a snapshot to a device or a pipe. Returns the server's storage version, which may be empty.
///
/// # Errors
/// A message for the user if the snapshot is incomplete or cannot be written.
pub async fn stream(client: &Client, path: &Path) -> Result<String, String> {
    save_to_stream(client, path).await.map_err(|error| error.to_string())
}

/// Writes a snapshot to the temporary file `part` and renames it to `path`, replacing any existing file. Returns the
/// server's storage version, which may be empty.
///
/// # Errors
/// A message for the user. A failure before the rename leaves `path` unchanged.
pub async fn download(client: &Client, part: PathBuf, path: &Path, care: Care) -> Result<String, String> {
    let requirements = (care == Care::Unattended).then_some(Requirements { pace: Pace::ANY, revision: None });
    save_to_file(client, part, path, requirements).await.map_err(|error| error.to_string())
}

/// Verifies the checksum of a snapshot file, and reads every key and value in it.
///
/// # Errors
/// A message for the user that describes the damage.
pub fn verify(path: &Path) -> Result<(), String> {
    check_file(path).map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_list_has_all_commands_in_order() {
        let mut names: Vec<&str> = TABLE.iter().map(|command| command.name).collect();
        names.sort_unstable();
        assert!(COMMANDS.iter().map(|command| command.name).eq(names));
    }
}
