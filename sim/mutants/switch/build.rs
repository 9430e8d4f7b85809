//! With the `mutants` feature, generates the list of the mutants in the tables of `sim/mutants`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "mutants")]
    quorate_mutants::build_list();
}
