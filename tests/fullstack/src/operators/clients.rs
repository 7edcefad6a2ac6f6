//! Clients that write and read annotations.

use std::time::Duration;

use muster_proto::v1;
use muster_sim::rng::Rng;
use tonic::Code;

use super::{Agents, Agreement, Setting, now_ns, timed, within};
use crate::invariants::history::{Access, Operation, Register};
use crate::mutant::Mutant;

/// The number of clients.
pub(super) const COUNT: u64 = 3;
/// The keys change at this interval, in nanoseconds, so that each register's history stays short.
const KEY_EVERY_NS: u64 = 8_000_000_000;
/// The services that are annotated.
const ANNOTATED: [&str; 2] = ["alone-0", "many"];
/// The number of attempts for a write, all with the same request id.
const TRIES: u64 = 3;

/// Runs one client.
pub(super) async fn run(number: u64, setting: Setting, agents: Agents, mut rng: Rng) {
    let mut written = 0;
    while !Agreement::is(&setting.agreement.end) {
        let service = rng.pick(&ANNOTATED).unwrap_or("many");
        let key = format!("k{}", now_ns() / KEY_EVERY_NS);
        let register = (service.to_owned(), key);
        if rng.percent(50) {
            written += 1;
            write(&setting, &agents, &mut rng, register, number, written).await;
        } else {
            read(&setting, &agents, &mut rng, register).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.between(20, 400))).await;
    }
    if number == 1 {
        for register in setting.history.registers() {
            while !read(&setting, &agents, &mut rng, register.clone()).await {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Agreement::set(&setting.agreement.read_out);
    }
}

async fn write(setting: &Setting, agents: &Agents, rng: &mut Rng, register: Register, number: u64, seq: u64) {
    let value = format!("{number}-{seq}");
    let request = v1::AnnotateRequest {
        request: Some(v1::RequestId { client: 1_000 + number, seq }),
        service: register.0.clone(),
        key: register.1.clone(),
        value: Some(value.clone()),
    };
    let called_ns = now_ns();
    let mut answered_ns = None;
    for _ in 0..TRIES {
        match within(agents.any(rng).annotate(timed(request.clone()))).await {
            Ok(_) => {
                answered_ns = Some(now_ns());
                break;
            }
            Err(status) => tracing::debug!(code = ?status.code(), status = status.message(), "not written"),
        }
    }
    setting.history.add(register, Operation { access: Access::Wrote(value), called_ns, answered_ns });
}

/// Returns true if the read got a response.
async fn read(setting: &Setting, agents: &Agents, rng: &mut Rng, register: Register) -> bool {
    let stale = setting.mutant == Some(Mutant::LocalReads);
    let request = v1::ListServicesRequest { names: vec![register.0.clone()], stale, ..Default::default() };
    let called_ns = now_ns();
    let value = match within(agents.any(rng).list_services(timed(request))).await {
        Ok(reply) => {
            let service = reply.into_inner().services.into_iter().next();
            service.and_then(|service| service.annotations.get(&register.1).cloned())
        }
        // A stale read returns NotFound on a node that has not applied the service yet.
        Err(status) if stale && status.code() == Code::NotFound => None,
        Err(_) => return false,
    };
    let operation = Operation { access: Access::Read(value), called_ns, answered_ns: Some(now_ns()) };
    setting.history.add(register, operation);
    true
}
