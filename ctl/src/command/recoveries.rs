//! `recoveries`.

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

pub async fn recoveries(
    _run: &mut Run,
    _args: crate::cli::recoveries::RecoveriesArgs,
) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}
