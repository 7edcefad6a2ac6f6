//! `recover`.

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

pub async fn recover(_run: &mut Run, _args: crate::cli::recover::RecoverVerb) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}
