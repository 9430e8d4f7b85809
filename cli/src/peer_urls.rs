//! The peer URLs in the `member` commands of both API versions.

use quorate_member::url::Url;

use crate::failure::{Failure, Result};

/// Splits a comma-separated list of peer URLs, and checks each URL.
pub(crate) fn parse_peer_urls(given: &str) -> Result<Vec<String>> {
    let urls: Vec<String> = given.split(',').map(str::to_owned).collect();
    for url in &urls {
        url.trim().parse::<Url>().map_err(Failure::error)?;
    }
    Ok(urls)
}
