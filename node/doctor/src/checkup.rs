//! Runs all checks on the collected state.

use quorate_tls::pki::InUse;

use crate::archive::Archive;
use crate::certificates::{self, Observed};
use crate::cluster::{Examined, Finding, Records, diagnose};
use crate::flags::Listings;
use crate::reports::{Setups, members};

/// Everything that the checks need. A new field makes the compiler name each caller that must collect it.
#[allow(missing_docs)]
pub struct Checkup {
    pub examined: Examined,
    pub records: Records,
    pub setups: Setups,
    pub flags: Listings,
    pub certificates: Vec<Observed>,
    /// The certificates with which the caller connects.
    pub own_certificates: Vec<InUse>,
    pub archives: Vec<Archive>,
    /// The current Unix time.
    pub now: i64,
}

/// The result of a [`Checkup`].
#[allow(missing_docs)]
pub struct Outcome {
    pub findings: Vec<Finding>,
    /// Facts that need no action.
    pub notes: Vec<String>,
    /// Whether all checks could run. Otherwise the notes name the skipped ones.
    pub is_complete: bool,
}

impl Checkup {
    /// Runs all checks on the collected replies.
    pub fn run(self) -> Outcome {
        let Self { mut examined, records, setups, flags, certificates, own_certificates, archives, now } = self;
        setups.refine(&mut examined, &records);
        let mut findings = diagnose(&examined);
        findings.extend(setups.findings(&examined));
        findings.extend(certificates::check(&certificates, &own_certificates, now));
        findings.extend(archives.iter().flat_map(Archive::findings));
        findings.extend(flags.findings(&examined));
        let mut skipped = Vec::from_iter(archives.iter().flat_map(Archive::skipped).chain(flags.skipped(&examined)));
        skipped.extend(members(&examined).filter_map(|(_, it)| it.answer.as_ref().ok()?.syncs?.skipped(&it.label())));
        let is_complete = skipped.is_empty();
        let mut notes: Vec<String> =
            archives.iter().flat_map(Archive::notes).chain(skipped).chain(setups.notes(&examined)).collect();
        notes.extend(examined.clusters.iter().filter_map(|cluster| setups.placement_note(cluster)));
        Outcome { findings, notes, is_complete }
    }
}
