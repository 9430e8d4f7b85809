//! A local copy of the keys under one prefix, which a watch keeps current.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use etcd_client::{Client, EventType, GetOptions, KeyValue, WatchOptions};
use tokio::time::{sleep, timeout};

use crate::{CALL_TIMEOUT, INTERVAL, Result};

#[derive(Clone, Default)]
pub struct Cache(Arc<Mutex<BTreeMap<Vec<u8>, KeyValue>>>);

impl Cache {
    /// Starts a task that follows the keys under `prefix`.
    pub fn start(mut client: Client, prefix: &'static str) -> Self {
        let cache = Self::default();
        let shared = cache.clone();
        tokio::spawn(async move {
            while let Err(error) = shared.follow(&mut client, prefix).await {
                tracing::warn!(%error, "reloading the cache");
                sleep(INTERVAL).await;
            }
        });
        cache
    }

    /// Returns the cached keys under `prefix`. They may be stale.
    pub fn list(&self, prefix: &str) -> Vec<KeyValue> {
        let keys = self.0.lock().expect("no holder panics");
        keys.values().filter(|kv| kv.key().starts_with(prefix.as_bytes())).cloned().collect()
    }

    /// Loads the keys, and applies their changes until the watch fails.
    async fn follow(&self, client: &mut Client, prefix: &str) -> Result<()> {
        let loaded = timeout(CALL_TIMEOUT, client.get(prefix, Some(GetOptions::new().with_prefix()))).await??;
        *self.0.lock().expect("no holder panics") =
            loaded.kvs().iter().map(|kv| (kv.key().into(), kv.clone())).collect();
        let next = loaded.header().ok_or("the reply has no header")?.revision() + 1;
        let options = WatchOptions::new().with_prefix().with_start_revision(next);
        let mut changes = timeout(CALL_TIMEOUT, client.watch(prefix, Some(options))).await??;
        while let Some(reply) = changes.message().await?.filter(|reply| !reply.canceled()) {
            let mut keys = self.0.lock().expect("no holder panics");
            for event in reply.events() {
                let kv = event.kv().ok_or("the event has no key")?;
                match event.event_type() {
                    EventType::Put => keys.insert(kv.key().into(), kv.clone()),
                    EventType::Delete => keys.remove(kv.key()),
                };
            }
        }
        Err("the watch has ended".into())
    }
}
