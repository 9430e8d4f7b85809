//! Decides whether frames may flow from the accepting side of a connection to the dialling side. They may not if that
//! would bypass a certificate check, or the encryption, of the opposite connection.

use quorate_member::url::Url;

/// How this member authenticates its peers over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// It verifies no certificates. (`--peer-auto-tls`)
    SelfSigned,
    /// It verifies only the members that it dials.
    Dialled,
    /// It also verifies the members that connect to it.
    Mutual,
}

impl Trust {
    /// Returns whether to accept frames from the member that answers at `url`.
    pub(super) fn receives_from(self, url: &Url) -> bool {
        url.is_secure() || self != Self::Mutual
    }

    /// Returns whether an accepted connection may carry the frames for a member whose peer URLs are `urls`.
    pub(super) fn sends_on_accepted(self, has_tls: bool, urls: &[Url]) -> bool {
        !urls.iter().any(Url::is_secure) || (has_tls && self != Self::Dialled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reverse_direction_bypasses_neither_a_certificate_check_nor_encryption() {
        let urls: [Url; 2] = ["http://127.0.0.1:1", "https://127.0.0.1:1"].map(|url| url.parse().unwrap());
        let all = [Trust::SelfSigned, Trust::Dialled, Trust::Mutual];
        assert_eq!(all.map(|it| it.receives_from(&urls[0])), [true, true, false]);
        assert_eq!(all.map(|it| it.receives_from(&urls[1])), [true; 3]);
        assert_eq!(all.map(|it| it.sends_on_accepted(false, &urls[..1])), [true; 3]);
        assert_eq!(all.map(|it| it.sends_on_accepted(false, &urls)), [false; 3]);
        assert_eq!(all.map(|it| it.sends_on_accepted(true, &urls)), [true, false, true]);
    }
}
