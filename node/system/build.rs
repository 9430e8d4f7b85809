//! Links `src/server/static_nss.c` into programs that contain glibc statically.
//!
//! With the `mutants` feature, also writes a copy of the source with the bugs from `sim/mutants` planted in it.

fn main() {
    println!("cargo::rerun-if-changed=src/server/static_nss.c");
    #[cfg(feature = "mutants")]
    quorate_mutants::build();
    #[cfg(feature = "server")]
    {
        let has = |name: &str, value: &str| std::env::var(name).is_ok_and(|list| list.split(',').any(|it| it == value));
        if has("CARGO_CFG_TARGET_ENV", "gnu") && has("CARGO_CFG_TARGET_FEATURE", "crt-static") {
            // No Rust code refers to the file's constructor, so the linker would drop it without this modifier.
            cc::Build::new().file("src/server/static_nss.c").link_lib_modifier("+whole-archive").compile("static_nss");
        }
    }
}
