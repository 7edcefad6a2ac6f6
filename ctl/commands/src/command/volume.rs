//! The subcommands of `volume`.

use muster_proto::v1 as pb;
use muster_proto::v1::act_on_volume_request::Act;
use muster_proto::v1::administer_volume_request::Act as AdminAct;
use muster_view::outcome::Outcome;
use muster_view::size;
use muster_view::status::Status;
use muster_view::volume::{VolumeList, VolumeSet};
use tokio::time::Instant;

use super::{Run, listed};
use crate::cli::volume::{Target, VolumeVerb};
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::render::volume::since;
use crate::run::{find_node, find_service};
use crate::wait::service::Running;
use crate::wait::volume::{self, STEP_TIME};
use crate::wait::{self, Verdict};

/// Runs a subcommand of `volume`.
///
/// # Errors
/// If a call fails, or the awaited operation does.
pub async fn volume(run: &mut Run, verb: VolumeVerb) -> Result<Exit, Failure> {
    match verb {
        VolumeVerb::List => {
            let Status { volume_sets, volume_pools, .. } = run.status().await?.into();
            run.out.show(&VolumeList { volume_sets, volume_pools })
        }
        VolumeVerb::Show(target) => {
            let mut set = VolumeSet::from(find(&run.status().await?, &target.name)?.clone());
            set.volumes.retain(|volume| ["", volume.name.as_str()].contains(&target.name.volume.as_str()));
            run.out.show(&set)
        }
        VolumeVerb::Move { target, from, to, detach } => {
            let request = pb::VolumeMoveStatus { from, to: to.unwrap_or_default() };
            move_copy(run, &target.name, request, detach).await
        }
        VolumeVerb::Promote { target, node, accept_loss, detach } => {
            confirm_loss(run, &target.name, &node, accept_loss).await?;
            promote(run, &target.name, &node, detach).await
        }
        VolumeVerb::Snapshot { target, remove, detach } => snapshot(run, &target.name, remove, detach).await,
        VolumeVerb::Restore { target, detach } => restore(run, &target.name, detach).await,
        VolumeVerb::Verify { target, forget: true, .. } => forget_differences(run, &target.name).await,
        VolumeVerb::Verify { target, forget: false, detach } => verify(run, &target.name, detach).await,
        VolumeVerb::Remove(target) => remove(run, &target.name).await,
        VolumeVerb::Import { target, node, from } => {
            let import = AdminAct::ImportData(pb::VolumeImportStatus { node, source: from });
            let reply = administer(run, &target.name, import).await?;
            run.acted(reply, &target.name.to_string(), "")
        }
    }
    .map(|()| Exit::Done)
}

fn find<'a>(status: &'a pb::ClusterStatus, target: &Target) -> Result<&'a pb::VolumeSetStatus, Failure> {
    let has_volume = |set: &&pb::VolumeSetStatus| {
        target.volume.is_empty() || set.volumes.iter().any(|volume| volume.name == target.volume)
    };
    volume::set_of(status, &target.service).filter(has_volume).ok_or_else(|| {
        let name = target.to_string();
        let known = crate::complete::volume_names(status);
        let nearest = nearest_name(&name, known.iter().map(String::as_str));
        Failure::NoSuch { kind: ObjectKind::Volume, name, nearest }
    })
}

async fn act(run: &mut Run, target: &Target, act: Act) -> Result<pb::ActReply, Failure> {
    let Target { service, volume } = target.clone();
    run.client.act_on_volume(pb::ActOnVolumeRequest { service, volume, act: Some(act), request: None }).await
}

async fn administer(run: &mut Run, target: &Target, act: AdminAct) -> Result<pb::ActReply, Failure> {
    let Target { service, volume } = target.clone();
    let request = pb::AdministerVolumeRequest { service, volume, act: Some(act), request: None };
    run.client.administer_volume(request).await
}

/// Prints the warnings of a reply at once, waits for its effect, and prints the outcome that `describe` gives for the final state.
async fn finish(
    run: &mut Run,
    target: &Target,
    reply: pb::ActReply,
    mut evaluate: impl FnMut(&pb::ClusterStatus, &pb::VolumeSetStatus, Instant) -> Verdict,
    describe: impl FnOnce(VolumeSet) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let start = Instant::now();
    reply.warnings.iter().for_each(|warning| run.out.warn(warning));
    run.wait_at_most(STEP_TIME);
    let status = wait::until(run, |status, now| match find(status, target) {
        Ok(set) => evaluate(status, set, now),
        Err(failure) => Verdict::Over(failure),
    })
    .await?;
    let result = describe(find(&status, target)?.clone().into())?;
    let message = format!("{result} ({:.1} s)", start.elapsed().as_secs_f64());
    run.out.show_outcome(&Outcome { message, ..Outcome::new(reply, &target.to_string(), "") })
}

