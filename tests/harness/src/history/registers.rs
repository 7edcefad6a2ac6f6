//! Registers in a real cluster: the annotations of a service that is never started, and its spec, which supports a
//! compare-and-set by revision. Each service is one generation of registers.

use std::time::Duration;

use muster_proto::v1;
use tonic::Status;

use super::operation::Value;
use crate::{Api, HarnessError, api, operator};

/// The number of annotations that serve as registers.
pub const ANNOTATIONS: usize = 4;
/// The timeout of a call to one agent.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The task's environment variable that holds the value of the spec register.
const VARIABLE: &str = "VALUE";
/// The error code for a spec that is rejected because of its revision.
const REVISION_MISMATCH: &str = "MU1021";

/// The registers of one generation.
#[derive(Clone, Debug)]
pub struct Registers {
    service: String,
}

/// The values of all registers of a generation at one moment.
#[derive(Clone, Debug)]
pub struct RegisterSnapshot {
    /// By annotation.
    pub annotations: [Value; ANNOTATIONS],
    /// The value of the spec register.
    pub declaration: Value,
    /// The revision of the spec.
    pub revision: u64,
}

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It took effect.
    Done,
    /// The register held another value.
    Mismatch,
    /// The outcome is unknown.
    Unknown,
    /// An unexpected rejection.
    Surprise(String),
}

impl Registers {
    #[must_use]
    pub fn new(generation: u64) -> Self {
        Self { service: format!("registers-{generation}") }
    }

    /// The name of an annotation's register in histories.
    #[must_use]
    pub fn annotation(&self, number: usize) -> String {
        format!("{}/annotation-{number}", self.service)
    }

    /// The name of the spec register in histories.
    #[must_use]
    pub fn declaration(&self) -> String {
        format!("{}/declaration", self.service)
    }

    /// Whether the named register belongs to this generation.
    #[must_use]
    pub fn holds(&self, register: &str) -> bool {
        register.strip_prefix(&self.service).is_some_and(|rest| rest.starts_with('/'))
    }

    /// The service spec that stores `value`. No host has the required label, so the service never starts.
    fn specs(&self, value: Value) -> Vec<v1::ServiceSpec> {
        let file = format!(
            "[[service]]\nname = {:?}\nmode = \"replicated\"\ncount = 1\n[service.placement]\n\
             require = [\"has history\"]\n[[service.task]]\nname = \"never\"\n[service.task.exec]\n\
             command = [\"/bin/true\"]\nenv = {{ {VARIABLE} = \"{value}\" }}\n",
            self.service
        );
        operator::declarations(&file).expect("the file is right")
    }

    /// Creates the registers with the value 0.
    ///
    /// # Errors
    /// If no agent can serve the request.
    pub fn create(&self, api: &Api) -> Result<(), HarnessError> {
        let request = v1::ApplyRequest { services: self.specs(Value(0)), ..v1::ApplyRequest::default() };
        api.ask("apply", |mut agent| {
            let request = request.clone();
            async move { agent.apply(request).await }
        })?;
        api.act_on_service(&self.service, v1::act_on_service_request::Act::Wanted(false))
    }

    /// Removes the registers.
    ///
    /// # Errors
    /// If no agent can serve the request.
    pub fn remove(&self, api: &Api) -> Result<(), HarnessError> {
        api.act_on_service(&self.service, v1::act_on_service_request::Act::Remove(true))
    }

    /// Reads all registers at once through one agent. Returns `None` if there is no response.
    #[must_use]
    pub fn read(&self, api: &Api, agent: usize) -> Option<RegisterSnapshot> {
        let request =
            v1::ListServicesRequest { names: vec![self.service.clone()], stale: false, ..Default::default() };
        let read = |mut agent: api::Client| async move { agent.list_services(timed(request)).await };
        let service = api.ask_agent(agent, ANSWER_LIMIT, read).ok()?.services.into_iter().next()?;
        let number = |text: &str| Value(text.parse().unwrap_or(u64::MAX));
        let annotations =
            std::array::from_fn(|at| service.annotations.get(&key(at)).map_or(Value(0), |text| number(text)));
        let task = service.spec?.tasks.into_iter().next()?;
        let v1::task_spec::Driver::Exec(exec) = task.driver? else { return None };
        let declaration = exec.env.get(VARIABLE).map_or(Value(u64::MAX), |text| number(text));
        Some(RegisterSnapshot { annotations, declaration, revision: service.status?.revision })
    }

    /// Writes an annotation through one agent.
    #[must_use]
    pub fn write(
        &self,
        api: &Api,
        agent: usize,
        number: usize,
        value: Value,
        id: Option<v1::RequestId>,
    ) -> Answer {
        let request = v1::AnnotateRequest {
            request: id,
            service: self.service.clone(),
            key: key(number),
            value: Some(value.to_string()),
        };
        let write = |mut agent: api::Client| async move { agent.annotate(timed(request)).await };
        answer(api.ask_agent(agent, ANSWER_LIMIT, write))
    }

    /// Writes the spec register through one agent. With `if_revision`, it does so only if the spec still has that revision.
    #[must_use]
    pub fn declare(
        &self,
        api: &Api,
        agent: usize,
        value: Value,
        if_revision: Option<u64>,
        id: Option<v1::RequestId>,
    ) -> Answer {
        let request = v1::ApplyRequest {
            request: id,
            services: self.specs(value),
            if_revision,
            dry_run: false,
            replace_data: false,
        };
        let declare = |mut agent: api::Client| async move { agent.apply(timed(request)).await };
        answer(api.ask_agent(agent, ANSWER_LIMIT, declare))
    }
}

/// Sets a deadline, so that the agent gives up when the caller does.
fn timed<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(ANSWER_LIMIT);
    request
}

fn key(number: usize) -> String {
    format!("annotation-{number}")
}

fn answer<T>(result: Result<T, Status>) -> Answer {
    match result {
        Ok(_) => Answer::Done,
        Err(status) if !api::is_final(&status) => Answer::Unknown,
        Err(status) => {
            let code = status.metadata().get("muster-code").and_then(|code| code.to_str().ok());
            if code == Some(REVISION_MISMATCH) {
                Answer::Mismatch
            } else {
                Answer::Surprise(status.message().to_owned())
            }
        }
    }
}
