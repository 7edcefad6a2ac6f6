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
use crate::state::node::LostCause;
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
                let id = self.revision;
                let since = self.now;
                let device = device.clone();
                let attempt = FenceAttempt { id, session: *session, purpose: *purpose, device, since };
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
        let tested = BTreeSet::new();
        let refuted = BTreeSet::new();
        let device = FenceDevice { config: config.clone(), revision: self.revision, tested, refuted };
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
        let device = match &attempt.device {
            Some(name) => {
                Some(self.fencing.devices.get(name).ok_or_else(|| Refusal::NoSuchFenceDevice(name.clone()))?)
            }
            None => None,
        };
        let is_confirm = attempt.purpose == FencePurpose::Confirm;
        let is_automatic = attempt.purpose == FencePurpose::Automatic;
        let objection = match device {
            _ if self.fencing.attempts.get(&id).map(|known| known.id) != replaces => {
                Some("another fence is in progress")
            }
            _ if attempt.session != node.session && !(is_confirm && attempt.session.is_none()) => {
                Some("its session has changed; try again")
            }
            _ if device.is_none() != is_confirm => Some("every fence except a confirmation needs a device"),
            Some(device) if !device.config.plugs.contains_key(&node.name) => {
                Some("the device does not name this node")
            }
            _ if attempt.purpose == FencePurpose::Test && node.session.is_none() => {
                Some("a test needs a host that sends heartbeats")
            }
            _ if is_automatic => self.automatic_fence_obstacle(id, self.now),
            _ => None,
        };
        if let Some(why) = objection {
            return Err(Refusal::Fence { node: node.name.clone(), why: why.to_owned() });
        }
        let message = format!("a fence of node {} began ({})", node.name, attempt.purpose.as_str());
        events.push(fence_fields(self.node_event(EventKind::FenceStarted, id, message), &attempt));
        self.fencing.attempts.insert(id, attempt);
        Ok(Effect::TOPOLOGY)
    }

    fn finish_fence(
        &mut self,
        id: NodeId,
        attempt: Revision,
        result: FenceResult,
        message: &str,
        last_heartbeat: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let name = self.existing_node(id)?.name.clone();
        if message.len() > MAX_FENCE_MESSAGE_BYTES {
            return Err(TOO_LONG);
        }
        let Some(attempt) = self.fencing.attempts.get(&id).filter(|known| known.id == attempt).cloned()
        else {
            return Err(Refusal::Fence {
                node: name,
                why: format!("attempt {attempt} is no longer in progress"),
            });
        };
        self.fencing.attempts.remove(&id);
        let detail = if message.is_empty() { String::new() } else { format!(": {message}") };
        let text =
            format!("the fence of node {name} ({}): {}{detail}", attempt.purpose.as_str(), result.as_str());
        events.push(
            fence_fields(self.node_event(EventKind::FenceFinished, id, text), &attempt)
                .with("result", result.as_str()),
        );
        let device = self.rate_device(id, &attempt, result);
        let is_evidence = result == FenceResult::Succeeded && attempt.purpose != FencePurpose::Unfence;
        let is_off = is_evidence
            && (attempt.purpose == FencePurpose::Confirm
                || device.as_ref().is_some_and(|d| d.proves_off(id)));
        let closed = attempt.session.filter(|session| is_off && self.sessions.contains_key(session));
        if let Some(session) = closed {
            self.close_session(session, LostCause::PoweredOff, last_heartbeat, events);
        }
        // A confirmation that names no session says nothing about one that was closed after it began.
        let is_covered = |hold: &FenceHold| {
            attempt.session.is_some() || attempt.device.is_some() || hold.since < attempt.since
        };
        // After a test, access to the storage is restored at once, so the test is no evidence for a held slot.
        let lasting = device.as_ref().filter(|_| attempt.purpose != FencePurpose::Test);
        let frees = |hold: &FenceHold| is_off || lasting.is_some_and(|d| d.satisfies(id, hold.fence));
        let releases = |hold: &FenceHold| is_evidence && hold.node == id && is_covered(hold) && frees(hold);
        let released = self.release_holds(releases, "its previous host was fenced", events);
        let finished = self.now;
        let message = message.to_owned();
        let closed_session = closed.is_some();
        let record = FenceRecord { node: name, attempt, finished, result, message, closed_session, released };
        self.fencing.history.push_back(Arc::new(record));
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
        let device = self
            .fencing
            .devices
            .get_mut(attempt.device.as_ref()?)
            .filter(|device| device.revision < attempt.id)?;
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
        let session = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.node == node)
            .ok_or(Refusal::NoSuchSession(id))?;
        if session.watchdog.as_ref().map_or(0, |known| known.timeout_ms) >= watchdog.timeout_ms {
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
        let watchdog = session.watchdog.as_ref().filter(|_| fence == Fence::Watchdog);
        let watchdog_ms = watchdog.map(|watchdog| watchdog.timeout_ms);
        let hold = FenceHold { node: session.node, session: session.id, fence, since: self.now, watchdog_ms };
        self.fencing.holds.insert(slot.clone(), hold);
        let message = format!("instance {slot} {}", self.describe_hold(&hold));
        events.push(
            self.instance_event(EventKind::FenceAwaited, slot, session.node, message)
                .with("fence", fence.as_str()),
        );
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
