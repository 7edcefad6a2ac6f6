//! `user …`: manages users. The private key is generated locally and leaves this host only in the context file.

mod endpoints;
mod token;

use std::path::Path;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_tls::{Certificate, CertificateError, Credentials, KeyPair, Trust};
use muster_view::bearer::{Caller, user_role_name};
use muster_view::cert::{Certificates, NewContext};
use muster_view::outcome::Outcome;

pub(super) use self::endpoints::ContextEndpoints;
use super::{Run, each_once};
use crate::cli::user::{Role, UserVerb};
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::output_path::OutputPath;
use crate::run::find_named;
use crate::time_format;

/// Runs a `user` subcommand.
///
/// # Errors
/// As for any call.
pub async fn user(run: &mut Run, verb: UserVerb) -> Result<Exit, Failure> {
    match verb {
        UserVerb::Create { name, role, ttl, token: true, description, .. } => {
            let request = pb::CreateBearerTokenRequest {
                user: name,
                role: Some(wire_role(role).into()),
                ttl_ms: time_format::as_ms(ttl),
                description: description.unwrap_or_default(),
                create_user: true,
                ..Default::default()
            };
            token::create(run, request).await?;
        }
        UserVerb::Token(verb) => token::token(run, verb).await?,
        UserVerb::Whoami => {
            let caller = run.client.get_caller(pb::GetCallerRequest {}).await?;
            run.out.show(&Caller::from(caller))?;
        }
        UserVerb::Create { name, role, ttl, out, ssh_user, .. } => {
            let out = out.unwrap_or_else(|| format!("{name}.toml").into());
            create(run, &name, role, ttl, &out, ssh_user.as_deref()).await?;
        }
        UserVerb::List => {
            let users = list(run).await?;
            run.out.show(&users)?;
        }
        UserVerb::Show { name } => {
            let users = list(run).await?.certificates;
            run.out.show(find_named(ObjectKind::User, &name, &users, |user| &user.name)?)?;
        }
        UserVerb::Set { name, role } => {
            let request =
                pb::PutUserRequest { name: name.clone(), role: wire_role(role).into(), request: None };
            let reply = run.client.put_user(request).await?;
            run.acted(reply, &name, "")?;
        }
        UserVerb::Remove { names } => {
            let mut outcomes = Vec::new();
            for name in each_once(&names) {
                let request = pb::RemoveUserRequest { name: name.clone(), ..Default::default() };
                let reply = run.client.remove_user(request).await?;
                outcomes.push(Outcome::new(reply, &name, &format!("user {name} is removed")));
            }
            run.print_outcomes(outcomes)?;
        }
    }
    Ok(Exit::Done)
}

/// Issues a certificate, and writes its context.
async fn create(
    run: &mut Run,
    name: &str,
    role: Role,
    ttl: Duration,
    out: &Path,
    ssh_user: Option<&str>,
) -> Result<(), Failure> {
    let chosen = ssh_user.map(|account| ContextEndpoints::of_account(&run.client, account)).transpose()?;
    if let OutputPath::File { exists: true, .. } = OutputPath::of(out) {
        run.confirm(format!("{} exists and will be replaced", out.display()))?;
    }
    let key = KeyPair::generate().map_err(unusable)?;
    let request = pb::IssueUserRequest {
        name: name.to_owned(),
        role: wire_role(role).into(),
        life_ms: time_format::as_ms(ttl),
        certificate_request: key.request().map_err(unusable)?.into(),
        ..Default::default()
    };
    let issued = run.client.issue_user(request).await?;
    let endpoints = match chosen {
        Some(endpoints) => endpoints,
        None => ContextEndpoints::like_caller(&run.client, &issued.addresses).await,
    };
    let text = context_text(key, &issued, &endpoints)?;
    keep(run, &text, issued, name, user_role_name(wire_role(role)), out, true)?;
    if let Some(instructions) = endpoints.instructions(name) {
        run.out.note(&instructions);
    }
    Ok(())
}

async fn list(run: &mut Run) -> Result<Certificates, Failure> {
    let all = run.client.list_certificates(pb::ListCertificatesRequest { stale: run.stale }).await?;
    Ok(Certificates::from(all).of_users())
}

fn wire_role(role: Role) -> pb::UserRole {
    match role {
        Role::Viewer => pb::UserRole::Viewer,
        Role::Operator => pb::UserRole::Operator,
        Role::Admin => pb::UserRole::Admin,
    }
}

pub(super) fn unusable(error: CertificateError) -> Failure {
    Failure::Unreadable(format!("invalid certificate: {error}"))
}

/// Writes the text of a context with the issued certificate to the destination `out`.
pub(super) fn keep(
    run: &Run,
    text: &str,
    issued: pb::IssuedUser,
    name: &str,
    role: &'static str,
    out: &Path,
    replaces: bool,
) -> Result<(), Failure> {
    let ends = time_format::iso(issued.ends_ms);
    let end = OutputPath::of(out);
    if end == OutputPath::Stdout {
        return run.out.put(text);
    }
    let failed = |source| Failure::Io { doing: "writing the context file", source };
    end.write_secret(text, replaces).map_err(failed)?;
    let context = Some(out.display().to_string());
    let name = name.to_owned();
    let certificate = issued.id;
    run.out.show(&NewContext { name, role, certificate, ends: Some(ends.clone()), context })?;
    let usage = match end {
        OutputPath::File { .. } => format!("; use it with\n  musterctl --context {} status", out.display()),
        OutputPath::Stdout | OutputPath::Stream(_) => String::new(),
    };
    run.out.note(&format!(
        "the context contains a private key; keep it secret. The certificate expires at {ends}{usage}"
    ));
    Ok(())
}

/// Returns the text of a context file for a new certificate.
pub(super) fn context_text(
    key: KeyPair,
    issued: &pb::IssuedUser,
    endpoints: &ContextEndpoints,
) -> Result<String, Failure> {
    let credentials = credentials(key, &issued.certificates.clone().unwrap_or_default())?;
    Ok(credentials.to_context(&endpoints.list(&issued.addresses)))
}

fn credentials(key: KeyPair, issued: &pb::IssuedCertificate) -> Result<Credentials, Failure> {
    let mut chain = Vec::new();
    for der in &issued.chain {
        chain.push(Certificate::from_der(der).map_err(unusable)?);
    }
    let mut trusted = Vec::new();
    for der in &issued.trusted {
        trusted.push(Certificate::from_der(der).map_err(unusable)?);
    }
    let own = chain.first().ok_or_else(|| Failure::Unreadable("it contains no certificate".to_owned()))?;
    let cluster = own.identity().map_err(unusable)?.cluster;
    Credentials::new(key, chain, Trust::new(cluster, trusted)).map_err(unusable)
}
