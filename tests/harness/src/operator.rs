//! Operator actions through the API.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceFile;
use muster_proto::v1;
use muster_test_support::PATIENCE;

use super::api::{Client, is_final};
use super::{Api, HarnessError, wait};

/// The time limit for removing a service. It is below the default `stop_timeout` of 30 s, so a task that has to be killed fails
/// the case.
const REMOVAL_LIMIT: Duration = Duration::from_secs(15);

/// Parses a service file into service specs.
///
/// # Errors
/// If the file is invalid.
pub fn declarations(file: &str) -> Result<Vec<v1::ServiceSpec>, HarnessError> {
    let wrong = |e: &dyn std::fmt::Display| HarnessError::ServiceFile(e.to_string());
    let file: ServiceFile = toml::from_str(file).map_err(|e| wrong(&e))?;
    let mut specs: Vec<ServiceSpec> = file.try_into().map_err(|e| wrong(&e))?;
    specs.iter_mut().for_each(declare_stamps_as_shared);
    Ok(specs.iter().map(muster_wire::spec_to_proto).collect())
}

/// All hosts share the directory in which a container stamps, and which it mounts at the same path. It must not bind the instance.
fn declare_stamps_as_shared(spec: &mut ServiceSpec) {
    let mut shared = Vec::new();
    for volume in spec.containers().flat_map(|container| &container.volumes) {
        if let Some((source, target)) = volume.split_once(':')
            && source == target
            && spec.local_data().any(|name| name == source)
        {
            shared.push(source.to_owned());
        }
    }
    spec.placement.portable_data.extend(shared);
}

/// Returns the ID of a new client's first request.
fn new_request_id() -> v1::RequestId {
    v1::RequestId { client: wait::Moment::now().0, seq: 1 }
}

impl Api {
    /// Applies the services of a service file.
    ///
    /// # Errors
    /// If the file is invalid or rejected.
    pub fn apply(&self, file: &str) -> Result<(), HarnessError> {
        let request = v1::ApplyRequest { services: declarations(file)?, ..v1::ApplyRequest::default() };
        let apply = |mut c: Client| {
            let request = request.clone();
            async move { c.apply(request).await }
        };
        self.ask_until_answered("apply", apply).map(|_| ())
    }

    /// Polls the status until `look` succeeds.
    ///
    /// # Errors
    /// [`HarnessError::TimedOut`], or an immediate error if the status request is rejected.
    pub fn until<T>(
        &self,
        limit: Duration,
        condition: &str,
        look: impl Fn(&v1::ClusterStatus) -> Result<T, String>,
    ) -> Result<T, HarnessError> {
        wait::try_until_with_backoff(limit, condition, || match self.status() {
            Ok(status) => Ok(look(&status)),
            Err(HarnessError::Refused { status, .. }) if !is_final(&status) => {
                Ok(Err(status.message().to_owned()))
            }
            Err(error) => Err(error),
        })
    }

    /// The name of the leader.
    ///
    /// # Errors
    /// If there is no leader.
    pub fn leader(&self) -> Result<String, HarnessError> {
        self.until(Duration::from_secs(5), "a leader", |s| {
            if s.leader.is_empty() { Err("none".to_owned()) } else { Ok(s.leader.clone()) }
        })
    }

    /// Repeats the leadership transfer until `node` is the leader, because a slow node can lose the election to another.
    ///
    /// # Errors
    /// If the transfer is rejected or does not succeed.
    pub fn make_leader(&self, node: &str) -> Result<(), HarnessError> {
        let request = v1::HandOverRequest { to: node.to_owned() };
        wait::try_until_with_backoff(PATIENCE, &format!("{node} to lead"), || {
            if self.leader()? == node {
                return Ok(Ok(()));
            }
            let hand_over = |mut c: Client| {
                let request = request.clone();
                async move { c.transfer_leader(request).await }
            };
            let reply = self.ask("transfer-leader", hand_over)?;
            Ok(Err([vec![reply.message], reply.warnings].concat().join("; ")))
        })
    }

