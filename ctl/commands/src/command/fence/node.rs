//! `node fence` and `node unfence`.

use std::time::Duration;

use muster_core::problem::runbook::Runbook;
use muster_core::state::fence::{FencePurpose, FenceResult};
use muster_proto::v1 as pb;
use muster_view::fence::{FenceDevice, FenceList};
use muster_view::state::PlugState;
use tokio::time::{Instant, sleep};

use crate::cli::fence::{FenceNodeArgs, UnfenceNodeArgs};
use crate::command::listed;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::run::{Run, TIMEOUT, find_node};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A fence runs the agent twice, and twice more after a change of leader.
const ACTIONS_AWAITED: u32 = 4;

/// Fences a node, tests its device or confirms that it is off, and waits for the result.
///
/// # Errors
/// As for any call, and [`Failure::Ended`] if the fence did not succeed.
pub async fn fence_node(run: &mut Run, args: FenceNodeArgs) -> Result<Exit, Failure> {
    let node = args.node.as_str();
    let list = FenceList::from(fencing_of(run, node).await?);
    let mut reply = if args.confirm {
        run.confirm(format!(
            "you state that the host of {node} is off, or was reset after it was lost; if that is wrong, its \
             exclusive instances can run twice and corrupt shared data"
        ))?;
        confirm_off(run, node).await?
    } else if args.test {
        test(run, &args, choose(&list, node, args.device.as_deref())?).await?
    } else {
        // A device whose latest use failed comes last.
        let proven = list.devices.iter().filter(|device| device.proves_off(node));
        let proven = proven
            .min_by_key(|device| device.plug_of(node).is_some_and(|plug| plug.state != PlugState::Tested));
        let name = args.device.as_deref().or(proven.map(|device| device.name.as_str()));
        switch_off(run, node, choose(&list, node, name)?).await?
    };
    reply.warnings.extend(still_held(run, node).await);
    run.acted(reply, node, "").map(|()| Exit::Done)
}

/// States that the host of a node is off, and waits until the voters have found it silent. It needs the role admin.
pub(super) async fn confirm_off(run: &mut Run, node: &str) -> Result<pb::ActReply, Failure> {
    let (reply, fence) = carry_out(run, request(node, FencePurpose::Confirm, None), None).await?;
    require_success(&fence, "")?;
    Ok(pb::ActReply { message: format!("the fence of {node} is confirmed; {}", effects(&fence)), ..reply })
}

/// Switches a node's power or storage access on, and waits for the result.
///
/// # Errors
/// As for any call, and [`Failure::Ended`] if the device failed.
pub async fn unfence_node(run: &mut Run, args: UnfenceNodeArgs) -> Result<Exit, Failure> {
    let node = args.node.as_str();
    let fencing = fencing_of(run, node).await?;
    let list = FenceList::from(fencing.clone());
    let is_usable = |name: &str| list.devices.iter().any(|it| it.name == name && it.plug_of(node).is_some());
    let last = fencing.history.iter().rev().find(|fence| {
        fence.node == node
            && succeeded(fence)
            && !has_purpose(fence, FencePurpose::Unfence)
            && is_usable(&fence.device)
    });
    let device = choose(&list, node, args.device.as_deref().or(last.map(|fence| fence.device.as_str())))?;
    if !device.cuts_power() {
        run.confirm(format!(
            "{node} will regain access to shared storage; unless its host was rebooted after the fence, it can \
             complete old writes and corrupt data"
        ))?;
    }
    let (reply, fence) =
        carry_out(run, request(node, FencePurpose::Unfence, Some(device)), Some(device)).await?;
    require_success(&fence, "")?;
    let message = format!("device {} switched the {} of {node} on", device.name, supply(device));
    run.acted(pb::ActReply { message, ..reply }, node, "").map(|()| Exit::Done)
}

