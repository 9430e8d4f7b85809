//! Parses Go's cipher suite names, which etcd's flags use.

use rustls::CipherSuite;

/// Cipher suites that may be used. A list without any suite of TLS 1.3 allows all of those. (etcd: `--cipher-suites`)
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CipherSuites(Option<Vec<CipherSuite>>);

/// The suites that Go supports and Quorate does not, because they lack forward secrecy or authenticated encryption.
const WEAK: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

impl CipherSuites {
    /// Parses suite names. Returns the supported suites, and the names of any weak suites that were skipped. An empty
    /// list allows all supported suites.
    ///
    /// # Errors
    /// etcd's message for a name that Go does not know.
    pub fn parse(names: &[String]) -> Result<(Self, Vec<String>), String> {
        if names.is_empty() {
            return Ok((Self::default(), Vec::new()));
        }
        let (mut suites, mut weak) = (Vec::new(), Vec::new());
        for name in names {
            match suite(name) {
                Some(suite) => suites.push(suite),
                None if WEAK.contains(&name.as_str()) => weak.push(name.clone()),
                None => return Err(format!("unexpected TLS cipher suite {name:?}")),
            }
        }
        Ok((Self(Some(suites)), weak))
    }

    /// Whether `suite` may be used.
    pub(crate) fn contain(&self, suite: rustls::SupportedCipherSuite) -> bool {
        let Some(listed) = &self.0 else { return true };
        let all = rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
        // Differs from etcd: Go ignores the listed suites of TLS 1.3.
        let lists_tls13 = all.iter().any(|it| it.tls13().is_some() && listed.contains(&it.suite()));
        listed.contains(&suite.suite()) || (suite.tls13().is_some() && !lists_tls13)
    }

    /// Whether these suites allow one that `others` do not.
    #[must_use]
    pub fn exceed(&self, others: &Self) -> bool {
        let all = rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
        all.iter().any(|suite| self.contain(*suite) && !others.contain(*suite))
    }

    /// Whether any suite of TLS 1.2 may be used.
    #[must_use]
    pub fn allow_tls12(&self) -> bool {
        let all = rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES;
        all.iter().any(|suite| suite.tls13().is_none() && self.contain(*suite))
    }
}

fn suite(name: &str) -> Option<CipherSuite> {
    Some(match name {
        "TLS_AES_128_GCM_SHA256" => CipherSuite::TLS13_AES_128_GCM_SHA256,
        "TLS_AES_256_GCM_SHA384" => CipherSuite::TLS13_AES_256_GCM_SHA384,
        "TLS_CHACHA20_POLY1305_SHA256" => CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384" => CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256" | "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => {
            CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
        }
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
            CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_gos() {
        let parse = |names: &[&str]| CipherSuites::parse(&names.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>());
        assert!(parse(&[]).unwrap().0.allow_tls12());
        assert!(parse(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"]).unwrap().0.allow_tls12());
        assert!(!parse(&["TLS_AES_128_GCM_SHA256"]).unwrap().0.allow_tls12());
        let count = |names| {
            let suites = parse(names).unwrap().0;
            rustls::crypto::aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().filter(|it| suites.contain(**it)).count()
        };
        assert_eq!((count(&["TLS_AES_256_GCM_SHA384"]), count(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"])), (1, 4));
        let (suites, weak) = parse(&["TLS_RSA_WITH_RC4_128_SHA"]).unwrap();
        assert!(!suites.allow_tls12() && weak == ["TLS_RSA_WITH_RC4_128_SHA"]);
        assert_eq!(parse(&["TLS_NONE"]).unwrap_err(), "unexpected TLS cipher suite \"TLS_NONE\"");
    }
}
