//! With the `mutants` feature, writes a copy of the source with the bugs from `sim/mutants` planted in it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "mutants")]
    quorate_mutants::build();
}
