//! Certificate policies. (RFC 5280, section 6.1)
//!
//! etcd asks for no particular policy. So a chain fails only if it requires a policy itself and has none that is valid
//! from the top to the leaf. It is therefore enough to track the lowest level of the RFC's policy tree.

use std::collections::BTreeSet;

use super::Certificate;

/// The policy that stands for all others.
const ANY: &[u8] = &[0x55, 0x1d, 32, 0];

/// The policy extensions of one certificate. The numbers count the certificates below it that are exempt from a rule.
#[derive(Default)]
pub(crate) struct Policies<'a> {
    pub(crate) asserted: BTreeSet<&'a [u8]>,
    /// Pairs of the issuer's policy and its name in the certificates below.
    pub(crate) mappings: Vec<(&'a [u8], &'a [u8])>,
    /// (X.509: requireExplicitPolicy)
    pub(crate) require_after: Option<i64>,
    /// (X.509: inhibitPolicyMapping)
    pub(crate) no_mapping_after: Option<i64>,
    /// (X.509: inhibitAnyPolicy)
    pub(crate) no_wildcard_after: Option<i64>,
}

/// Whether the policies of `chain` are valid. The chain starts with the leaf and ends with a trusted certificate, whose
/// policies do not count.
pub(crate) fn are_valid(chain: &[&Certificate<'_>]) -> bool {
    let mut expected = BTreeSet::from([ANY]);
    let mut all_have_policies = true;
    // How many more certificates may lack a policy, map policies, or use `ANY`.
    let [mut optional, mut mapping, mut wildcard] = [i64::MAX; 3];
    for (at, certificate) in chain[..chain.len() - 1].iter().enumerate().rev() {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer() == certificate.subject();
        all_have_policies &= !policies.asserted.is_empty();
        let is_expected = |policy: &&[u8]| *policy != ANY && (expected.contains(policy) || expected.contains(ANY));
        let mut valid: BTreeSet<&[u8]> = policies.asserted.iter().copied().filter(is_expected).collect();
        if policies.asserted.contains(ANY) && (wildcard > 0 || at > 0 && is_self_issued) {
            valid.extend(&expected);
        }
        if at == 0 {
            return !valid.is_empty() || optional > 1 && policies.require_after != Some(0);
        }
        expected.clone_from(&valid);
        for (from, _) in &policies.mappings {
            expected.remove(from);
        }
        for &(from, to) in policies.mappings.iter().filter(|_| all_have_policies && mapping > 0) {
            if from == ANY || to == ANY {
                return false;
            }
            if valid.contains(from) || valid.contains(ANY) {
                expected.insert(to);
            }
        }
        for (left, limit) in [
            (&mut optional, policies.require_after),
            (&mut mapping, policies.no_mapping_after),
            (&mut wildcard, policies.no_wildcard_after),
        ] {
            *left -= i64::from(!is_self_issued && *left > 0);
            *left = limit.filter(|limit| (0..*left).contains(limit)).unwrap_or(*left);
        }
    }
    true
}
