//! A small client of the operator API for `muster dev`.

use std::path::PathBuf;
use std::time::Duration;

use muster_proto::v1;
use muster_proto::v1::cluster_client::ClusterClient;
use muster_tls::{Credentials, KeyPair};
use tonic::transport::Channel;

use super::DevError;
use muster_auth::issue;
use muster_auth::local_socket::local_channel;
use muster_base::clock;

/// The polling interval for the status.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// For agents that join immediately.
const TOKEN_LIFE_MS: u64 = 600_000;
const TOKEN_USES: u32 = 16;
/// How long one call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends requests to the first agent that responds.
pub(super) struct Client {
    agents: Vec<ClusterClient<Channel>>,
}

impl Client {
    /// Creates a client for the agents at these sockets, on which the user that runs them has full access.
    pub(super) fn new(sockets: Vec<PathBuf>) -> Self {
        let channels = sockets.into_iter().map(|socket| local_channel(&socket));
        Self { agents: channels.map(ClusterClient::new).collect() }
    }

    /// Creates a user with a certificate, and returns the text of a context file.
    pub(super) async fn create_user(&self, name: &str) -> Result<String, DevError> {
        let broken = |e: muster_tls::CertificateError| DevError::Broken(e.to_string());
        let key = KeyPair::generate().map_err(broken)?;
        let request = v1::IssueUserRequest {
            request: None,
            name: name.to_owned(),
            role: v1::UserRole::Admin.into(),
            life_ms: 0,
            certificate_request: key.request().map_err(broken)?.into(),
        };
        let issued = self
            .ask("user create", |mut c| {
                let request = request.clone();
                async move { c.issue_user(request).await }
            })
            .await?;
        let certificates = issue::issued_from_proto(&issued.certificates.unwrap_or_default());
        let certificates = certificates.map_err(broken)?;
        let credentials = Credentials::new(key, certificates.chain, certificates.trust).map_err(broken)?;
        Ok(credentials.to_context(&issued.addresses))
    }

    /// Returns the first response from any agent; unreachable agents are skipped.
    async fn ask<T, F, Fut>(&self, operation: &'static str, call: F) -> Result<T, DevError>
    where
        F: Fn(ClusterClient<Channel>) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let mut last = String::from("no agent");
        for agent in &self.agents {
            match tokio::time::timeout(CALL_TIMEOUT, call(agent.clone())).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) => status.message().clone_into(&mut last),
                Err(_) => "no response".clone_into(&mut last),
            }
        }
        Err(DevError::Refused { operation, message: last })
    }

    pub(super) async fn status(&self) -> Result<v1::ClusterStatus, DevError> {
        self.ask("status", |mut c| async move { c.get_status(v1::GetStatusRequest::default()).await }).await
    }

    /// Polls the status until `is_so`. A timeout names the services that are not in their desired state.
    pub(super) async fn until(
        &self,
        limit: Duration,
        awaited: &str,
        is_so: impl Fn(&v1::ClusterStatus) -> bool,
    ) -> Result<v1::ClusterStatus, DevError> {
        let until = clock::monotonic() + limit;
        loop {
            let last = match self.status().await {
                Ok(status) if is_so(&status) => return Ok(status),
                other => other,
            };
            if clock::monotonic() > until {
                let causes: String = match last {
                    Ok(status) => (status.services.iter().filter(|service| !service.reason.is_empty()))
                        .map(|service| format!("; service {}: {}", service.name, service.reason))
                        .collect(),
                    Err(error) => format!("; {error}"),
                };
                return Err(DevError::TimedOut {
                    awaited: format!("{awaited}{causes}"),
                    waited_s: limit.as_secs(),
                });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Waits for the token that the first agent creates once it is the leader. No node can join before that.
    pub(super) async fn until_there_is_a_token(&self, limit: Duration) -> Result<(), DevError> {
        let until = clock::monotonic() + limit;
        loop {
            let asked = self.ask("token list", |mut c| async move {
                c.list_tokens(v1::ListTokensRequest::default()).await
            });
            if asked.await.is_ok_and(|reply| !reply.tokens.is_empty()) {
                return Ok(());
            }
            if clock::monotonic() > until {
                let awaited = "the first agent's join token".to_owned();
                return Err(DevError::TimedOut { awaited, waited_s: limit.as_secs() });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// A token with which more agents can join.
    pub(super) async fn create_token(&self) -> Result<String, DevError> {
        let request =
            v1::CreateTokenRequest { ttl_ms: TOKEN_LIFE_MS, uses: TOKEN_USES, ..Default::default() };
        let created = self.ask("token create", |mut c| async move { c.create_token(request).await });
        created.await.map(|reply| reply.token)
    }

    pub(super) async fn apply(&self, spec: v1::ServiceSpec) -> Result<(), DevError> {
        self.apply_all(vec![spec]).await
    }

    pub(super) async fn apply_all(&self, services: Vec<v1::ServiceSpec>) -> Result<(), DevError> {
        let request = v1::ApplyRequest { services, ..Default::default() };
        self.ask("apply", |mut c| {
            let request = request.clone();
            async move { c.apply(request).await }
        })
        .await
        .map(|_| ())
    }

    pub(super) async fn create_secret(&self, name: &str, value: &str) -> Result<(), DevError> {
        let value = value.as_bytes().to_vec().into();
        let request = v1::PutSecretRequest { request: None, name: name.to_owned(), value, create: true };
        self.ask("secret create", |mut c| {
            let request = request.clone();
            async move { c.put_secret(request).await }
        })
        .await
        .map(|_| ())
    }

    pub(super) async fn transfer_leader(&self, to: &str) -> Result<(), DevError> {
        let request = v1::HandOverRequest { to: to.to_owned() };
        self.ask("transfer-leader", |mut c| {
            let request = request.clone();
            async move { c.transfer_leader(request).await }
        })
        .await
        .map(|_| ())
    }

    pub(super) async fn drain(&self, node: &str) -> Result<(), DevError> {
        let request = v1::DrainRequest {
            request: None,
            node: node.to_owned(),
            deadline_ms: None,
            max_parallel: 0,
            force: false,
            reboot: false,
            dry_run: false,
            if_revision: None,
        };
        self.ask("drain", |mut c| {
            let request = request.clone();
            async move { c.drain(request).await }
        })
        .await
        .map(|_| ())
    }
}
