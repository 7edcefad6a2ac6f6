//! Test helpers other than the agent.

use super::*;
pub use muster_test_support::wait::found;

/// Waits for a condition, and fails on timeout.
pub async fn until(description: &str, mut is_so: impl AsyncFnMut() -> bool) {
    found(description, async || is_so().await.then_some(())).await;
}

/// Changes the membership, and repeats the request after a retryable refusal.
pub async fn change(request: impl AsyncFn() -> Result<(), raft::ChangeError>) {
    until("the membership is changed", async || match request().await {
        Ok(()) => true,
        Err(
            raft::ChangeError::Busy { .. }
            | raft::ChangeError::Propose(raft::ProposeError::Retry | raft::ProposeError::TimedOut),
        ) => false,
        Err(error) => panic!("{error}"),
    })
    .await;
}

/// Credentials that are valid from yesterday until tomorrow.
pub fn credentials(authority: &Authority, subject: Subject, certificate: u64) -> Credentials {
    let now = clock::wall_now();
    let day = Duration::from_secs(24 * 3600);
    between(authority, subject, certificate, muster_core::time::Timestamp(now.0 - 86_400_000), now.plus(day))
}

/// Credentials that are valid between two times.
pub fn between(
    authority: &Authority,
    subject: Subject,
    certificate: u64,
    begins: muster_core::time::Timestamp,
    ends: muster_core::time::Timestamp,
) -> Credentials {
    let certificate = muster_core::id::CertificateId(certificate);
    let identity = muster_tls::Identity { cluster: CLUSTER, subject, certificate, begins, ends };
    let key = KeyPair::generate().unwrap();
    let own = authority.sign(&key.request().unwrap(), &identity).unwrap();
    let trust = muster_tls::Trust::new(CLUSTER, vec![authority.certificate().clone()]);
    Credentials::new(key, vec![own, authority.certificate().clone()], trust).unwrap()
}

/// An exclusive service of one process, that requires these labels.
pub fn exec_service(name: &str, labels: &[&str]) -> v1::ServiceSpec {
    let require = labels.iter().map(|label| v1::Requirement {
        label: (*label).to_owned(),
        test: v1::requirement::Test::Has.into(),
        values: Vec::new(),
    });
    let exec = v1::ExecSpec { command: vec!["/bin/true".into()], ..Default::default() };
    v1::ServiceSpec {
        name: name.to_owned(),
        mode: Some(v1::service_spec::Mode::Exclusive(v1::ExclusiveMode {})),
        priority: 50,
        stop_timeout_ms: 1000,
        enforcement: v1::Enforcement::Kernel.into(),
        replace_after_ms: 5000,
        placement: Some(v1::PlacementSpec { require: require.collect(), ..Default::default() }),
        resources: Some(v1::Resources::default()),
        restart: Some(v1::RestartPolicy {
            attempts: 3,
            window_ms: 300_000,
            backoff_min_ms: 1000,
            backoff_max_ms: 30_000,
        }),
        tasks: vec![v1::TaskSpec {
            name: "main".into(),
            driver: Some(v1::task_spec::Driver::Exec(exec)),
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// A metadata value of a status.
pub fn meta(status: &tonic::Status, key: &str) -> String {
    status.metadata().get(key).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
}
