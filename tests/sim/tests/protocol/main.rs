//! Checks the lease protocol with the models and the simulation, and compares the results with `docs/internals/proof.md`.

mod lease_model;
mod lease_sim;
mod proof;
