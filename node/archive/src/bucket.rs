//! Carries out the archiver's actions, with compression and encryption, on either kind of storage.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use quorate_member::archive::{Action, Reply, ciphertext_of, holds_data};

use crate::credentials::Access;
use crate::directory::Directory;
use crate::encryption::{Keys, Recipients};
use crate::fault::Fault;
use crate::frame;
use crate::location::{Location, Place};
use crate::s3::S3;
use crate::threads::Threads;

/// The storage of one archive. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) storage: Storage,
    keys: Arc<Keys>,
    threads: Threads,
    uploaded_bytes: Arc<AtomicU64>,
    /// Whether an object with data was read that is not encrypted.
    pub(crate) has_plaintext: Arc<AtomicBool>,
}

#[derive(Clone, Debug)]
pub(crate) enum Storage {
    Directory(Arc<Directory>),
    S3(Arc<S3>),
}

/// Why the settings of an archive cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OpenError(pub(crate) String);

impl Bucket {
    /// Checks the settings. It does not touch the storage, so it succeeds even if that is unreachable.
    ///
    /// # Errors
    /// The credentials, the private keys or the certificate authorities are missing or invalid.
    pub fn open(location: &Location, access: &Access) -> Result<Self, OpenError> {
        let keys = Keys::load(&access.recipients, access.identity_file.as_deref()).map_err(OpenError)?;
        let threads = Threads::new();
        let storage = match location.absolute().map_err(|error| OpenError(format!("{location}: {error}")))?.place {
            Place::Directory(root) => Storage::Directory(Arc::new(Directory::new(root))),
            Place::S3(address) => Storage::S3(Arc::new(S3::open(&address, access, &threads).map_err(OpenError)?)),
        };
        Ok(Self {
            storage,
            keys: Arc::new(keys),
            threads,
            uploaded_bytes: Arc::default(),
            has_plaintext: Arc::default(),
        })
    }

    /// Returns a clone that encrypts for these public keys instead. If one of them is invalid, its puts fail.
    #[must_use]
    pub fn encrypting_for(&self, recipients: &[String]) -> Self {
        Self { keys: Arc::new(Keys::public(Recipients(recipients.to_vec()))), ..self.clone() }
    }

    /// Makes a missing directory an error, instead of an archive that is still empty.
    pub(crate) fn existing(self) -> Self {
        if let Storage::Directory(directory) = &self.storage {
            directory.require_root();
        }
        self
    }

    /// Makes one attempt at `action`. The caller sets the deadline, by dropping the future. An object that cannot be
    /// decompressed is returned as empty, which readers report as damage. One that cannot be decrypted is returned
    /// in its encrypted form.
    pub async fn run(&self, action: Action) -> Reply {
        self.attempt(action).await.unwrap_or_else(Reply::from)
    }

    /// Returns the compressed size of all objects that this bucket and its clones have stored.
    #[must_use]
    pub fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }

    /// The future is boxed so that only this package compiles it.
    pub(crate) fn attempt(&self, mut action: Action) -> BoxFuture<'_, Result<Reply, Fault>> {
        Box::pin(async move {
            let mut sent_bytes = 0;
            if let Action::Put(name, body) = &mut action {
                let (keys, name, object) = (Arc::clone(&self.keys), name.clone(), std::mem::take(body));
                let encode = move || {
                    let frame = keys.encrypt(&name, object).and_then(|object| frame::compress(&object));
                    frame.map_err(|error| format!("cannot encode {name}: {error}"))
                };
                *body = self.threads.run(encode).await?;
                sent_bytes = body.len() as u64;
            }
            let (keys, name) = (Arc::clone(&self.keys), action.name().to_owned());
            let reply = match self.storage.clone() {
                Storage::Directory(directory) => self.threads.run(move || Ok(directory.run(&action))).await??,
                Storage::S3(s3) => s3.run(&action).await?,
            };
            self.uploaded_bytes.fetch_add(sent_bytes, Ordering::Relaxed);
            let Reply::Object(Some(stored)) = reply else { return Ok(reply) };
            let has_plaintext = Arc::clone(&self.has_plaintext);
            let decode = move || {
                let object = frame::decompress(&stored).unwrap_or_default();
                let is_plain = holds_data(&name) && !object.is_empty() && ciphertext_of(&name, &object).is_none();
                has_plaintext.fetch_or(is_plain, Ordering::Relaxed);
                Ok(keys.decrypt(&name, &object).unwrap_or(object))
            };
            Ok(Reply::Object(Some(self.threads.run(decode).await?)))
        })
    }
}
