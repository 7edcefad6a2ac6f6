//! Images, before an engine that does what their names say.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use muster_core::command::Command;
use muster_core::spec::Driver;
use muster_core::spec::driver::container::ContainerSpec;
use muster_core::spec::selector::{Requirement, Test};
use muster_core::time::Stamp;

use super::*;
use crate::fixture;

const NOWHERE: Sockets = Sockets { podman: "/nonexistent", docker: "/nonexistent" };

/// Docker. It has the images that are `old`, and fetches those that are not `unknown`.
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
            ["images", "create?fromImage", name, ..] if name.contains("unknown") => {
                r#"{"error":"manifest unknown"}"#.into_response()
            }
            ["images", "create?fromImage", name, ..] => {
                self.fetched.lock().unwrap().push(name.to_owned());
                let told =
                    |come| serde_json::json!({"id": "a", "progressDetail": {"current": come, "total": 100}});
                let lines = [5, 30, 35, 10, 100].map(|come| Ok::<_, Infallible>(format!("{}\n", told(come))));
                Body::from_stream(futures::stream::iter(lines)).into_response()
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

fn wish(engine: Wanted, pull: Pull) -> Wish {
    Wish { engine, pull, declared: Revision(1), is_told: false }
}

fn lacks(told: &[&str]) -> BTreeSet<HostPath> {
    told.iter().map(|told| HostPath::Image((*told).to_owned())).collect()
}

#[tokio::test]
async fn an_image_is_fetched_as_its_service_says() {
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
        let wishes = [(name.to_owned(), wish(Wanted::Auto, pull))].into();
        if images.missing(&wishes).await == lacks(&[&format!("{name} 0%")]) {
            tokio::time::timeout(Duration::from_secs(20), images.news.notified()).await.expect("it ends");
        }
        let found = (images.missing(&wishes).await, docker.fetches(name));
        assert_eq!(found, (lacks(missing), fetches), "{name}, {pull:?}");
    }
}

#[tokio::test]
async fn progress_is_told_when_it_has_grown() {
    let engine = Engine::find_at(Docker::start().1.sockets, Wanted::Docker).await.unwrap();
    let told = Mutex::new(Vec::new());
    pull(engine, "new", |percent| told.lock().unwrap().push(percent)).await.unwrap();
    assert_eq!(told.into_inner().unwrap(), [30, 90]);
}

#[tokio::test]
async fn an_engine_that_hangs_is_waited_for_once_and_says_nothing_of_the_other() {
    let (docker, images) = Docker::start();
    let wishes = [("hangs", Wanted::Docker), ("old", Wanted::Docker), ("older", Wanted::Podman)];
    let wishes = wishes.map(|(name, engine)| (name.to_owned(), wish(engine, Pull::Missing))).into();
    let time_passes = async {
        docker.hangs.notified().await;
        tokio::time::pause();
        tokio::time::advance(LOOK_TIME).await;
        tokio::time::resume();
    };
    let silent = |name| format!("{name} Docker does not answer: a look at an image took longer than 5 s");
    let missing =
        lacks(&[&silent("hangs"), &silent("old"), "older no container engine listens on this host"]);
    assert_eq!(tokio::join!(images.missing(&wishes), time_passes).0, missing);
}

#[test]
fn the_newest_declaration_says_how_an_image_gets_here() {
    let mut state = fixture::newest();
    let (node, session) = (NodeId(1), fixture::open_session(&mut state));
    let [_, declared, _] = [("b", "redis"), ("a", "redis"), ("elsewhere", "nginx")].map(|(name, image)| {
        let mut service = fixture::service(name);
        service.tasks[0].driver =
            Driver::Container(ContainerSpec { image: image.into(), ..Default::default() }.into());
        if name == "elsewhere" {
            service.placement.require.push(Requirement { label: "gpu".into(), test: Test::Has });
        }
        fixture::write(
            &mut state,
            Stamp(0),
            Command::PutServices { services: vec![service], if_revision: None },
        )
    });
    let cases: [(_, &[&str], _); 3] =
        [(Revision(1), &[], false), (declared, &["redis 10%"], false), (declared, &["nginx"], true)];
    for (looked, missing, is_told) in cases {
        fixture::write(
            &mut state,
            Stamp(0),
            Command::NotePaths { node, session, missing: lacks(missing), looked },
        );
        let wish = Wish { declared, is_told, ..wish(Wanted::Auto, Pull::Missing) };
        assert_eq!(wishes(&state, node), [("redis".to_owned(), wish)].into());
    }
}

#[tokio::test(start_paused = true)]
async fn an_image_is_looked_for_again_after_a_minute() {
    let images = Images::new(Arc::default(), NOWHERE);
    images.note("a", Image::There, None);
    for (seconds, known) in [(59, Some(Image::There)), (1, None)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        assert_eq!(images.settled("a", wish(Wanted::Auto, Pull::Missing)), known);
    }
}

#[test]
fn one_tag_is_fetched() {
    for (name, parts) in [
        ("redis", ("redis", "latest")),
        ("redis:7", ("redis", "7")),
        ("10.0.0.1:5000/redis", ("10.0.0.1:5000/redis", "latest")),
        ("10.0.0.1:5000/redis:7", ("10.0.0.1:5000/redis", "7")),
        ("redis@sha256:ab", ("redis@sha256:ab", "")),
    ] {
        assert_eq!(image_and_tag(name), parts);
    }
}

#[test]
fn reasons_are_short_and_no_progress() {
    assert_eq!(said(&"disk full:\n  100%"), "disk full: 100");
    assert_eq!(said(&"x".repeat(999)).len(), WHY_CHARS_MAX);
}

#[tokio::test]
async fn what_is_known_holds_for_a_while() {
    let images = Images::new(Arc::default(), NOWHERE);
    let wish = |pull, declared| {
        let (engine, declared) = (Wanted::Podman, Revision(declared));
        Wish { engine, pull, declared, is_told: false }
    };
    assert_eq!(images.settled("a", wish(Pull::Missing, 1)), None);
    images.note("a", Image::Fetched(30), None);
    let fetched: BTreeSet<_> = images.missing(&[("a".to_owned(), wish(Pull::Missing, 1))].into()).await;
    assert_eq!(fetched, [HostPath::Image("a 30%".to_owned())].into());
    images.note("a", Image::There, Some(Revision(1)));
    assert_eq!(images.settled("a", wish(Pull::Always, 1)), Some(Image::There));
    assert_eq!(images.settled("a", wish(Pull::Always, 2)), None, "each declaration has it fetched anew");
    assert_eq!(images.settled("a", wish(Pull::Missing, 2)), Some(Image::There));
    assert!(images.missing(&BTreeMap::new()).await.is_empty());
    assert_eq!(images.settled("a", wish(Pull::Missing, 2)), None, "nobody needs it any more");
}