async fn switch_off(run: &mut Run, node: &str, device: &FenceDevice) -> Result<pb::ActReply, Failure> {
    let name = &device.name;
    let supply = supply(device);
    let is_unproven = device.cuts_power() && !device.proves_off(node);
    let caution = if is_unproven {
        "; the device is untested for this node and may switch off another host"
    } else {
        ""
    };
    run.confirm(format!(
        "device {name} will cut the {supply} of {node} without stopping its instances{caution}"
    ))?;
    let (mut reply, fence) =
        carry_out(run, request(node, FencePurpose::Operator, Some(device)), Some(device)).await?;
    require_success(&fence, "")?;
    reply.message = format!(
        "device {name} switched the {supply} of {node} off; {}; 'musterctl node unfence {node}' switches it on",
        effects(&fence)
    );
    if is_unproven {
        reply.warnings.push(format!(
            "device {name} has not passed a test for {node}, so its result closes no session and releases no instance"
        ));
    }
    Ok(reply)
}

async fn test(run: &mut Run, args: &FenceNodeArgs, device: &FenceDevice) -> Result<pb::ActReply, Failure> {
    let node = args.node.as_str();
    let name = &device.name;
    let supply = supply(device);
    run.confirm(format!(
        "device {name} will cut the {supply} of {node} without stopping its instances, and then restore it; if the \
         plug is wrong, another host is affected"
    ))?;
    let request =
        pb::FenceNodeRequest { force: args.force, ..request(node, FencePurpose::Test, Some(device)) };
    let (reply, tested) = carry_out(run, request, Some(device)).await?;
    let restored = result_of(run, node, FencePurpose::Unfence.as_str(), tested.attempt, Some(device)).await?;
    let aftermath = if succeeded(&restored) {
        "; the plug is switched on again".to_owned()
    } else {
        format!("; the plug could not be switched on again: {}", restored.message)
    };
    require_success(&tested, &aftermath)?;
    let message = format!("device {name} passed the test for {node}{aftermath}");
    if succeeded(&restored) {
        return Ok(pb::ActReply { message, ..reply });
    }
    Err(Failure::Ended {
        message,
        hint: Some(format!("run 'musterctl node unfence {node} --device {name}'")),
    })
}

/// Checks that the node exists, and returns the cluster's devices and fences.
async fn fencing_of(run: &mut Run, node: &str) -> Result<pb::FencingView, Failure> {
    find_node(&run.client.get_status(false).await?, node)?;
    run.client.get_fencing(pb::GetFencingRequest::default()).await
}

/// Returns the named device of a node, or its only one.
fn choose<'a>(list: &'a FenceList, node: &str, name: Option<&str>) -> Result<&'a FenceDevice, Failure> {
    let devices: Vec<&FenceDevice> = list.devices.iter().filter(|it| it.plug_of(node).is_some()).collect();
    let names = listed(&devices.iter().map(|device| device.name.clone()).collect::<Vec<_>>());
    match (devices.as_slice(), name) {
        ([], _) => Err(Failure::Ended {
            message: format!("node {node} has no fence device"),
            hint: Some("add one with 'musterctl fence add'".to_owned()),
        }),
        (_, Some(name)) => {
            devices.iter().copied().find(|device| device.name == name).ok_or_else(|| {
                Failure::Usage(format!("node {node} has no fence device {name}; it has {names}"))
            })
        }
        ([only], None) => Ok(only),
        (_, None) => {
            Err(Failure::Usage(format!("node {node} has the devices {names}; choose one with --device")))
        }
    }
}

fn request(node: &str, purpose: FencePurpose, device: Option<&FenceDevice>) -> pb::FenceNodeRequest {
    pb::FenceNodeRequest {
        node: node.to_owned(),
        purpose: purpose.as_str().to_owned(),
        device: device.map(|device| device.name.clone()).unwrap_or_default(),
        ..Default::default()
    }
}

