//! `drill`.

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

pub async fn drill(_run: &mut Run, _args: crate::cli::drill::DrillArgs) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}
