//! Links `src/static_nss.c` into programs that contain glibc statically. Other builds need nothing.

fn main() {
    println!("cargo::rerun-if-changed=src/static_nss.c");
    let has = |name: &str, value: &str| std::env::var(name).is_ok_and(|list| list.split(',').any(|it| it == value));
    if has("CARGO_CFG_TARGET_ENV", "gnu") && has("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        // No Rust code refers to the file's constructor, so the linker would drop it without this modifier.
        cc::Build::new().file("src/static_nss.c").link_lib_modifier("+whole-archive").compile("static_nss");
    }
}
