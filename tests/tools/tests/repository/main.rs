//! Checks of the repository itself: documentation, packaging and the layering of crates.

mod docs;
mod features;
mod layers;
mod limits;
mod package_size;
mod packages;
mod release;
mod utilities;

fn repository() -> &'static std::path::Path {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the repository")
}
