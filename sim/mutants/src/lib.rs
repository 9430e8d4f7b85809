//! Plants deliberate bugs, called mutants, in a copy of a package's source.
//!
//! The mutants are listed in the TOML tables next to this package's `Cargo.toml`. Each one is a set of edits that replace
//! a snippet of the source with code that has a bug behind a run-time switch. `README.md` explains how to add a mutant.
//!
//! A package with mutants calls [`build`] from its build script when its `mutants` feature is enabled, and then compiles
//! the edited copy in place of its own modules. The source tree is never modified. [`build_list`] generates the names
//! of the mutants for the library in `switch`, which the edited copies call.

mod copy;
mod error;
mod files;
mod list;
mod snippet;
mod tables;

pub use copy::build;
pub use error::{Error, Problem};
pub use list::build_list;
pub use tables::{Edit, Entry, Tables, workspace_root};
