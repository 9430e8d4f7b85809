//! Finds certificates and keys in directories, and writes them atomically.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quorate_storage::file_disk::sync_dir;
use quorate_tls::TlsError;
use quorate_tls::pki::{self, Cert, Key};

use super::CertError;
use crate::atomic_file::part_of;

/// Who may read a new file or directory. The umask applies as well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Owner,
    Everyone,
}

pub(super) fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> CertError {
    move |error| CertError::Io { action, path: path.to_owned(), error }
}

/// A PEM file with at least one certificate.
pub(super) struct CertFile {
    pub(super) path: PathBuf,
    pub(super) text: Vec<u8>,
    pub(super) certs: Vec<Cert>,
}

impl CertFile {
    pub(super) fn read(path: &Path) -> Result<Self, TlsError> {
        let text = pki::read(path)?;
        Ok(Self { path: path.to_owned(), certs: Cert::from_pem(path, &text)?, text })
    }

    /// Returns the file with the private key. For `x.crt`, that is the file itself, `x.key` or `x-key.pem`.
    pub(super) fn key_path(&self) -> Option<PathBuf> {
        if String::from_utf8_lossy(&self.text).contains("PRIVATE KEY-----") {
            return Some(self.path.clone());
        }
        let mut cfssl = self.path.with_extension("").into_os_string();
        cfssl.push("-key.pem");
        [self.path.with_extension("key"), cfssl.into()].into_iter().find(|path| path.exists())
    }
}

pub(super) fn read_key(path: &Path) -> Result<Key, TlsError> {
    Key::from_pem(path, &pki::read(path)?)
}

/// Returns `path` if it is not a directory, and otherwise the certificate files below it, sorted. Hidden entries and
/// links to directories are skipped.
pub(super) fn find(path: &Path) -> Result<Vec<PathBuf>, CertError> {
    if path.is_dir() { search(path, is_certificate) } else { Ok(vec![path.to_owned()]) }
}

/// Returns the serial numbers that the certificate revocation lists (CRLs) below `directory` name.
pub(super) fn revoked(directory: &Path) -> Result<BTreeSet<String>, CertError> {
    let mut serials = BTreeSet::new();
    for path in search(directory, is_revocation_list)? {
        serials.extend(pki::revoked(&path)?);
    }
    Ok(serials)
}

fn search(path: &Path, is_wanted: fn(&Path) -> bool) -> Result<Vec<PathBuf>, CertError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path).map_err(failed("read", path))? {
        let entry = entry.map_err(failed("read", path))?;
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(search(&entry.path(), is_wanted)?);
        } else if is_wanted(&entry.path()) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension().is_some_and(|it| it.eq_ignore_ascii_case(wanted))
}

fn is_revocation_list(path: &Path) -> bool {
    let has_list = |text: Vec<u8>| String::from_utf8_lossy(&text).contains("-----BEGIN X509 CRL-----");
    path.is_file() && (has_extension(path, "crl") || has_extension(path, "pem") && pki::read(path).is_ok_and(has_list))
}

fn is_certificate(path: &Path) -> bool {
    let is_other_pem = |text: Vec<u8>| {
        let text = String::from_utf8_lossy(&text);
        text.contains("-----BEGIN") && !text.contains("CERTIFICATE-----")
    };
    let has_extension = |wanted: &str| has_extension(path, wanted);
    path.is_file()
        && (["crt", "cer", "cert"].into_iter().any(has_extension)
            || has_extension("pem") && !pki::read(path).is_ok_and(is_other_pem))
}

/// Applies [`find`] to each of `paths`, and fails if one has no certificates.
pub(super) fn find_all(paths: &[String]) -> Result<Vec<PathBuf>, CertError> {
    let mut all = Vec::new();
    for path in paths {
        match find(path.as_ref())? {
            found if found.is_empty() => return Err(CertError::NoCertificates(path.into())),
            found => all.extend(found),
        }
    }
    Ok(all)
}

/// Keeps other `cert` commands from changing `directory` until the result is dropped.
pub(super) fn lock(directory: &Path) -> Result<File, CertError> {
    let file = File::open(directory).map_err(failed("open", directory))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(CertError::Locked(directory.to_owned())),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

pub(super) fn create_directory(path: &Path, access: Access) -> Result<(), CertError> {
    let mode = if access == Access::Owner { 0o700 } else { 0o755 };
    DirBuilder::new().recursive(true).mode(mode).create(path).map_err(failed("create", path))
}

/// Files that are written under temporary names first, so that a full disk or a missing permission changes none of them.
#[derive(Default)]
pub(super) struct Batch {
    paths: Vec<PathBuf>,
}

impl Batch {
    /// Prepares `path` with the content `text`. An existing file keeps its owner and mode, and links to it stay valid.
    pub(super) fn add(&mut self, path: &Path, text: &[u8], access: Access) -> Result<(), CertError> {
        let target = path.canonicalize().or_else(|_| std::path::absolute(path)).map_err(failed("find", path))?;
        if self.paths.contains(&target) {
            return Ok(());
        }
        let (part, old) = (part_of(&target), target.metadata().ok());
        let _ = fs::remove_file(&part); // A killed process may have left it.
        let mode = if access == Access::Owner || old.is_some() { 0o600 } else { 0o644 };
        let file = File::options().write(true).create_new(true).mode(mode).open(&part);
        let mut file = file.map_err(failed("write", path))?;
        self.paths.push(target);
        if let Some(old) = old {
            fchown(&file, Some(old.uid()), Some(old.gid())).map_err(failed("keep the owner of", path))?;
            // A group may have been given the old key on purpose, but a new key is never for all users.
            if access == Access::Everyone || old.mode() & 0o007 == 0 {
                file.set_permissions(old.permissions()).map_err(failed("keep the mode of", path))?;
            }
        }
        file.write_all(text).and_then(|()| file.sync_all()).map_err(failed("write", path))
    }

    /// Gives the files their final names, in the order in which they were added.
    pub(super) fn commit(self) -> Result<(), CertError> {
        for path in &self.paths {
            fs::rename(part_of(path), path).map_err(failed("replace", path))?;
        }
        let mut directories = self.paths.iter().filter_map(|path| path.parent());
        directories.try_for_each(|directory| sync_dir(directory).map_err(failed("fsync", directory)))
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        for path in &self.paths {
            let _ = fs::remove_file(part_of(path)); // This fails harmlessly after the rename.
        }
    }
}
