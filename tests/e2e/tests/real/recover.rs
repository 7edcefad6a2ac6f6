//! recover

use libtest_mimic::Trial;

use crate::stage::Stage;

pub fn trials(_stage: &Stage) -> Vec<Trial> {
    Vec::new()
}
