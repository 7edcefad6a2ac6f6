//! The fake agent's handlers for users, certificates and secrets.

use muster_proto::v1 as pb;
use tonic::{Request, Response};

use super::{Reply, Service, changed};

impl Service {
    pub(super) fn list_tokens(&self, _: Request<pb::ListTokensRequest>) -> Reply<pb::ListTokensReply> {
        let _scene = self.scene()?;
        Ok(Response::new(pb::ListTokensReply::default()))
    }

    pub(super) fn create_token(
        &self,
        request: Request<pb::CreateTokenRequest>,
    ) -> Reply<pb::CreateTokenReply> {
        let _scene = self.write("create_token", request.into_inner().request)?;
        Ok(Response::new(pb::CreateTokenReply {
            token: "mt1-secret".into(),
            id: "abc".into(),
            expires_ms: u64::MAX / 4096,
            addresses: vec!["10.0.0.1:7420".into()],
        }))
    }

    pub(super) fn list_secrets(&self, _: Request<pb::ListSecretsRequest>) -> Reply<pb::ListSecretsReply> {
        let scene = self.scene()?;
        let view = |name: &String| pb::SecretView {
            dependents: Vec::new(),
            name: name.clone(),
            revision: 7,
            created_ms: 1,
            changed_ms: 1,
            used_by: vec!["orders-db".into()],
        };
        let secrets = scene.secrets.keys().map(view).collect();
        Ok(Response::new(pb::ListSecretsReply { secrets, key: "0a0b".into(), keys: 1 }))
    }

    pub(super) fn put_secret(&self, request: Request<pb::PutSecretRequest>) -> Reply<pb::PutSecretReply> {
        let request = request.into_inner();
        let operation = if request.create { "create secret" } else { "set secret" };
        let mut scene = self.write(operation, request.request)?;
        scene.secrets.insert(request.name, request.value.to_vec());
        Ok(Response::new(pb::PutSecretReply {
            revision: 8,
            used_by: vec!["orders-db".into()],
            ..Default::default()
        }))
    }

    pub(super) fn remove_secret(&self, request: Request<pb::RemoveSecretRequest>) -> Reply<pb::ActReply> {
        let request = request.into_inner();
        let operation = if request.force { "force secret away" } else { "remove secret" };
        self.write(operation, request.request)?.secrets.remove(&request.name);
        changed(9)
    }

    pub(super) fn rotate_secret_key(
        &self,
        request: Request<pb::RotateSecretKeyRequest>,
    ) -> Reply<pb::ActReply> {
        let _scene = self.write("rotate key", request.into_inner().request)?;
        changed(10)
    }

    pub(super) fn revoke_token(&self, request: Request<pb::RevokeTokenRequest>) -> Reply<pb::ActReply> {
        let _scene = self.write("revoke_token", request.into_inner().request)?;
        changed(1)
    }

    pub(super) fn list_certificates(
        &self,
        _: Request<pb::ListCertificatesRequest>,
    ) -> Reply<pb::ListCertificatesReply> {
        let scene = self.scene()?;
        let view = |holder: &str, name: &str, role: &str, id| pb::CertificateView {
            holder: holder.into(),
            name: name.into(),
            role: role.into(),
            id,
            ends_ms: u64::MAX / 4096,
            revoked: false,
        };
        Ok(Response::new(pb::ListCertificatesReply {
            authorities: vec![pb::AuthorityView {
                id: 3,
                certificate: Default::default(),
                pin: "ab".into(),
                since_ms: 1,
                ends_ms: u64::MAX / 4096,
            }],
            certificates: vec![view("node", "n1", "", 1), view("user", "alice", "viewer", 9)],
            old: scene.old_certificates.clone(),
        }))
    }

    pub(super) fn issue_user(&self, request: Request<pb::IssueUserRequest>) -> Reply<pb::IssuedUser> {
        let request = request.into_inner();
        let _scene = self.write("issue_user", request.request)?;
        Ok(Response::new(crate::trust::issue(&request.name, request.role(), &request.certificate_request)))
    }

    pub(super) fn renew_certificate(
        &self,
        request: Request<pb::RenewCertificateRequest>,
    ) -> Reply<pb::IssuedUser> {
        let request = request.into_inner();
        let _scene = self.write("renew_certificate", None)?;
        Ok(Response::new(crate::trust::issue("tester", pb::UserRole::Admin, &request.certificate_request)))
    }

    pub(super) fn remove_user(&self, request: Request<pb::RemoveUserRequest>) -> Reply<pb::ActReply> {
        let scene = self.write("remove_user", request.into_inner().request)?;
        changed(scene.status.revision + 1)
    }

    pub(super) fn revoke_certificates(
        &self,
        request: Request<pb::RevokeCertificatesRequest>,
    ) -> Reply<pb::ActReply> {
        let scene = self.write("revoke_certificates", request.into_inner().request)?;
        changed(scene.status.revision + 1)
    }

    pub(super) fn rotate_authority(
        &self,
        request: Request<pb::RotateAuthorityRequest>,
    ) -> Reply<pb::RotateAuthorityReply> {
        let request = request.into_inner();
        let operation = if request.finish { "finish" } else { "rotate" };
        let scene = self.write(operation, request.request)?;
        let (revision, message) = (scene.status.revision + 1, format!("{operation} done"));
        Ok(Response::new(pb::RotateAuthorityReply { revision, message, old: Vec::new() }))
    }
}
