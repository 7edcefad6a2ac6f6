//! `cert …`: manages certificates.

mod pem;

use std::path::PathBuf;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_tls::{KeyPair, Subject};
use muster_view::cert::Certificates;
use muster_view::outcome::Outcome;
use pb::revoke_certificates_request::Holder;

use super::user::ContextEndpoints;
use super::{Run, each_once, listed, user};
use crate::cli::cert::CertVerb;
use crate::exit::Exit;
use crate::failure::Failure;

/// The polling interval for the nodes' renewals.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long the nodes may take: each renews within seconds of learning of the new CA.
const ROTATE_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a `cert` subcommand.
///
/// # Errors
/// As for any call.
pub async fn cert(run: &mut Run, verb: CertVerb) -> Result<Exit, Failure> {
    match verb {
        CertVerb::Show => {
            let certificates = list(run).await?;
            run.out.show(&Certificates::from(certificates).without_token_users())?;
        }
        CertVerb::Ca => pem::show_authorities(run).await?,
        CertVerb::Export { directory } => pem::export(run, &directory)?,
        CertVerb::Renew { out } => renew(run, out).await?,
        CertVerb::Revoke { holders } => revoke(run, &each_once(&holders)).await?,
        CertVerb::RotateCa { finish: true, force, .. } => finish(run, force).await?,
        CertVerb::RotateCa { detach, .. } => rotate(run, detach).await?,
    }
    Ok(Exit::Done)
}

async fn list(run: &mut Run) -> Result<pb::ListCertificatesReply, Failure> {
    run.client.list_certificates(pb::ListCertificatesRequest { stale: run.stale }).await
}

async fn renew(run: &mut Run, out: Option<PathBuf>) -> Result<(), Failure> {
    if crate::console::is_captured() {
        // An HTTP client has no context here. The agent knows its certificate.
        let (key, issued) = request_renewal(run).await?;
        return run.out.put(&user::context_text(key, &issued, &ContextEndpoints::of_renewal(run))?);
    }
    let own = run.own.as_ref().ok_or_else(|| {
        Failure::Usage("there is no certificate to renew: specify a context that contains one".to_owned())
    })?;
    let Subject::User { name, role } = own.identity.subject.clone() else {
        return Err(Failure::Usage(
            "this is a node certificate, which the node's agent renews automatically".to_owned(),
        ));
    };
    let own_file = own.file.clone();
    let out = out.or_else(|| own_file.clone()).ok_or_else(|| {
        Failure::Usage(
            "this context is defined in the configuration file; specify a file for the new context with --out".to_owned(),
        )
    })?;
    let (key, issued) = request_renewal(run).await?;
    let replaces = own_file.as_ref() == Some(&out);
    let text = user::context_text(key, &issued, &ContextEndpoints::of_renewal(run))?;
    user::keep(run, &text, issued, name.as_str(), role.as_str(), &out, replaces)
}

async fn request_renewal(run: &mut Run) -> Result<(KeyPair, pb::IssuedUser), Failure> {
    let key = KeyPair::generate().map_err(user::unusable)?;
    let certificate_request = key.request().map_err(user::unusable)?.into();
    let request = pb::RenewCertificateRequest { certificate_request, ..Default::default() };
    Ok((key, run.client.renew_certificate(request).await?))
}

async fn revoke(run: &mut Run, holders: &[String]) -> Result<(), Failure> {
    let chosen = holders.iter().map(|holder| holder_of(holder)).collect::<Result<Vec<_>, _>>()?;
    let names: Vec<String> = holders.iter().map(|holder| holder.replacen('/', " ", 1)).collect();
    run.confirm(format!("all certificates of {} will be revoked immediately", listed(&names)))?;
    let mut outcomes = Vec::new();
    for ((holder, name), chosen) in holders.iter().zip(&names).zip(chosen) {
        let request = pb::RevokeCertificatesRequest { holder: Some(chosen), ..Default::default() };
        let reply = run.client.revoke_certificates(request).await?;
        outcomes.push(Outcome::new(reply, holder, &format!("the certificates of {name} are revoked")));
    }
    run.print_outcomes(outcomes)
}

fn holder_of(text: &str) -> Result<Holder, Failure> {
    match text.split_once('/') {
        Some(("node", name)) => Ok(Holder::Node(name.to_owned())),
        Some(("user", name)) => Ok(Holder::User(name.to_owned())),
        _ => Err(Failure::Usage(format!("'{text}' is neither node/NAME nor user/NAME"))),
    }
}

/// Starts the rotation, waits until all nodes have renewed, and retires the old CA unless users still depend on it.
async fn rotate(run: &mut Run, detach: bool) -> Result<(), Failure> {
    let begun = run.client.rotate_authority(pb::RotateAuthorityRequest::default()).await?;
    run.out.note(&begun.message);
    if detach {
        return show(run, begun);
    }
    run.wait_at_most(ROTATE_TIMEOUT);
    let mut waiting_for = Vec::new();
    let left = loop {
        let left = match list(run).await {
            Ok(listed) => listed.old,
            Err(failure) if failure.is_unanswered() && !waiting_for.is_empty() => {
                return Err(Failure::TimedOut { limit: run.client.limit(), waiting_for, goes_on: true });
            }
            Err(failure) => return Err(failure),
        };
        let nodes: Vec<String> = left.iter().filter(|holder| holder.starts_with("node ")).cloned().collect();
        if nodes.is_empty() {
            break left;
        }
        if tokio::time::Instant::now() >= run.client.deadline() {
            let limit = run.client.limit();
            return Err(Failure::TimedOut { limit, waiting_for: nodes, goes_on: true });
        }
        waiting_for = nodes;
        tokio::time::sleep(LOOK_EVERY).await;
    };
    if left.is_empty() {
        return finish(run, false).await;
    }
    run.out.note(&format!(
        "all nodes have renewed their certificates; still using a certificate from the old CA: {}. Each of \
         these users must run 'musterctl cert renew'; then finish the rotation with 'musterctl cert rotate-ca \
         --finish'",
        left.join(", ")
    ));
    show(run, pb::RotateAuthorityReply { old: left, ..begun })
}

async fn finish(run: &mut Run, force: bool) -> Result<(), Failure> {
    if force {
        run.confirm("nodes and users without a certificate from the new CA will lose access, and all API tokens and logins will be revoked".to_owned())?;
    }
    let request = pb::RotateAuthorityRequest { finish: true, force, ..Default::default() };
    let reply = run.client.rotate_authority(request).await?;
    show(run, reply)
}

fn show(run: &Run, reply: pb::RotateAuthorityReply) -> Result<(), Failure> {
    let act = pb::ActReply {
        revision: reply.revision,
        changed: true,
        message: reply.message,
        ..Default::default()
    };
    run.acted(act, "ca", "")
}
