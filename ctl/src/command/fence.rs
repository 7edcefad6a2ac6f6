//! `fence`.

use super::Run;
use crate::exit::Exit;
use crate::failure::Failure;

pub async fn fence(_run: &mut Run, _args: crate::cli::fence::FenceVerb) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}

pub async fn fence_node(_run: &mut Run, _args: crate::cli::fence::FenceNodeArgs) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}

pub async fn unfence_node(
    _run: &mut Run,
    _args: crate::cli::fence::UnfenceNodeArgs,
) -> Result<Exit, Failure> {
    Err(Failure::Usage("not implemented".to_owned()))
}
