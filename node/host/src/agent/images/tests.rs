//! Tests of image handling, against a fake engine whose behaviour is selected by the image name.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use muster_core::command::Command;
use muster_core::spec::Driver;
use muster_core::spec::driver::container::ContainerSpec;
use muster_core::spec::selector::{Requirement, Test};
use muster_core::state::image::repository_and_tag;
use muster_core::time::Timestamp;

use super::pull::{LOOK_TIME, WHY_CHARS_MAX, digests_of};
use super::*;

const NOWHERE: Sockets = Sockets { podman: "/nonexistent", docker: "/nonexistent" };

/// A fake Docker engine. It has the images named `old`, and can pull all except those named `unknown`.
#[derive(Default)]
struct Docker {
    fetched: Mutex<Vec<String>>,
    hangs: Notify,
}

impl Docker {
    fn start() -> (Arc<Self>, Images) {
        let directory = tempfile::tempdir().unwrap();
        let socket = &*directory.path().join("socket").display().to_string().leak();
        let (listener, docker) = (tokio::net::UnixListener::bind(socket).unwrap(), Arc::<Self>::default());
        let shared = Arc::clone(&docker);
        let routes = axum::Router::new().fallback(move |uri| shared.answer(uri));
        tokio::spawn(async move { (axum::serve(listener, routes).await, directory) });
        (docker, Images::new(Arc::default(), Sockets { docker: socket, ..NOWHERE }))
    }

