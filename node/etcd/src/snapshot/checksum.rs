//! The SHA-256 checksum at the end of a snapshot file.

/// The size of the SHA-256 checksum at the end of a snapshot.
pub const CHECKSUM_BYTES: usize = 32;

/// Whether a snapshot file of this length ends in a checksum. As in etcd, it does if the rest consists of whole pages.
#[must_use]
pub fn has_checksum(bytes: u64) -> bool {
    bytes % 512 == CHECKSUM_BYTES as u64
}

#[cfg(feature = "assembly-sha")]
type State = aws_lc_rs::digest::Context;
#[cfg(not(feature = "assembly-sha"))]
type State = sha2::Sha256;

/// The checksum of the bytes so far.
#[cfg_attr(not(feature = "assembly-sha"), derive(Default))]
pub struct Checksum(State);

#[cfg(feature = "assembly-sha")]
impl Default for Checksum {
    fn default() -> Self {
        Self(State::new(&aws_lc_rs::digest::SHA256))
    }
}

impl Checksum {
    /// Adds `bytes` to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        #[cfg(not(feature = "assembly-sha"))]
        use sha2::Digest as _;
        self.0.update(bytes);
    }

    /// Returns the checksum.
    #[must_use]
    pub fn finish(self) -> [u8; CHECKSUM_BYTES] {
        #[cfg(feature = "assembly-sha")]
        return self.0.finish().as_ref().try_into().expect("SHA-256 has this size");
        #[cfg(not(feature = "assembly-sha"))]
        sha2::Digest::finalize(self.0).into()
    }
}
