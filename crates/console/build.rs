//! Rebuilds the crate when a file is added to `web/`, which the embedding macro cannot detect.
fn main() {
    println!("cargo::rerun-if-changed=web");
}
