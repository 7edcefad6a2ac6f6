//! Revokes a certificate with its own key (RFC 8555, section 7.6).
//!
//! The account that ordered it may have been replaced, and `instant-acme` signs revocations only with an account.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use instant_acme::{RevocationReason, RevocationRequest};
use muster_api::handles::Handles;
use muster_core::id::{Revision, SecretName};
use muster_core::spec::route::Host;
use muster_outbound::http::header::CONTENT_TYPE;
use muster_outbound::http::{Method, Request, Response};
use muster_tls::KeyPair;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde::Deserialize;
use serde_json::json;

use super::failure::{Failure, FailureKind};
use super::store;
use super::transport::Transport;

/// The attempts with a new nonce each. A CA may reject any nonce (RFC 8555, section 6.5).
const NONCE_ATTEMPTS: u32 = 5;
/// The length of a coordinate of P-256.
const COORDINATE_BYTES: usize = 32;

/// The URLs of a CA's directory that a revocation needs.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    revoke_cert: String,
}

/// Asks the issuer to revoke the certificate of `order`. Succeeds also if it was revoked before.
pub(super) async fn revoke(
    handles: &Handles,
    host: &Host,
    order: Revision,
    is_compromised: bool,
) -> Result<(), Failure> {
    let state = store::state(handles);
    state.check_orders().map_err(Failure::other)?;
    let stored = store::leaf(handles, host).filter(|(issued, _)| issued.order == order);
    let key = store::read(handles, &SecretName::of_certificate(host), |pem| {
        KeyPair::from_pem(std::str::from_utf8(pem).ok()?).ok()
    });
    let ((issued, leaf), key) = stored
        .zip(key)
        .filter(|((_, leaf), key)| key.belongs_to(leaf))
        .ok_or_else(|| Failure::other("it was replaced meanwhile, or cannot be decrypted"))?;
    let transport = Transport::new(state.ingress.settings.ca.clone()).await?;
    let directory = read_directory(&transport, &issued.directory)
        .await
        .map_err(|failure| failure.during(format!("cannot read {}", issued.directory)))?;
    let reason = is_compromised.then_some(RevocationReason::KeyCompromise);
    match post(&transport, &directory, &key, &RevocationRequest { certificate: leaf.der(), reason }).await {
        Err(failure) if failure.kind == FailureKind::AlreadyRevoked => Ok(()),
        result => result,
    }
}

async fn read_directory(transport: &Transport, url: &str) -> Result<Directory, Failure> {
    let response = fetch(transport, Method::GET, url).await?;
    Ok(serde_json::from_slice(response.body()).map_err(instant_acme::Error::Json)?)
}

async fn fetch(transport: &Transport, method: Method, url: &str) -> Result<Response<Bytes>, Failure> {
    let request = Request::builder().method(method).uri(url).body(Bytes::new());
    transport.exchange(request.map_err(Failure::other)?).await
}

async fn post(
    transport: &Transport,
    directory: &Directory,
    key: &KeyPair,
    revocation: &RevocationRequest<'_>,
) -> Result<(), Failure> {
    let payload = serde_json::to_vec(revocation).map_err(Failure::other)?;
    let mut response = fetch(transport, Method::HEAD, &directory.new_nonce).await?;
    for _ in 0..NONCE_ATTEMPTS {
        let nonce = response.headers().get("replay-nonce").and_then(|value| value.to_str().ok());
        let nonce = nonce.ok_or_else(|| Failure::other("the CA sent no nonce"))?;
        let body = sign(key, nonce, &directory.revoke_cert, &payload)?;
        let request = Request::post(&directory.revoke_cert).header(CONTENT_TYPE, "application/jose+json");
        response = transport.exchange(request.body(body).map_err(Failure::other)?).await?;
        if response.status().is_success() {
            return Ok(());
        }
    }
    Err(Failure::other(format!("the CA rejected {NONCE_ATTEMPTS} of its own nonces; try again later")))
}

/// Returns a JSON Web Signature whose header has the public key instead of an account (RFC 8555, section 6.2).
fn sign(key: &KeyPair, nonce: &str, url: &str, payload: &[u8]) -> Result<Bytes, Failure> {
    let unusable = || Failure::other("cannot sign with the certificate's key");
    let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key.to_der(), &random);
    let key = key.map_err(|_| unusable())?;
    // The first byte marks the point as uncompressed.
    let point = key.public_key().as_ref().get(1..);
    let (x, y) = point.and_then(|point| point.split_at_checked(COORDINATE_BYTES)).ok_or_else(unusable)?;
    let jwk = json!({ "kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y) });
    let header = json!({ "alg": "ES256", "jwk": jwk, "nonce": nonce, "url": url });
    let protected = encode(header.to_string().as_bytes());
    let payload = encode(payload);
    let signature = key.sign(&random, format!("{protected}.{payload}").as_bytes()).map_err(|_| unusable())?;
    let signature = encode(signature.as_ref());
    Ok(json!({ "protected": protected, "payload": payload, "signature": signature }).to_string().into())
}
