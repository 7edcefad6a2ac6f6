//! PLACEHOLDER

pub fn trials(_: &crate::stage::Stage) -> Vec<libtest_mimic::Trial> {
    Vec::new()
}
