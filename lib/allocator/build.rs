//! Links the settings of jemalloc into the programs, so that they also apply to a build with `cargo install`.

fn main() {
    println!("cargo::rerun-if-changed=settings.c");
    // Without the modifier, the linker would be content with jemalloc's own empty variable.
    cc::Build::new().file("settings.c").link_lib_modifier("+whole-archive").compile("allocator_settings");
}