/// Begins a fence and waits for its record.
async fn carry_out(
    run: &mut Run,
    request: pb::FenceNodeRequest,
    device: Option<&FenceDevice>,
) -> Result<(pb::ActReply, pb::FenceView), Failure> {
    // The time at the prompt does not count.
    run.wait_at_most(TIMEOUT);
    let node = request.node.clone();
    let purpose = request.purpose.clone();
    let reply = run.client.fence_node(request).await?;
    let fence = result_of(run, &node, &purpose, reply.revision, device).await?;
    Ok((reply, fence))
}

/// Waits for the first record from attempt `first` on. A new leader replaces an attempt by one with a higher ID.
async fn result_of(
    run: &mut Run,
    node: &str,
    purpose: &str,
    first: u64,
    device: Option<&FenceDevice>,
) -> Result<pb::FenceView, Failure> {
    let action_timeout = Duration::from_millis(device.map_or(0, |device| device.action_timeout_ms));
    run.wait_at_most(TIMEOUT + ACTIONS_AWAITED * action_timeout);
    let waiting_for = vec![match device {
        Some(device) => format!("device {} to switch {node} ({purpose})", device.name),
        None => format!("the voters to confirm that {node} is silent"),
    }];
    let progress = Progress::new(run.out.draws_progress());
    progress.show(&waiting_for);
    let is_result =
        |fence: &pb::FenceView| fence.node == node && fence.purpose == purpose && fence.attempt >= first;
    while Instant::now() + POLL_INTERVAL < run.client.deadline() {
        match run.client.get_fencing(pb::GetFencingRequest::default()).await {
            Ok(fencing) => {
                if let Some(fence) = fencing.history.into_iter().find(is_result) {
                    return Ok(fence);
                }
            }
            Err(failure) if failure.is_unanswered() && run.client.is_worth_waiting() => {}
            Err(failure) => return Err(failure),
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::TimedOut { limit: run.client.limit(), waiting_for, goes_on: true })
}

/// Returns a warning for each instance that still waits for this node. The fence is done even if they cannot be read.
async fn still_held(run: &mut Run, node: &str) -> Vec<String> {
    let fencing = run.client.get_fencing(pb::GetFencingRequest::default()).await;
    let holds = fencing.map(|fencing| fencing.holds).unwrap_or_default().into_iter();
    holds
        .filter(|hold| hold.node == node)
        .map(|hold| format!("{} still {}", hold.instance, hold.reason))
        .collect()
}

fn has_purpose(fence: &pb::FenceView, purpose: FencePurpose) -> bool {
    fence.purpose == purpose.as_str()
}

fn succeeded(fence: &pb::FenceView) -> bool {
    fence.result == FenceResult::Succeeded.as_str()
}

fn require_success(fence: &pb::FenceView, aftermath: &str) -> Result<(), Failure> {
    if succeeded(fence) {
        return Ok(());
    }
    let node = &fence.node;
    let device = &fence.device;
    let subject = match () {
        () if has_purpose(fence, FencePurpose::Confirm) => format!("the confirmation that {node} is off"),
        () if has_purpose(fence, FencePurpose::Test) => format!("the test of device {device} for {node}"),
        () if has_purpose(fence, FencePurpose::Unfence) => {
            format!("switching {node} on with device {device}")
        }
        () => format!("the fence of {node} with device {device}"),
    };
    let verb = if fence.result == FenceResult::Refuted.as_str() { "was refuted" } else { "failed" };
    let message = format!("{subject} {verb}: {}{aftermath}", fence.message);
    Err(Failure::Ended { message, hint: Some(format!("see {}", Runbook::FenceFailed)) })
}

fn effects(fence: &pb::FenceView) -> String {
    let session = if fence.closed_session { "its session was closed" } else { "no session was closed" };
    match fence.released {
        0 => format!("{session}, and no held instance was released"),
        1 => format!("{session}, and 1 held instance was released"),
        count => format!("{session}, and {count} held instances were released"),
    }
}

fn supply(device: &FenceDevice) -> &'static str {
    if device.cuts_power() { "power" } else { "storage access" }
}