    /// Drains a node.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn drain(&self, node: &str) -> Result<v1::PlanReply, HarnessError> {
        let request = v1::DrainRequest {
            request: Some(new_request_id()),
            node: node.to_owned(),
            ..v1::DrainRequest::default()
        };
        self.operate("drain", move |mut c| {
            let request = request.clone();
            async move { c.drain(request).await }
        })
    }

    /// Cancels the drain of a node.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn undrain(&self, node: &str) -> Result<(), HarnessError> {
        self.act_on_node(node, v1::act_on_node_request::Act::Undrain(true))
    }

    /// Performs an operation on a node.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn act_on_node(&self, node: &str, act: v1::act_on_node_request::Act) -> Result<(), HarnessError> {
        let request = v1::ActOnNodeRequest {
            request: Some(new_request_id()),
            node: node.to_owned(),
            act: Some(act),
            ..Default::default()
        };
        let ask = move |mut c: Client| {
            let request = request.clone();
            async move { c.act_on_node(request).await }
        };
        self.operate("act on node", ask).map(|_| ())
    }

    /// Performs an operation on a service.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn act_on_service(
        &self,
        service: &str,
        act: v1::act_on_service_request::Act,
    ) -> Result<(), HarnessError> {
        let request = v1::ActOnServiceRequest {
            request: Some(new_request_id()),
            service: service.to_owned(),
            act: Some(act),
            conditions: None,
            replace_data: false,
        };
        let ask = move |mut c: Client| {
            let request = request.clone();
            async move { c.act_on_service(request).await }
        };
        self.operate("act on service", ask).map(|_| ())
    }

    /// Removes a service and waits until it is gone.
    ///
    /// # Errors
    /// If the request is rejected or the service remains.
    pub fn remove_service(&self, service: &str) -> Result<(), HarnessError> {
        let request = v1::ActOnServiceRequest {
            request: Some(new_request_id()),
            service: service.to_owned(),
            act: Some(v1::act_on_service_request::Act::Remove(true)),
            conditions: None,
            replace_data: false,
        };
        self.ask_until_answered("service remove", |mut c| {
            let request = request.clone();
            async move { c.act_on_service(request).await }
        })?;
        self.until(REMOVAL_LIMIT, &format!("{service} to be gone"), |s| {
            let left = s.services.iter().find(|s| s.name == service);
            left.map_or(Ok(()), |s| Err(format!("it is {}", s.state)))
        })
    }

    /// Requests the move of a service.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn move_service(&self, service: &str, to: &str, failover: bool) -> Result<(), HarnessError> {
        let request = v1::MoveRequest {
            request: Some(new_request_id()),
            service: service.to_owned(),
            to: to.to_owned(),
            failover,
            ..v1::MoveRequest::default()
        };
        let ask = move |mut c: Client| {
            let request = request.clone();
            async move { c.r#move(request).await }
        };
        self.operate("move", ask).map(|_| ())
    }

    /// Annotates a service, which is the smallest possible write.
    ///
    /// # Errors
    /// If it is not acknowledged.
    pub fn annotate(&self, service: &str, key: &str, value: &str) -> Result<(), HarnessError> {
        let request = v1::AnnotateRequest {
            request: None,
            service: service.to_owned(),
            key: key.to_owned(),
            value: Some(value.to_owned()),
        };
        let ask = move |mut c: Client| {
            let request = request.clone();
            async move { c.annotate(request).await }
        };
        self.ask("annotate", ask).map(|_| ())
    }

    /// The annotations of a service.
    ///
    /// # Errors
    /// If no agent can respond.
    pub fn annotations(&self, service: &str) -> Result<BTreeMap<String, String>, HarnessError> {
        let request =
            v1::ListServicesRequest { names: vec![service.to_owned()], stale: false, ..Default::default() };
        let ask = move |mut c: Client| {
            let request = request.clone();
            async move { c.list_services(request).await }
        };
        let reply = self.ask_until_answered("service show", ask)?;
        Ok(reply.services.into_iter().next().map(|s| s.annotations).unwrap_or_default())
    }

    /// Creates a join token.
    ///
    /// # Errors
    /// If the request is rejected.
    pub fn create_token(&self, ttl: Duration, uses: u32) -> Result<String, HarnessError> {
        let request = v1::CreateTokenRequest {
            request: None,
            role: v1::Role::Auto.into(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            uses,
        };
        let ask = move |mut c: Client| async move { c.create_token(request).await };
        self.ask_until_answered("token create", ask).map(|reply| reply.token)
    }
}
