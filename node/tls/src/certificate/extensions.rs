//! The extensions of a certificate. An extension that Go reads must be well-formed, whether or not it is critical.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::constraints::Constraints;
use super::policy::Policies;
use crate::der::{Der, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, primitive};
use crate::refusal::Refusal::{self, Malformed};
use crate::syntax::{self, DNS, EMAIL, IP, URI};

const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
const POLICIES: &[u8] = &[0x55, 0x1d, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
pub(crate) const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_USAGE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_USAGE: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The extensions that decide whether a certificate is accepted.
#[derive(Default)]
pub(crate) struct Extensions<'a> {
    /// Whether the certificate is a CA, and the maximum number of intermediate CAs below it.
    pub(crate) basic_constraints: Option<(bool, Option<u64>)>,
    /// Whether the certificate has a key usage that does not include signing certificates.
    pub(crate) forbids_signing: bool,
    /// The extended key usage, or `None` if the certificate may be used for any purpose.
    pub(crate) purposes: Option<Purposes>,
    /// The extended key usage as OpenSSL reads it, which ignores `anyExtendedKeyUsage`.
    pub(crate) listed_purposes: Option<Purposes>,
    /// Its alternative names; `None` if it has no such extension.
    pub(crate) names: Option<Names<'a>>,
    pub(crate) constraints: Option<Constraints<'a>>,
    pub(crate) policies: Policies<'a>,
    /// The identifier of its own key, or empty.
    pub(crate) key_id: &'a [u8],
    /// The identifier of its issuer's key, or empty.
    pub(crate) issuer_key_id: &'a [u8],
    /// The serial number of its issuer's certificate, if the authority key identifier has one.
    pub(crate) issuer_serial: Option<&'a [u8]>,
    /// Whether the certificate has a critical extension that is not supported.
    pub(crate) has_unknown_critical: bool,
}

/// What a certificate may be used for. (X.509: extended key usage)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Purposes {
    pub(crate) server: bool,
    pub(crate) client: bool,
}

/// The names that a certificate is for. (X.509: subject alternative name)
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names<'a> {
    pub(crate) dns: Vec<&'a str>,
    pub(crate) emails: Vec<&'a str>,
    pub(crate) uris: Vec<&'a str>,
    pub(crate) ips: Vec<IpAddr>,
    /// The extension's bytes.
    raw: &'a [u8],
}

impl<'a> Extensions<'a> {
    /// Reads the content of a certificate's list of extensions.
    pub(super) fn parse(list: Der<'a>) -> Result<Self, Refusal> {
        let list = list.all(|list| {
            let mut extension = list.read(SEQUENCE)?;
            Some((extension.oid()?, extension.flag()?, extension.read(OCTET_STRING)?))
        });
        let (mut this, mut seen) = (Self::default(), BTreeSet::new());
        for (oid, is_critical, value) in list.ok_or(Malformed("malformed extension"))? {
            if !seen.insert(oid) {
                return Err(Malformed("certificate contains duplicate extensions"));
            }
            if is_critical && [SUBJECT_KEY_ID, AUTHORITY_KEY_ID, AUTHORITY_ACCESS].contains(&oid) {
                return Err(Malformed("extension incorrectly marked critical"));
            }
            let is_understood = this.read(oid, value).ok_or(Malformed(match oid {
                ALTERNATIVE_NAMES => "invalid subject alternative name",
                BASIC_CONSTRAINTS => "invalid basic constraints",
                NAME_CONSTRAINTS => "invalid name constraint",
                KEY_USAGE | EXTENDED_KEY_USAGE => "invalid key usage",
                _ => "malformed extension",
            }))?;
            this.has_unknown_critical |= is_critical && !is_understood;
        }
        Ok(this)
    }

