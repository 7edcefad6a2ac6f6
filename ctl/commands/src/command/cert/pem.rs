//! `cert ca` and `cert export`: certificates and keys as PEM, for curl and other clients of the HTTP API.

use std::path::Path;

use muster_proto::v1 as pb;
use muster_tls::{Certificate, to_pem};
use muster_view::cert::{CaBundle, PemFiles};

use crate::failure::Failure;
use crate::local;
use crate::output_path::OutputPath;
use crate::run::Run;

/// Prints the CAs that the cluster trusts. The agent's local state is used, so that it also works without a quorum.
pub(super) async fn show_authorities(run: &mut Run) -> Result<(), Failure> {
    let reply = run.client.list_certificates(pb::ListCertificatesRequest { stale: true }).await?;
    let pem = reply.authorities.iter().map(|it| Certificate::from_der(&it.certificate).map(|ca| to_pem(&ca)));
    let pem = pem.collect::<Result<_, _>>().map_err(|_| {
        Failure::Unreadable(
            "it has no CA certificate; upgrade the agent, or use 'musterctl cert export'".to_owned(),
        )
    })?;
    run.out.show(&CaBundle { pem })
}

/// Writes the credentials of the context. It contacts no agent.
pub(super) fn export(run: &Run, directory: &Path) -> Result<(), Failure> {
    let credentials = run.client.own_credentials().ok_or_else(|| {
        let remedy = "specify a context from 'musterctl user create' with --context";
        Failure::Usage(format!("there is no certificate to export: {remedy}"))
    })?;
    let paths = ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.join(name));
    let texts = [
        credentials.trust().to_pem(),
        credentials.chain().iter().map(to_pem).collect(),
        credentials.key().to_pem(),
    ];
    for (path, text) in paths.iter().zip(&texts) {
        if local::is_file(path) && local::read(path).is_ok_and(|old| old != text.as_bytes()) {
            run.confirm(format!("{} exists and will be replaced", path.display()))?;
        }
    }
    let failed = |path: &Path, error: std::io::Error| Failure::Io {
        doing: "writing the PEM files",
        source: std::io::Error::new(error.kind(), format!("{}: {error}", path.display())),
    };
    local::create_private_dir(directory).map_err(|error| failed(directory, error))?;
    for (path, text) in paths.iter().zip(&texts) {
        OutputPath::of(path).write_secret(text, true).map_err(|error| failed(path, error))?;
    }
    let [ca, certificate, key] = paths.map(|path| path.display().to_string());
    run.out.show(&PemFiles { ca, certificate, key })?;
    run.out.note("key.pem is a private key; keep it secret. Export again after 'musterctl cert renew'");
    Ok(())
}
