//! `service rollout …`.

use muster_proto::v1 as pb;
use muster_view::rollout::Progress;
use pb::RolloutDecision::{Resume, Revert};
use pb::act_on_service_request::Act;

use super::service::lifecycle;
use super::{Run, each_once, find_service};
use crate::cli::service::RolloutVerb;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::render::Several;

/// Shows the progress of a rollout, or decides on it.
///
/// # Errors
/// As for any call, or if the service does not run.
pub async fn rollout(run: &mut Run, verb: RolloutVerb) -> Result<Exit, Failure> {
    match verb {
        RolloutVerb::Status { services } => {
            let status = run.status().await?;
            let progress = |name: &String| Ok(Progress::from(find_service(&status, name)?.clone()));
            let all = each_once(&services).iter().map(progress).collect::<Result<Vec<_>, Failure>>()?;
            let exit = if all.iter().any(Progress::needs_attention) { Exit::Attention } else { Exit::Done };
            match <[Progress; 1]>::try_from(all) {
                Ok([only]) => run.out.show(&only)?,
                Err(all) => run.out.show(&Several(all))?,
            }
            Ok(exit)
        }
        RolloutVerb::Resume(args) => {
            lifecycle::act(run, &args.args, Act::Rollout(Resume.into()), "has finished its rollout").await
        }
        RolloutVerb::Revert(args) => {
            lifecycle::act(run, &args.args, Act::Rollout(Revert.into()), "is reverted to its previous spec")
                .await
        }
    }
}