    /// Reads one extension. Returns whether its meaning is known, or `None` if it is malformed.
    fn read(&mut self, oid: &[u8], mut value: Der<'a>) -> Option<bool> {
        match oid {
            KEY_USAGE => {
                let (bits, _) = value.bits()?;
                // Nine bits are defined. If none is set, the key may be used for anything.
                let [first, second] = [0, 1].map(|at| bits.get(at).copied().unwrap_or(0));
                self.forbids_signing = (first != 0 || second >= 0x80) && first & 0x04 == 0;
            }
            BASIC_CONSTRAINTS => {
                let mut fields = value.read(SEQUENCE)?;
                let is_authority = fields.flag()?;
                let path_length = fields.optional(INTEGER, |der| u64::try_from(der.number(INTEGER)?).ok())?;
                self.basic_constraints = Some((is_authority, path_length));
            }
            EXTENDED_KEY_USAGE => {
                let usages = value.read(SEQUENCE)?.all(Der::oid)?;
                let (server, client) = (usages.contains(&SERVER_USAGE), usages.contains(&CLIENT_USAGE));
                let is_limited = !usages.is_empty() && !usages.contains(&ANY_USAGE);
                self.listed_purposes = Some(Purposes { server, client });
                self.purposes = self.listed_purposes.filter(|_| is_limited);
            }
            ALTERNATIVE_NAMES => return Some(self.names.insert(Names::parse(value)?).count() > 0),
            NAME_CONSTRAINTS => return Some(self.constraints.insert(Constraints::parse(value)?).are_all_known()),
            SUBJECT_KEY_ID => self.key_id = value.read(OCTET_STRING)?.0,
            AUTHORITY_KEY_ID => {
                let mut fields = value.read(SEQUENCE)?;
                self.issuer_key_id = fields.read_or_empty(primitive(0))?.0;
                // Go does not read the other fields, so they may be malformed.
                self.issuer_serial = fields.read_or_empty(constructed(1)).and_then(|_| fields.integer(primitive(2)));
            }
            POLICIES => {
                let list = value.read(SEQUENCE)?.all(|list| list.read(SEQUENCE)?.long_oid())?;
                self.policies.asserted = list.iter().copied().collect();
                (self.policies.asserted.len() == list.len()).then_some(())?;
            }
            POLICY_MAPPINGS => {
                self.policies.mappings = value.read(SEQUENCE)?.all(|list| {
                    let mut pair = list.read(SEQUENCE)?;
                    Some((pair.read(OID)?.0, pair.read(OID)?.0))
                })?;
            }
            POLICY_CONSTRAINTS => {
                let mut fields = value.read(SEQUENCE)?;
                self.policies.require_after = fields.optional(primitive(0), |der| der.number(primitive(0)))?;
                self.policies.no_mapping_after = fields.optional(primitive(1), |der| der.number(primitive(1)))?;
            }
            INHIBIT_ANY_POLICY => self.policies.no_wildcard_after = Some(value.number(INTEGER)?),
            DISTRIBUTION_POINTS => drop(value.read(SEQUENCE)?.all(check_distribution_point)?),
            AUTHORITY_ACCESS => drop(value.read(SEQUENCE)?.all(check_access_description)?),
            _ => return Some(false),
        }
        Some(true)
    }
}

fn check_distribution_point(list: &mut Der<'_>) -> Option<()> {
    let mut point = list.read(SEQUENCE)?;
    let names = point.optional(constructed(0), |der| der.read(constructed(0))?.read(constructed(0)))?;
    let mut names = names.unwrap_or_default();
    while names.starts_with(URI) {
        names.read(URI)?;
    }
    Some(())
}

fn check_access_description(list: &mut Der<'_>) -> Option<()> {
    let mut description = list.read(SEQUENCE)?;
    description.oid()?;
    description.read_or_empty(URI).map(drop)
}

impl<'a> Names<'a> {
    fn parse(mut value: Der<'a>) -> Option<Self> {
        let mut names = Self { raw: value.0, ..Self::default() };
        for (tag, name) in value.read(SEQUENCE)?.all(Der::any)? {
            match tag {
                DNS => names.dns.push(syntax::ascii(name)?),
                EMAIL => names.emails.push(syntax::ascii(name)?),
                URI => names.uris.push(syntax::ascii(name).filter(|uri| syntax::uri_host(uri).is_some())?),
                IP => names.ips.push(syntax::ip(name)?),
                _ => {}
            }
        }
        Some(names)
    }

    /// The number of names of the four known kinds.
    pub(crate) fn count(&self) -> usize {
        self.dns.len() + self.emails.len() + self.uris.len() + self.ips.len()
    }
}
