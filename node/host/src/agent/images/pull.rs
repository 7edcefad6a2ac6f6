//! The calls to a container engine: inspect an image, pull it, and resolve its tag to a digest.

use std::time::Duration;

use hyper::Method;
use muster_core::state::image::{is_digest, repository_and_tag};
use serde_json::Value;

use super::login::Login;
use super::progress::Progress;
use muster_runners::engine::{Engine, EngineError, EngineRequest, Kind, escaped};

pub(super) const LOOK_TIME: Duration = Duration::from_secs(5);
/// A registry that is silent for this long is considered unreachable.
const FETCH_SILENCE: Duration = Duration::from_secs(120);
/// Podman reports nothing while it unpacks the layers, and cancels the pull if the caller disconnects.
const UNPACK_SILENCE: Duration = Duration::from_secs(3600);
/// How long a registry has to confirm the digest of an image that is present. The image is not used before that.
const CONFIRM_TIME: Duration = Duration::from_secs(5);
/// An engine's error message is truncated to this length.
pub(super) const WHY_CHARS_MAX: usize = 400;

/// A failure as one short line that cannot be mistaken for progress.
pub(super) fn short_reason(why: &dyn std::fmt::Display) -> String {
    let line: String = why.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(WHY_CHARS_MAX).collect::<String>().trim_end_matches('%').to_owned()
}

pub(super) async fn inspect(engine: Engine, path: &str) -> Result<Value, EngineError> {
    let step = "inspecting an image";
    engine.ask(EngineRequest { step, method: Method::GET, path, body: None, limit: LOOK_TIME }).await
}

pub(super) async fn has(engine: Engine, name: &str) -> Result<bool, EngineError> {
    match inspect(engine, &format!("/images/{name}/json")).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Asks the engine to pull an image. `on_progress` receives the percentage whenever it grows.
pub(super) async fn pull(
    engine: Engine,
    name: &str,
    login: &Login,
    on_progress: impl Fn(u64),
) -> Result<(), String> {
    let (image, tag) = repository_and_tag(name);
    let path = format!("/images/create?fromImage={}&tag={}", escaped(image), escaped(tag));
    let question = EngineRequest {
        step: "pulling an image",
        method: Method::POST,
        path: &path,
        body: None,
        limit: FETCH_SILENCE,
    };
    let explain = |error: String| short_reason(&login.explain(engine.kind, name, &error));
    let opened = engine.open_as(question, login.credentials()).await;
    let mut stream = opened.map_err(|error| explain(error.to_string()))?;
    let mut progress = Progress::default();
    let mut reported = 0;
    loop {
        let limit = if progress.is_downloaded() { UNPACK_SILENCE } else { FETCH_SILENCE };
        let silent = |_| format!("the pull made no progress for {} s", limit.as_secs());
        let part = tokio::time::timeout(limit, stream.next()).await.map_err(silent)?;
        let Some(part) = part.map_err(|error| short_reason(&error))? else { break };
        progress.take(&part).map_err(explain)?;
        if progress.percent() > reported {
            reported = progress.percent();
            on_progress(reported);
        }
    }
    match has(engine, name).await {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err("the engine finished the pull without an error, but the image is missing".to_owned())
        }
        Err(error) => Err(short_reason(&error)),
    }
}

/// The digest under which other hosts can pull the image that has this tag here. There is none for an image that was built or
/// loaded on the host. `is_fresh`: it has just come from the registry.
pub(super) async fn resolve(engine: Engine, name: &str, login: &Login, is_fresh: bool) -> Option<String> {
    let repository = repository_and_tag(name).0;
    let digests = local_digests(engine, name).await?;
    if repository.starts_with("localhost/") {
        return None;
    }

    // An image that was built here and pushed also has the digest of its local manifest, which no registry serves.
    let is_unambiguous = digests.len() == 1;
    for digest in digests {
        // This also names the image by its digest. Podman would otherwise forget the digest when the tag moves.
        let pinned = format!("{repository}@{digest}");
        match tokio::time::timeout(CONFIRM_TIME, pull(engine, &pinned, login, |_| ())).await {
            Ok(Ok(())) => return Some(digest),
            Ok(Err(_)) if !is_unambiguous => {}
            _ => return (is_fresh && is_unambiguous).then_some(digest),
        }
    }
    None
}

/// The digests that the engine lists for the image, the preferred one first.
async fn local_digests(engine: Engine, name: &str) -> Option<Vec<String>> {
    let image = inspect(engine, &format!("/images/{name}/json")).await.ok()?;
    let mut digests = digests_of(&image, repository_and_tag(name).0);
    if digests.len() > 1 && engine.kind == Kind::Podman {
        // Podman lists a multi-platform index next to this platform's manifest. Only its own API says which one was pulled.
        let own = inspect(engine, &format!("/libpod/images/{name}/json")).await.ok()?;
        digests.sort_by_key(|digest| own["Digest"].as_str() != Some(*digest));
    }
    Some(digests.into_iter().map(str::to_owned).collect())
}

/// The digests of an image in one repository. Engines add or omit the default registry.
pub(super) fn digests_of<'a>(image: &'a Value, repository: &str) -> Vec<&'a str> {
    let ends_with =
        |long: &str, short: &str| long.strip_suffix(short).is_some_and(|rest| rest.ends_with('/'));
    let all = image["RepoDigests"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.as_str()?.split_once('@'));
    let own = all.filter(|(name, _)| {
        let is_default = repository.starts_with("docker.io/") && ends_with(repository, name);
        *name == repository || ends_with(name, repository) || is_default
    });
    own.map(|(_, digest)| digest).filter(|digest| is_digest(digest)).collect()
}
