//! A replicated PostgreSQL database under write load while hosts, processes and disks fail.

pub(crate) mod support;

use libtest_mimic::Trial;

use crate::stage::Stage;

pub fn trials(_: &Stage) -> Vec<Trial> {
    Vec::new()
}
