//! `rest`: after the faults and the load, a member clears all its [temporary state](quorate_core::rest).
//!
//! A forgotten hold or refusal may hurt only when its cause recurs, and the final power cut would erase it. Leases still expire
//! during this check, so each field must be clear once, but not all at the same time.

use std::collections::BTreeMap;

use quorate_core::rest::{Leftovers, Rest as _};

use super::{Oracle, Violation};
use crate::devices::name::Name;
use crate::env::Env;

/// For each machine, the fields that have not been clear since the first check.
#[derive(Debug, Default)]
pub(crate) struct Rest(BTreeMap<usize, Leftovers>);

impl Rest {
    /// Returns whether these members have come to rest. It is a violation if one that `is_due` has not.
    pub(crate) fn check(
        &mut self,
        env: &Env,
        members: &[usize],
        is_due: impl Fn(usize) -> bool,
    ) -> Result<bool, Violation> {
        let mut is_at_rest = true;
        for &member in members {
            let mut found = Leftovers::new();
            let Some(process) = &env.machines[member].process else { return Ok(false) };
            process.leftovers(&mut found);
            let links = members.iter().filter_map(|peer| env.transports.link(member, env.machines[*peer].id?));
            links.for_each(|link| link.leftovers(&mut found));
            let kept = self.0.entry(member).or_insert_with(|| found.clone());
            kept.retain(|field| found.contains(field));
            if is_due(member) && !kept.is_empty() {
                return Err(Oracle::Rest
                    .suspicion(format!("{member} is idle, but never clears {kept:?}", member = Name(member))));
            }
            is_at_rest &= kept.is_empty();
        }
        Ok(is_at_rest)
    }
}
