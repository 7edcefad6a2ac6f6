//! Checks of the repository itself: documentation, packaging and the layering of modules.

mod docs;
mod limits;
mod packages;
mod rooms;
