//! Names and run-time switches of the mutants: deliberate bugs that the simulator and the checkers must detect.
//!
//! The tables in `sim/mutants` describe the bugs as edits, and a package's `mutants` feature compiles a copy of its source
//! with these edits applied. Each edit asks `is_on` whether its bug is active. Workloads, faults and oracles do not know
//! which mutant is on. `sim/mutants/README.md` explains the IDs, and how to add a mutant.
//!
//! Without its own `mutants` feature this library is empty, so that a build of the workspace does not generate the list.
#![no_std]
#![cfg(feature = "mutants")]

use core::sync::atomic::{AtomicU16, Ordering};

/// Defines [`Mutant`] from the generated list.
macro_rules! mutants {
    ($($name:ident $id:literal $text:literal,)*) => {
        /// A deliberate bug that can be switched on.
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

include!(concat!(env!("OUT_DIR"), "/list.rs"));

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
            false => "cargo test --profile optimised -p quorate-sim --features mutants --lib blindness",
        }
    }
}

/// The value of a switch while no mutant is on.
const NONE: u16 = u16::MAX;

static PLANTED: AtomicU16 = AtomicU16::new(NONE);

static PLANTED_IN_CHECKER: AtomicU16 = AtomicU16::new(NONE);

/// Switches on `mutant` for the whole process, and switches off the mutant of the previous call.
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.store(mutant.map_or(NONE, |mutant| mutant as u16), Ordering::SeqCst);
}

/// Switches on a mutant in a checker, and switches off the mutant of the previous call. The mutant of [`plant`] stays on.
pub fn plant_in_checker(mutant: Option<Mutant>) {
    PLANTED_IN_CHECKER.store(mutant.map_or(NONE, |mutant| mutant as u16), Ordering::SeqCst);
}

/// Returns whether `mutant` is switched on. The word `PLANTED` in a table expands to a call of this function.
#[must_use]
#[inline]
pub fn is_on(mutant: Mutant) -> bool {
    [&PLANTED, &PLANTED_IN_CHECKER].iter().any(|switch| switch.load(Ordering::Relaxed) == mutant as u16)
}
