//! Lists the certificates that an acceptor or a connector depends on.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use rustls::pki_types::CertificateDer;

use super::Cert;
use crate::files::Contents;

/// A certificate's position in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The certificate of a server or a client.
    Leaf,
    /// A certificate authority (CA) that is sent with the leaf.
    Intermediate,
    /// A trusted CA.
    Ca,
}

impl Kind {
    /// The value of the `kind` label in metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Leaf => "leaf",
            Self::Intermediate => "intermediate",
            Self::Ca => "ca",
        }
    }
}

/// A certificate whose expiry would make new connections fail.
#[derive(Clone, Debug)]
pub struct InUse {
    /// The position in its chain.
    pub kind: Kind,
    /// The file that it was loaded from, or `None` if the other side presented it.
    pub file: Option<PathBuf>,
    /// The certificate.
    pub cert: Cert,
}

impl InUse {
    /// The gauge with the Unix time at which each certificate expires.
    pub const METRIC: &'static str = "quorate_certificate_expiry_timestamp_seconds";
}

fn chain(certs: impl IntoIterator<Item = Cert>, file: Option<&PathBuf>) -> Vec<InUse> {
    let kinds = std::iter::once(Kind::Leaf).chain(std::iter::repeat(Kind::Intermediate));
    kinds.zip(certs).map(|(kind, cert)| InUse { kind, file: file.cloned(), cert }).collect()
}

/// Describes the chain that the other side presented.
pub(crate) fn presented(ders: &[CertificateDer<'_>]) -> Vec<InUse> {
    chain(ders.iter().map_while(|der| Cert::parse(der).ok()), None)
}

/// Lists the chain in the files of [`crate::Files::paths`], and then the trusted CAs in the order of their expiry. A CA
/// is omitted if its file also has a renewed version of it.
pub(crate) fn loaded(paths: &[Option<PathBuf>], contents: &Contents) -> Arc<[InUse]> {
    let [own, _key, trusted, ..] = paths else { return Arc::default() };
    let read = |path: &Option<PathBuf>, index| Cert::from_pem(path.as_ref()?, contents.get(index)?).ok();
    let mut cas = read(trusted, 2).unwrap_or_default();
    cas.sort_by_key(|ca| ca.not_after);
    let identity = |ca: &Cert| (ca.subject.clone(), ca.parsed().public_key_info().to_vec());
    let latest: BTreeMap<_, _> = cas.iter().map(|ca| (identity(ca), ca.not_after)).collect();
    cas.retain(|ca| latest[&identity(ca)] == ca.not_after);
    let cas = cas.into_iter().map(|cert| InUse { kind: Kind::Ca, file: trusted.clone(), cert });
    chain(read(own, 0).unwrap_or_default(), own.as_ref()).into_iter().chain(cas).collect()
}

/// The chains of the clients that are connected, by their encoding.
#[derive(Default)]
pub(crate) struct Connected(Mutex<BTreeMap<Vec<u8>, Weak<[InUse]>>>);

impl Connected {
    /// Lists a client's chain until the result is dropped.
    pub(crate) fn add(&self, ders: &[CertificateDer<'_>]) -> Arc<[InUse]> {
        let encoding = ders.iter().map(AsRef::as_ref).collect::<Vec<&[u8]>>().concat();
        let mut chains = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        chains.get(&encoding).and_then(Weak::upgrade).unwrap_or_else(|| {
            let chain = presented(ders).into();
            chains.retain(|_, chain| chain.strong_count() > 0);
            chains.insert(encoding, Arc::downgrade(&chain));
            chain
        })
    }

    /// Returns up to `limit` certificates, in the order of their expiry.
    pub(crate) fn earliest(&self, limit: usize) -> Vec<InUse> {
        let chains: Vec<_> =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).values().filter_map(Weak::upgrade).collect();
        let all = chains.iter().flat_map(|chain| chain.iter());
        let distinct: BTreeMap<_, _> = all.map(|it| ((it.cert.not_after, &it.cert.der), it)).collect();
        distinct.into_values().take(limit).cloned().collect()
    }
}
