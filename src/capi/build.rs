//! Sets the soname of the shared library, which linked programs use to find a compatible version.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-cdylib-link-arg=-Wl,-soname,libwoodward.so.0");
    // The library's threads may still be exiting when a program calls `dlclose`, so its code must
    // stay mapped.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete");
}
