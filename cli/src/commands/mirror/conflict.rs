//! Finds out whether the initial copy of `make-mirror` would overwrite other values, as it does if the two clusters are swapped.

use bytes::Bytes;
use quorate_api::etcdserverpb::RangeRequest;
use tokio::sync::Mutex;

use super::destination::FENCE;
use super::{Mirror, read};
use crate::client::{Client, may_pass};
use crate::escape;
use crate::failure::Result;
use crate::history::is_denied;
use crate::key_range::prefix_range;
use crate::pages::Pages;

impl Mirror<'_> {
    /// Compares the keys of both clusters up to the first value that the copy would replace, and describes that loss.
    pub(super) async fn conflict(&self, source: &Client) -> Result<Option<String>> {
        let (existing, copied) = (pages(&self.destination.client, &self.replacement), pages(source, &self.prefix));
        let mut copies = Vec::<(Bytes, Bytes)>::new().into_iter().peekable();
        loop {
            let page = match self
                .destination
                .until_answered(may_pass, || async { existing.lock().await.next().await })
                .await
            {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(None),
                Err(status) if is_denied(&status) => {
                    return Ok(Some(
                        "this may overwrite keys at the destination, where the user cannot read them".to_owned(),
                    ));
                }
                Err(status) => return Err(status.into()),
            };
            for old in page.into_iter().filter(|kv| kv.key != FENCE) {
                // Renaming keeps the order of the keys.
                loop {
                    while copies.next_if(|(key, _)| *key < old.key).is_some() {}
                    if copies.peek().is_some() {
                        break;
                    }
                    let Some(page) = read(source, || async { copied.lock().await.next().await }).await? else {
                        return Ok(None);
                    };
                    copies = Vec::from_iter(page.into_iter().map(|kv| (self.renamed(&kv.key), kv.value)))
                        .into_iter()
                        .peekable();
                }
                if copies.peek().is_some_and(|(key, value)| *key == old.key && *value != old.value) {
                    let key = escape::name(&old.key);
                    return Ok(Some(format!(
                        "this overwrites keys that have other values at the destination, starting with {key}"
                    )));
                }
            }
        }
    }
}

/// Returns the pages of all keys with `prefix`. The lock lets each attempt at a read borrow them.
pub(super) fn pages<'a>(client: &'a Client, prefix: &str) -> Mutex<Pages<'a>> {
    let (key, range_end) = prefix_range(prefix.as_bytes());
    Mutex::new(Pages::new(client, RangeRequest { key, range_end, ..Default::default() }))
}