async fn move_copy(
    run: &mut Run,
    target: &Target,
    request: pb::VolumeMoveStatus,
    detach: bool,
) -> Result<(), Failure> {
    let reply = act(run, target, Act::MoveCopy(request.clone())).await?;
    if detach {
        return run.acted(reply, &target.to_string(), "");
    }
    let describe = |set: VolumeSet| {
        let nodes: Vec<String> = set.copies.into_iter().map(|copy| copy.node).collect();
        Ok(format!("the volumes of {} have current copies on {}", set.service, listed(&nodes)))
    };
    finish(run, target, reply, |_, set, _| volume::moved(set, &request), describe).await
}

/// Shows the extent of the loss, and asks before writes are given up.
async fn confirm_loss(run: &mut Run, target: &Target, node: &str, accept_loss: bool) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let service = &target.service;
    find_node(&status, node)?;
    let copies = &find(&status, target)?.copies;
    let Some(copy) = copies.iter().find(|copy| copy.node == node) else {
        let name = format!("of the volumes of {service} on {node}");
        return Err(Failure::NoSuch { kind: ObjectKind::Copy, name, nearest: None });
    };
    let subject = format!("the copy of the volumes of {service} on {node}");
    let loss = match copy.stale_since_ms {
        _ if copy.rolled_back => {
            let other = copies.iter().find(|other| other.node != node).and_then(|other| other.stale_since_ms);
            format!(
                "{subject} was restored from a disk image: every write since that image was taken will be lost, and the other \
                 copy will be deleted, although it has the writes until {}",
                other.map_or_else(|| "now".to_owned(), |time_ms| since(time_ms, crate::clock::wall_ms()))
            )
        }
        Some(time_ms) => format!(
            "{subject} has been stale since {}: the writes acknowledged after that will be lost",
            since(time_ms, crate::clock::wall_ms())
        ),
        None => format!(
            "{subject} is not known to be stale, but any acknowledged writes that it lacks will be lost"
        ),
    };
    if !accept_loss {
        return Err(Failure::Usage(format!("{loss}; to promote it anyway, add --accept-loss")));
    }
    run.confirm(loss)?;
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    Ok(())
}

async fn promote(run: &mut Run, target: &Target, node: &str, detach: bool) -> Result<(), Failure> {
    let reply = administer(run, target, AdminAct::AcceptLoss(node.to_owned())).await?;
    let service = &target.service;
    if detach {
        return run.acted(reply, &target.to_string(), "");
    }
    let mut running = Running::new(vec![service.clone()]).or_stopped();
    let evaluate = |status: &pb::ClusterStatus, _: &pb::VolumeSetStatus, now| {
        find_service(status, service).map_or(Verdict::Done, |_| running.evaluate(status, now))
    };
    let message = format!("the copy of the volumes of {service} on {node} is current");
    finish(run, target, reply, evaluate, |_| Ok(message)).await
}

async fn snapshot(run: &mut Run, target: &Target, remove: bool, detach: bool) -> Result<(), Failure> {
    let reply = act(run, target, Act::Snapshot(!remove)).await?;
    if detach || remove {
        return run.acted(reply, &target.to_string(), "");
    }
    let revision = reply.revision;
    let describe = |set: VolumeSet| {
        let snapshot = set.volume(&target.volume).and_then(|volume| volume.snapshot.clone());
        let (path, node) = snapshot.map(|it| (it.path.unwrap_or_default(), it.node)).unwrap_or_default();
        Ok(format!("the snapshot of volume {target} is {path} on {node}"))
    };
    finish(run, target, reply, |_, set, _| volume::snapshot_taken(set, &target.volume, revision), describe)
        .await
}