    async fn answer(self: Arc<Self>, uri: Uri) -> Response {
        let uri = uri.to_string();
        match uri.split(['/', '=', '&']).collect::<Vec<_>>()[1..] {
            ["_ping"] => ().into_response(),
            ["images", "create?fromImage", name, ..] if name.contains("unknown") || name.ends_with("000") => {
                r#"{"error":"manifest unknown"}"#.into_response()
            }
            ["images", "create?fromImage", name, ..] => {
                self.fetched.lock().unwrap().push(name.to_owned());
                let progress_line =
                    |come| serde_json::json!({"id": "a", "progressDetail": {"current": come, "total": 100}});
                let lines = [5, 30, 35, 10, 100]
                    .map(|come| Ok::<_, Infallible>(format!("{}\n", progress_line(come))));
                Body::from_stream(futures::stream::iter(lines)).into_response()
            }
            ["images", name, "json"] if name.starts_with("pushed") => {
                let digests = [format!("pushed@sha256:{}", "0".repeat(64)), format!("pushed@{}", digest())];
                serde_json::json!({ "RepoDigests": digests }).to_string().into_response()
            }
            ["images", "broken", "json"] => (StatusCode::INTERNAL_SERVER_ERROR, "bad disk").into_response(),
            ["images", "hangs", "json"] => {
                self.hangs.notify_one();
                std::future::pending().await
            }
            ["images", name, "json"] if name.contains("old") || self.fetches(name) > 0 => ().into_response(),
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    }

    fn fetches(&self, name: &str) -> usize {
        self.fetched.lock().unwrap().iter().filter(|fetched| *fetched == name).count()
    }
}

fn requirement(image: &str, engine: Wanted, pull: Pull) -> RequiredImage {
    RequiredImage {
        image: image.to_owned(),
        engine,
        pull,
        declared: Revision(1),
        resolves: false,
        names_engine: false,
        login: None,
    }
}

fn lacks(entries: &[&str]) -> BTreeSet<HostPath> {
    entries.iter().map(|entries| HostPath::Image((*entries).to_owned())).collect()
}

#[tokio::test]
async fn image_is_pulled_according_to_the_pull_policy() {
    let cases: [(&str, Pull, &[&str], usize); 7] = [
        ("old", Pull::Missing, &[], 0),
        ("old", Pull::Always, &[], 1),
        ("old-unknown", Pull::Always, &[], 0),
        ("new", Pull::Missing, &[], 1),
        ("new", Pull::Never, &["new"], 0),
        ("unknown", Pull::Missing, &["unknown manifest unknown"], 0),
        ("broken", Pull::Missing, &["broken Docker: bad disk"], 0),
    ];
    for (name, pull, missing, fetches) in cases {
        let (docker, images) = Docker::start();
        let required_images = [(name.to_owned(), requirement(name, Wanted::Auto, pull))].into();
        if images.missing(&required_images).await == lacks(&[&format!("{name} 0%")]) {
            tokio::time::timeout(Duration::from_secs(20), images.news.notified()).await.expect("it ends");
        }
        let found = (images.missing(&required_images).await, docker.fetches(name));
        assert_eq!(found, (lacks(missing), fetches), "{name}, {pull:?}");
    }
}

#[tokio::test]
async fn pull_progress_is_reported_only_when_it_increases() {
    let engine = Engine::find_at(Docker::start().1.sockets, Wanted::Docker).await.unwrap();
    let reported = Mutex::new(Vec::new());
    pull(engine, "new", &Login::Anonymous, |percent| reported.lock().unwrap().push(percent)).await.unwrap();
    assert_eq!(reported.into_inner().unwrap(), [30, 90]);
}

#[tokio::test]
async fn hung_engine_times_out_once_and_does_not_affect_the_other() {
    let (docker, images) = Docker::start();
    let required_images = [("hangs", Wanted::Docker), ("old", Wanted::Docker), ("older", Wanted::Podman)];
    let required_images = required_images
        .map(|(name, engine)| (name.to_owned(), requirement(name, engine, Pull::Missing)))
        .into();
    let time_passes = async {
        docker.hangs.notified().await;
        tokio::time::pause();
        tokio::time::advance(LOOK_TIME).await;
        tokio::time::resume();
    };
    let silent = |name| format!("{name} Docker does not respond: inspecting an image took longer than 5 s");
    let missing =
        lacks(&[&silent("hangs"), &silent("old"), "older no container engine is listening on this host"]);
    assert_eq!(tokio::join!(images.missing(&required_images), time_passes).0, missing);
}

fn declare(state: &mut State, name: &str, container: ContainerSpec) -> Revision {
    let mut service = muster_fixtures::service(name);
    service.tasks[0].driver = Driver::Container(container.into());
    if name == "elsewhere" {
        service.placement.require.push(Requirement { label: "gpu".into(), test: Test::Has });
    }
    muster_fixtures::write(
        state,
        Timestamp(0),
        Command::PutServices { services: vec![service], if_revision: None },
    )
}

fn container(image: &str, engine: Wanted, pull: Pull) -> ContainerSpec {
    ContainerSpec { image: image.into(), engine, pull, ..Default::default() }
}

#[test]
fn a_tag_is_pulled_and_resolved_until_the_host_has_reported_it() {
    let mut state = muster_fixtures::newest();
    let (node, session) = (NodeId(1), muster_fixtures::open_session(&mut state));
    declare(&mut state, "b", container("redis", Wanted::Auto, Pull::Always));
    let declared = declare(&mut state, "a", container("redis", Wanted::Auto, Pull::Never));
    declare(&mut state, "elsewhere", container("nginx", Wanted::Auto, Pull::Missing));
    let (resolved, pinned) = (format!("redis {}", digest()), format!("redis@{}", digest()));
    let cases: [(_, &[&str], &[_]); 4] = [
        (Revision(1), &[], &[("redis", Pull::Always, true)]),
        (declared, &["redis 10%"], &[("redis", Pull::Always, true)]),
        (declared, &["nginx"], &[("redis", Pull::Missing, false)]),
        (declared, &[&resolved], &[("redis", Pull::Never, false), (&pinned, Pull::Missing, false)]),
    ];
    for (looked, missing, expected) in cases {
        let note = Command::NotePaths { node, session, missing: lacks(missing), looked };
        muster_fixtures::write(&mut state, Timestamp(0), note);
        let required_images = required_images(&state, node);
        let found: Vec<_> = required_images
            .values()
            .map(|requirement| (requirement.image.as_str(), requirement.pull, requirement.resolves))
            .collect();
        assert_eq!(found, expected, "{missing:?}");
    }
}

#[tokio::test]
async fn each_engine_gets_its_own_copy_of_an_image() {
    let mut state = muster_fixtures::newest();
    muster_fixtures::open_session(&mut state);
    declare(&mut state, "a", container("new", Wanted::Docker, Pull::Missing));
    declare(&mut state, "b", container("new", Wanted::Podman, Pull::Missing));
    let missing = Docker::start().1.missing(&required_images(&state, NodeId(1))).await;
    assert_eq!(
        missing,
        lacks(&["new(docker) 0%", "new(podman) no container engine is listening on this host"])
    );
}

#[tokio::test(start_paused = true)]
async fn an_image_is_looked_for_again_within_a_minute() {
    let mut known = Known::default();
    known.set(Image::There);
    for (seconds, is_settled) in [(39, true), (1, false)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(known.is_settled(&requirement("a", Wanted::Auto, Pull::Missing)), is_settled);
    }
}

#[tokio::test(start_paused = true)]
async fn pauses_between_failed_pulls_grow_until_the_service_changes() {
    let (mut known, requirement) = (Known::default(), requirement("a", Wanted::Auto, Pull::Missing));
    for pause in [15, 30, 60, 120, 240, 480, 900, 900] {
        known.fail("denied".to_owned(), requirement.declared);
        tokio::time::advance(Duration::from_secs(pause - 1)).await;
        assert!(known.backoff(&requirement).is_some(), "{pause}");
        assert!(known.backoff(&RequiredImage { declared: Revision(2), ..requirement.clone() }).is_none());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(known.backoff(&requirement).is_none(), "{pause}");
    }
}

fn digest() -> String {
    format!("sha256:{}", "a".repeat(64))
}

#[tokio::test]
async fn a_digest_that_the_registry_does_not_serve_is_not_pinned() {
    let engine = Engine::find_at(Docker::start().1.sockets, Wanted::Docker).await.unwrap();
    assert_eq!(resolve(engine, "pushed", &Login::Anonymous, true).await, Some(digest()));
}

#[test]
fn only_digests_of_the_same_repository_count() {
    for (listed, repository, counts) in [
        ("redis", "docker.io/library/redis", true),
        ("docker.io/library/redis", "redis", true),
        ("example.org/redis", "example.org/redis", true),
        ("redis", "example.org/redis", false),
        ("example.org/myredis", "redis", false),
    ] {
        let image = serde_json::json!({ "RepoDigests": [format!("{listed}@{}", digest())] });
        assert_eq!(digests_of(&image, repository).len(), usize::from(counts), "{listed} {repository}");
    }
}

#[test]
fn image_name_splits_into_repository_and_tag() {
    for (name, parts) in [
        ("redis", ("redis", "latest")),
        ("redis:7", ("redis", "7")),
        ("10.0.0.1:5000/redis", ("10.0.0.1:5000/redis", "latest")),
        ("10.0.0.1:5000/redis:7", ("10.0.0.1:5000/redis", "7")),
        ("redis@sha256:ab", ("redis@sha256:ab", "")),
    ] {
        assert_eq!(repository_and_tag(name), parts);
    }
}

#[test]
fn pull_errors_are_truncated_and_never_look_like_progress() {
    assert_eq!(short_reason(&"disk full:\n  100%"), "disk full: 100");
    assert_eq!(short_reason(&"x".repeat(999)).len(), WHY_CHARS_MAX);
}

#[tokio::test]
async fn image_status_is_cached() {
    let images = Images::new(Arc::default(), NOWHERE);
    let requirement = |pull, declared| RequiredImage {
        declared: Revision(declared),
        ..requirement("a", Wanted::Podman, pull)
    };
    images.edit("a", |known| known.set(Image::Fetched(30)));
    assert_eq!(
        images.missing(&[("a".to_owned(), requirement(Pull::Missing, 1))].into()).await,
        lacks(&["a 30%"])
    );
    let known = images.edit("a", |known| {
        known.set(Image::There);
        known.fetched_for = Some(Revision(1));
    });
    assert!(known.is_settled(&requirement(Pull::Always, 1)));
    assert!(!known.is_settled(&requirement(Pull::Always, 2)), "each new spec pulls the image again");
    assert!(known.is_settled(&requirement(Pull::Missing, 2)));
    assert!(images.missing(&BTreeMap::new()).await.is_empty());
    assert!(images.with(|known| known.is_empty()), "nobody needs it any more");
}
