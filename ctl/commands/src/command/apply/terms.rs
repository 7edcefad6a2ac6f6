//! Asks an operator to accept the terms of the certificate authority, before the first route that needs it.

use muster_core::spec::route::CertificateSource;
use muster_proto::v1 as pb;

use crate::command::Run;
use crate::failure::Failure;
use crate::file::Declared;

/// `--yes` accepts no terms. Without them the services are still applied, and a warning names the command.
pub(super) async fn offer(run: &mut Run, services: &[Declared]) -> Result<(), Failure> {
    let mut routes = services.iter().flat_map(|declared| declared.spec.routes());
    if !run.is_interactive() || !routes.any(|route| *route.certificate == CertificateSource::Acme) {
        return Ok(());
    }
    let Some(settings) = run.client.get_status(false).await?.ingress else { return Ok(()) };
    if settings.accept_terms {
        return Ok(());
    }

    let question =
        format!("Certificates are ordered from {}. Do you accept the terms of that CA?", settings.directory);
    if !Run::ask(&question)? {
        return Ok(());
    }
    let setting = pb::IngressSetting { key: "acme.accept_terms".to_owned(), value: "true".to_owned() };
    let request = pb::ConfigureIngressRequest { settings: vec![setting], request: None };
    // Only an admin may accept them, and the services of any other user must still be applied.
    if let Err(failure) = run.client.configure_ingress(request).await {
        run.out.warn(&format!("the terms were not accepted: {failure}"));
    }
    Ok(())
}