async fn restore(run: &mut Run, target: &Target, detach: bool) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let service = &target.service;
    if target.volume.is_empty() {
        return Err(Failure::Usage(format!("name one volume, as in {service}/data")));
    }
    let set = find(&status, target)?;
    let Some(snapshot) = volume::snapshot_of(set, &target.volume) else {
        return Err(Failure::NoSuch {
            kind: ObjectKind::Snapshot,
            name: format!("of volume {target}"),
            nearest: None,
        });
    };
    let runs = set.in_use && find_service(&status, service).is_ok_and(|it| it.wanted > 0);
    run.confirm(format!(
        "all changes to {target} since {} will be lost on both hosts{}",
        since(snapshot.time_ms, crate::clock::wall_ms()),
        if runs {
            format!(", and service {service} will restart on {}", snapshot.node)
        } else {
            String::new()
        }
    ))?;
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    let reply = administer(run, target, AdminAct::Restore(snapshot.request)).await?;
    if detach || !runs {
        return run.acted(reply, &target.to_string(), "");
    }
    let mut running = Running::new(vec![service.clone()]);
    let request = snapshot.request;
    let evaluate = |status: &pb::ClusterStatus, set: &pb::VolumeSetStatus, now| match (
        volume::restored(set, &target.volume, request),
        running.evaluate(status, now),
    ) {
        (Verdict::Done, verdict) | (Verdict::Waiting(_), verdict @ Verdict::Over(_)) | (verdict, _) => {
            verdict
        }
    };
    let message = format!("volume {target} is restored from its snapshot, and service {service} is running");
    finish(run, target, reply, evaluate, |_| Ok(message)).await
}

async fn verify(run: &mut Run, target: &Target, detach: bool) -> Result<(), Failure> {
    let reply = act(run, target, Act::Verify(true)).await?;
    if detach {
        return run.acted(reply, &target.to_string(), "");
    }
    finish(run, target, reply, |_, set, _| volume::compared(set), comparison_result).await
}

async fn forget_differences(run: &mut Run, target: &Target) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let set = find(&status, target)?;
    let snapshots = set
        .volumes
        .iter()
        .flat_map(|volume| volume.kept.iter().map(|it| describe_snapshot(&volume.name, it)));
    let copies = set.retired.iter().map(|copy| format!("the old copy on {}", copy.node));
    let deleted: Vec<String> = snapshots.chain(copies).collect();
    if !deleted.is_empty() {
        run.confirm(format!("{} will be deleted", listed(&deleted)))?;
        // The time at the prompt does not count.
        run.client.set_limit(run.client.limit());
    }
    let reply = act(run, target, Act::ForgetDifferences(true)).await?;
    run.acted(reply, &target.to_string(), "")
}

fn comparison_result(set: VolumeSet) -> Result<String, Failure> {
    let service = &set.service;
    let copies = format!("the copies of the volumes of {service}");
    match set.verified.map(|verified| verified.differing_bytes) {
        Some(0) => Ok(format!("{copies} are identical")),
        Some(bytes) => Err(Failure::Ended {
            message: format!("{copies} differ in {}", size::with_tenths(bytes)),
            hint: Some(format!(
                "check the disks and the memory of both hosts; run the service on the healthy one, and copy its data to the \
                 other with 'musterctl volume move {service} --from NODE --to NODE'"
            )),
        }),
        None => Err(Failure::Ended {
            message: format!("the comparison of {copies} was cancelled, because one of them was replaced"),
            hint: Some("repeat it when both copies are current".to_owned()),
        }),
    }
}

fn describe_snapshot(volume: &str, snapshot: &pb::VolumeSnapshotStatus) -> String {
    format!(
        "the snapshot of {volume} on {} from {}",
        snapshot.node,
        since(snapshot.time_ms, crate::clock::wall_ms())
    )
}

async fn remove(run: &mut Run, target: &Target) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let set = find(&status, target)?;
    let names: Vec<String> = set.volumes.iter().map(|it| format!("{}/{}", set.service, it.name)).collect();
    let data = if set.copies.is_empty() {
        format!("{} will be removed, and any pending import cancelled", listed(&names))
    } else if set.retired.is_empty() {
        format!(
            "all data in {} will be deleted on {}",
            listed(&names),
            if set.copies.len() == 1 { "its host" } else { "both hosts" }
        )
    } else {
        let nodes: Vec<String> = set.retired.iter().map(|copy| copy.node.clone()).collect();
        format!(
            "all data in {} will be deleted, including the old copy on {}, which may be the last complete one (see 'musterctl \
             volume show {}')",
            listed(&names),
            listed(&nodes),
            set.service
        )
    };
    let snapshots: Vec<String> = set
        .volumes
        .iter()
        .flat_map(|volume| {
            volume.snapshot.iter().chain(&volume.kept).map(|it| describe_snapshot(&volume.name, it))
        })
        .collect();
    run.confirm(if snapshots.is_empty() {
        data
    } else {
        format!("{data}, and so will {}", listed(&snapshots))
    })?;
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    let reply = administer(run, target, AdminAct::Remove(true)).await?;
    run.acted(reply, &target.to_string(), "")
}
