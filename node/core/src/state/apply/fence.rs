//! Commands about fence devices, fences and held slots (LEASES.md R20 to R22).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{NodeId, Revision, SessionId, SlotId};
use crate::refusal::Refusal;
use crate::spec::Fence;
use crate::state::State;
use crate::state::fence::{
    DeviceConfig, FenceAttempt, FenceCommand, FenceDevice, FenceHold, FencePurpose, FenceRecord, FenceResult,
    KEPT_FENCES, MAX_FENCE_DEVICES, MAX_FENCE_MESSAGE_BYTES, Watchdog,
};
use crate::state::node::{LostCause, Node};
use crate::state::session::Session;
use crate::time::Timestamp;

const TOO_LONG: Refusal =
    Refusal::Limit { resource: "bytes in a fence message", limit: MAX_FENCE_MESSAGE_BYTES };

impl State {
    pub(super) fn change_fencing(&mut self, command: &FenceCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            FenceCommand::PutDevice(config) => self.put_fence_device(config, events),
            FenceCommand::RemoveDevice(name) => {
                self.fencing.devices.remove(name).ok_or_else(|| Refusal::NoSuchFenceDevice(name.clone()))?;
                events.push(self.device_event(name, "removed"));
                Ok(Effect::TOPOLOGY)
            }
            FenceCommand::Begin { node, session, purpose, device, replaces } => {
                let attempt = FenceAttempt {
                    id: self.revision,
                    session: *session,
                    purpose: *purpose,
                    device: device.clone(),
                    since: self.now,
                };
                self.begin_fence(*node, attempt, *replaces, events)
            }
            FenceCommand::Finish { node, attempt, result, message, last_heartbeat } => {
                self.finish_fence(*node, *attempt, *result, message, *last_heartbeat, events)
            }
            FenceCommand::ReportWatchdog { node, session, watchdog } => {
                self.report_watchdog(*node, *session, watchdog)
            }
            FenceCommand::WatchdogExpired(session) => {
                let expired = |hold: &FenceHold| hold.session == *session && hold.watchdog_ms.is_some();
                let released =
                    self.release_holds(expired, "the watchdog of its previous host has expired", events);
                Ok(if released > 0 { Effect::TOPOLOGY } else { Effect::NONE })
            }
        }
    }

    fn put_fence_device(&mut self, config: &DeviceConfig, events: &mut Vec<Event>) -> Applied {
        config.validate().map_err(|why| Refusal::InvalidSetting { object: "fence device", why })?;
        if let Some(secret) = config.secrets.values().find(|name| !self.secrets.contains_key(*name)) {
            return Err(Refusal::NoSuchSecret(secret.clone()));
        }

        let change = match self.fencing.devices.get(&config.name) {
            Some(known) if known.config == *config => return Ok(Effect::NONE),
            Some(_) => "changed",
            None if self.fencing.devices.len() >= MAX_FENCE_DEVICES => {
                return Err(Refusal::Limit { resource: "fence devices", limit: MAX_FENCE_DEVICES });
            }
            None => "added",
        };

        // R20: changing a device voids its tests.
        let device = FenceDevice {
            config: config.clone(),
            revision: self.revision,
            tested: BTreeSet::new(),
            refuted: BTreeSet::new(),
        };
        self.fencing.devices.insert(config.name.clone(), Arc::new(device));
        events.push(self.device_event(&config.name, change));
        Ok(Effect::TOPOLOGY)
    }

    fn device_event(&self, name: &str, change: &str) -> Event {
        let event = self.event(EventKind::FenceDeviceChanged, format!("fence device {name} was {change}"));
        event.with("device", name).with("change", change)
    }

    fn begin_fence(
        &mut self,
        id: NodeId,
        attempt: FenceAttempt,
        replaces: Option<Revision>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let node = self.existing_node(id)?;
        self.check_fence_attempt(node, &attempt, replaces)?;

        let message = format!("a fence of node {} began ({})", node.name, attempt.purpose.as_str());
        events.push(fence_fields(self.node_event(EventKind::FenceStarted, id, message), &attempt));
        self.fencing.attempts.insert(id, attempt);
        Ok(Effect::TOPOLOGY)
    }

    /// R20: checks that an attempt may begin. `replaces` must name the attempt in progress, if there is one.
    fn check_fence_attempt(
        &self,
        node: &Node,
        attempt: &FenceAttempt,
        replaces: Option<Revision>,
    ) -> Result<(), Refusal> {
        let refuse = |why: &str| Err(Refusal::Fence { node: node.name.clone(), why: why.to_owned() });
        let device = match &attempt.device {
            Some(name) => {
                Some(self.fencing.devices.get(name).ok_or_else(|| Refusal::NoSuchFenceDevice(name.clone()))?)
            }
            None => None,
        };

        let in_progress = self.fencing.attempts.get(&node.id).map(|known| known.id);
        if in_progress != replaces {
            return refuse("another fence is in progress");
        }

        let is_confirmation = attempt.purpose == FencePurpose::Confirm;
        let confirms_no_session = is_confirmation && attempt.session.is_none();
        if attempt.session != node.session && !confirms_no_session {
            return refuse("its session has changed; try again");
        }

        if device.is_none() != is_confirmation {
            return refuse("every fence except a confirmation needs a device");
        }
        if device.is_some_and(|device| !device.config.plugs.contains_key(&node.name)) {
            return refuse("the device does not name this node");
        }

        if attempt.purpose == FencePurpose::Test && node.session.is_none() {
            return refuse("a test needs a host that sends heartbeats");
        }
        if attempt.purpose == FencePurpose::Automatic
            && let Some(why) = self.automatic_fence_obstacle(node.id, self.now)
        {
            return refuse(why);
        }
        Ok(())
    }

    fn finish_fence(
        &mut self,
        id: NodeId,
        attempt_id: Revision,
        result: FenceResult,
        message: &str,
        last_heartbeat: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let name = self.existing_node(id)?.name.clone();
        if message.len() > MAX_FENCE_MESSAGE_BYTES {
            return Err(TOO_LONG);
        }

        // R20: only the result of the attempt in progress counts.
        let in_progress = self.fencing.attempts.get(&id).filter(|known| known.id == attempt_id);
        let Some(attempt) = in_progress.cloned() else {
            let why = format!("attempt {attempt_id} is no longer in progress");
            return Err(Refusal::Fence { node: name, why });
        };
        self.fencing.attempts.remove(&id);

        let detail = if message.is_empty() { String::new() } else { format!(": {message}") };
        let text =
            format!("the fence of node {name} ({}): {}{detail}", attempt.purpose.as_str(), result.as_str());
        let event = fence_fields(self.node_event(EventKind::FenceFinished, id, text), &attempt);
        events.push(event.with("result", result.as_str()));

        // The device is rated first, so a test that has just passed already proves that the host is off.
        let device = self.rate_device(id, &attempt, result);
        let is_evidence = result == FenceResult::Succeeded && attempt.purpose != FencePurpose::Unfence;
        let device_proves_off = device.as_ref().is_some_and(|device| device.proves_off(id));
        let is_off = is_evidence && (attempt.purpose == FencePurpose::Confirm || device_proves_off);

        let mut closed_session = false;
        if is_off
            && let Some(session) = attempt.session
            && self.sessions.contains_key(&session)
        {
            self.close_session(session, LostCause::PoweredOff, last_heartbeat, events);
            closed_session = true;
        }

        let releases = |hold: &FenceHold| {
            // A confirmation that names no session says nothing about one that was closed after it began.
            let is_covered =
                attempt.session.is_some() || attempt.device.is_some() || hold.since < attempt.since;
            // After a test, access to the storage is restored at once, so the test is no evidence for a held slot.
            let device_satisfies = attempt.purpose != FencePurpose::Test
                && device.as_ref().is_some_and(|device| device.satisfies(id, hold.fence));

            is_evidence && hold.node == id && is_covered && (is_off || device_satisfies)
        };
        let released = self.release_holds(releases, "its previous host was fenced", events);

        self.fencing.history.push_back(Arc::new(FenceRecord {
            node: name,
            attempt,
            finished: self.now,
            result,
            message: message.to_owned(),
            closed_session,
            released,
        }));
        if self.fencing.history.len() > KEPT_FENCES {
            self.fencing.history.pop_front();
        }
        Ok(Effect::TOPOLOGY)
    }

    /// Records a passed test or a refutation, and returns the device unless it was changed during the attempt.
    fn rate_device(
        &mut self,
        node: NodeId,
        attempt: &FenceAttempt,
        result: FenceResult,
    ) -> Option<Arc<FenceDevice>> {
        let name = attempt.device.as_ref()?;
        let device = self.fencing.devices.get_mut(name)?;
        if device.revision >= attempt.id {
            return None;
        }

        let rated = Arc::make_mut(device);
        match (result, attempt.purpose) {
            (FenceResult::Succeeded, FencePurpose::Test) => {
                rated.tested.insert(node);
                rated.refuted.remove(&node);
            }
            (FenceResult::Refuted, _) => {
                rated.tested.remove(&node);
                rated.refuted.insert(node);
            }
            (FenceResult::Succeeded | FenceResult::Failed, _) => {}
        }
        Some(Arc::clone(device))
    }

    /// The timeout in the session never falls, because the device may still run with the longer one.
    fn report_watchdog(&mut self, node: NodeId, id: SessionId, watchdog: &Watchdog) -> Applied {
        if watchdog.identity.len() > MAX_FENCE_MESSAGE_BYTES {
            return Err(TOO_LONG);
        }

        let session = self.sessions.get_mut(&id).filter(|session| session.node == node);
        let session = session.ok_or(Refusal::NoSuchSession(id))?;
        let known_timeout_ms = session.watchdog.as_ref().map_or(0, |known| known.timeout_ms);
        if known_timeout_ms >= watchdog.timeout_ms {
            return Ok(Effect::NONE);
        }

        session.watchdog = Some(watchdog.clone());
        Ok(Effect::TOPOLOGY)
    }

    /// R21: holds a slot whose session expired.
    pub(super) fn hold_slot(
        &mut self,
        slot: &SlotId,
        session: &Session,
        fence: Fence,
        events: &mut Vec<Event>,
    ) {
        // R22: the expiry of the watchdog releases only a slot that relies on it.
        let watchdog_ms = match &session.watchdog {
            Some(watchdog) if fence == Fence::Watchdog => Some(watchdog.timeout_ms),
            Some(_) | None => None,
        };
        let hold = FenceHold { node: session.node, session: session.id, fence, since: self.now, watchdog_ms };
        self.fencing.holds.insert(slot.clone(), hold);

        let message = format!("instance {slot} {}", self.describe_hold(&hold));
        let event = self.instance_event(EventKind::FenceAwaited, slot, session.node, message);
        events.push(event.with("fence", fence.as_str()));
    }

    pub(super) fn release_holds_of(&mut self, node: NodeId, why: &str, events: &mut Vec<Event>) {
        self.release_holds(|hold| hold.node == node, why, events);
    }

    /// Releases the selected holds and returns their number.
    pub(super) fn release_holds(
        &mut self,
        selects: impl Fn(&FenceHold) -> bool,
        why: &str,
        events: &mut Vec<Event>,
    ) -> u32 {
        let mut released = 0;
        for (slot, hold) in self.fencing.holds.clone().iter().filter(|(_, hold)| selects(hold)) {
            self.fencing.holds.remove(slot);
            let message = format!("instance {slot} can be placed again: {why}");
            events.push(self.instance_event(EventKind::FenceReleased, slot, hold.node, message));
            released += 1;
        }
        released
    }

    /// Removes every reference to a node that leaves the cluster.
    pub(super) fn forget_fencing_of(&mut self, node: NodeId, events: &mut Vec<Event>) {
        self.release_holds_of(node, "its previous host is off and was removed", events);
        self.fencing.attempts.remove(&node);

        for (name, device) in &self.fencing.devices.clone() {
            if device.tested.contains(&node) || device.refuted.contains(&node) {
                let mut device = FenceDevice::clone(device);
                device.tested.remove(&node);
                device.refuted.remove(&node);
                self.fencing.devices.insert(name.clone(), Arc::new(device));
            }
        }
    }
}

fn fence_fields(event: Event, attempt: &FenceAttempt) -> Event {
    let event = event.with("attempt", attempt.id).with("purpose", attempt.purpose.as_str());
    match &attempt.device {
        Some(device) => event.with("device", device),
        None => event,
    }
}
