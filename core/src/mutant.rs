//! Names and run-time switches of the mutants: deliberate bugs that the simulator and the checkers must detect.
//!
//! The bugs themselves are not in the source. The tables in `sim/mutants` describe them as edits, and the `mutants` feature
//! compiles a copy of the source with these edits applied. In that build, `plant` switches on one mutant for the whole
//! process. The server refuses to compile with the feature. `sim/mutants/README.md` explains how to add a mutant.
//!
//! Workloads, faults and oracles do not know which mutant is on. The first letter of a mutant's ID names its area:
//!
//! | letter | area |
//! |---|---|
//! | R | Raft |
//! | P | the write-ahead log |
//! | A | applying entries |
//! | W | watches |
//! | H | state hashes |
//! | K | leases |
//! | L | locks, and the keys that they rely on |
//! | C | clients and proxies |
//! | U | users |
//! | Q | quotas, alarms and automatic compaction |
//! | F | feature levels |
//! | M | migration from a running etcd |
//! | J | the checkers of `quorate-jepsen` |
//! | O | the simulator's oracles |
//! | V | the v2 API |
//!
//! J and O mutants make a checker miss violations. `plant_in_checker` switches on such a mutant in addition to a mutant in
//! the product.

#[cfg(feature = "mutants")]
use core::sync::atomic::{AtomicU16, Ordering};

/// Defines [`Mutant`] from the generated list.
macro_rules! mutants {
    ($($name:ident $id:literal $text:literal,)*) => {
        /// A deliberate bug that can be switched on in a build with the `mutants` feature.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Mutant {
            $(#[doc = concat!($id, ": ", $text)] $name,)*
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the ID, such as `R41`, that identifies this mutant on the command line, in ledgers and in reports.
            #[must_use]
            pub fn id(self) -> &'static str {
                match self { $(Self::$name => $id,)* }
            }

            /// Returns a one-line description of the bug.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

mod list;

pub use list::Mutant;

/// Whether mutants can be switched on in this build.
pub const PLANTABLE: bool = crate::HAS_MUTANTS;

impl Mutant {
    /// Returns whether this mutant is in a checker or an oracle rather than in the product.
    #[must_use]
    pub fn is_in_checker(self) -> bool {
        self.id().starts_with(['J', 'O'])
    }

    /// Returns the command that runs the tests that detect this mutant, provided that it [is in a checker](Self::is_in_checker).
    #[must_use]
    pub fn test_command(self) -> &'static str {
        match self.id().starts_with('J') {
            true => "cargo test -p quorate-jepsen --features mutants --test mutants",
            false => "cargo test --release -p quorate-sim --features mutants --lib --test blindness",
        }
    }
}

/// The value of a switch while no mutant is on.
#[cfg(feature = "mutants")]
const NONE: u16 = u16::MAX;

#[cfg(feature = "mutants")]
static PLANTED: AtomicU16 = AtomicU16::new(NONE);

#[cfg(feature = "mutants")]
static PLANTED_IN_CHECKER: AtomicU16 = AtomicU16::new(NONE);

/// Switches on `mutant` for the whole process, and switches off the mutant of the previous call.
#[cfg(feature = "mutants")]
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.store(mutant.map_or(NONE, |mutant| mutant as u16), Ordering::SeqCst);
}

/// Switches on a mutant in a checker, and switches off the mutant of the previous call. The mutant of [`plant`] stays on.
#[cfg(feature = "mutants")]
pub fn plant_in_checker(mutant: Option<Mutant>) {
    PLANTED_IN_CHECKER.store(mutant.map_or(NONE, |mutant| mutant as u16), Ordering::SeqCst);
}

/// Returns whether `mutant` is switched on. The word `PLANTED` in a table expands to a call of this function.
#[cfg(feature = "mutants")]
#[must_use]
#[inline]
pub fn is_on(mutant: Mutant) -> bool {
    [&PLANTED, &PLANTED_IN_CHECKER].iter().any(|switch| switch.load(Ordering::Relaxed) == mutant as u16)
}

/// Returns `false`, because this build contains no mutants.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
#[must_use]
pub const fn is_on(_mutant: Mutant) -> bool {
    false
}
