//! The targets of the write benchmark.

use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use tonic::Status;
use tonic::transport::Channel;

use super::VALUE_BYTES;
use muster_harness::{HarnessError, operator};

/// The destination of one client's writes.
pub(super) trait Target: Send + 'static {
    /// Writes a value that is different for every `number`, and waits until it is acknowledged.
    fn write(&mut self, client: usize, number: u64) -> impl Future<Output = Result<(), Status>> + Send;
}

/// The value of a write.
pub(super) fn value(number: u64) -> String {
    format!("{number:0>VALUE_BYTES$}")
}

/// Returns the name of a client's own service and secret.
pub(super) fn name(client: usize) -> String {
    format!("client-{client}")
}

/// Returns the file of a client's service. No node has the required label, so no process is started.
pub(super) fn service_file(client: usize) -> String {
    format!(
        "[[service]]\nname = {:?}\nmode = \"replicated\"\ncount = 1\n[service.placement]\nrequire = [\"bench == never\"]\n\
         [[service.task]]\nname = \"sleep\"\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"infinity\"]\n",
        name(client)
    )
}

/// A write to Muster. Every call changes the replicated state.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    /// Changes an environment variable of a service.
    Apply,
    /// Changes the instance count of a service.
    Scale,
    /// Changes the value of a secret.
    SetSecret,
}

impl Call {
    pub(super) const ALL: [Self; 3] = [Self::Apply, Self::Scale, Self::SetSecret];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Scale => "scale",
            Self::SetSecret => "secret set",
        }
    }
}

/// A Muster client that repeats one call.
#[derive(Clone)]
pub(super) struct Muster {
    api: ClusterClient<Channel>,
    call: Call,
    spec: v1::ServiceSpec,
    count: u32,
}

impl Muster {
    /// Returns a function that creates such clients.
    pub(super) fn factory(call: Call) -> Result<impl Fn(Channel) -> Self, HarnessError> {
        let spec = operator::declarations(&service_file(0))?.remove(0);
        Ok(move |channel| Self { api: ClusterClient::new(channel), call, spec: spec.clone(), count: 1 })
    }
}

impl Target for Muster {
    async fn write(&mut self, client: usize, number: u64) -> Result<(), Status> {
        let name = name(client);
        match self.call {
            Call::Apply => {
                let mut spec = v1::ServiceSpec { name, ..self.spec.clone() };
                if let Some(v1::task_spec::Driver::Exec(exec)) = &mut spec.tasks[0].driver {
                    exec.env.insert("VALUE".to_owned(), value(number));
                }
                self.api
                    .apply(v1::ApplyRequest { services: vec![spec], ..Default::default() })
                    .await
                    .map(drop)
            }
            Call::Scale => {
                self.count = 3 - self.count;
                let act = Some(v1::act_on_service_request::Act::Scale(self.count));
                self.api
                    .act_on_service(v1::ActOnServiceRequest {
                        request: None,
                        service: name,
                        act,
                        conditions: None,
                        replace_data: false,
                    })
                    .await
                    .map(drop)
            }
            Call::SetSecret => {
                let value = value(number).into();
                self.api
                    .put_secret(v1::PutSecretRequest { name, value, ..Default::default() })
                    .await
                    .map(drop)
            }
        }
    }
}
