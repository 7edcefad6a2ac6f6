//! `image push`, and the builds of a Compose project: copies images to the hosts over SSH.
//!
//! Each image travels under a name with its ID, so a host that has that name is skipped, and a new build is a new version.

mod engine;
mod host;
mod program;

use futures::future::join_all;
use muster_commands::context::Endpoint;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::progress::Progress;
use muster_import::Build;
use muster_view::outcome::{Outcome, Outcomes};

use engine::{Engine, Image};
use host::Host;

fn failed(message: String) -> Failure {
    Failure::Ended { message, hint: None }
}

/// The hosts that have a container engine.
struct Hosts {
    reached: Vec<Host>,
    /// Whether a host did not respond, or did not get an image.
    has_failures: bool,
    out: Printer,
}

impl Hosts {
    async fn survey(endpoints: &[Endpoint], out: Printer) -> Result<Self, Failure> {
        if !endpoints.iter().any(host::has_shell) {
            return Err(Failure::Ended {
                message: "images are copied over SSH, but the context has no ssh:// endpoint".to_owned(),
                hint: Some("use the context of 'musterctl setup', or a registry".to_owned()),
            });
        }

        let mut hosts = Self { reached: Vec::new(), has_failures: false, out };
        for result in join_all(endpoints.iter().filter(|it| host::has_shell(it)).map(Host::survey)).await {
            match result {
                Ok(host) => hosts.reached.extend(host),
                Err(why) => hosts.fail(&why),
            }
        }
        if hosts.reached.is_empty() {
            return Err(Failure::Ended {
                message: "no host with Docker or Podman was reached".to_owned(),
                hint: Some("install one with 'musterctl setup --with docker'".to_owned()),
            });
        }
        Ok(hosts)
    }

    fn fail(&mut self, why: &str) {
        self.out.warn(&format!("{why}; services do not move there until this command has been repeated"));
        self.has_failures = true;
    }

    /// Copies an image to each host that lacks it. `alias` is a further name for it. Returns whether any host lacked it.
    async fn push(&mut self, engine: Engine, image: &Image, alias: Option<&str>) -> Result<bool, Failure> {
        let shown = alias.unwrap_or(&image.pushed_name);
        let (suitable, others): (Vec<Host>, Vec<Host>) =
            self.reached.iter().cloned().partition(|host| host.architecture == image.architecture);
        if suitable.is_empty()
            && let Some(other) = others.first()
        {
            return Err(Failure::Ended {
                message: format!(
                    "{shown} is built for {}, but the hosts need {}",
                    image.architecture, other.architecture
                ),
                hint: Some(format!("build it with --platform linux/{}", other.architecture)),
            });
        }
        for host in others {
            self.fail(&format!(
                "{host} needs an image for {}, not for {}",
                host.architecture, image.architecture
            ));
        }

        let out = self.out;
        let progress = Progress::new(out.draws_progress());
        let results =
            join_all(suitable.iter().map(|host| host.receive(engine, image, alias, &progress, out))).await;
        drop(progress);
        results.iter().filter_map(|result| result.as_ref().err()).for_each(|why| self.fail(why));
        if results.iter().all(Result::is_err) {
            return Err(failed(format!("no host has received {shown}")));
        }
        Ok(results.contains(&Ok(true)))
    }
}

/// `image push`.
pub async fn push(names: &[String], endpoints: &[Endpoint], out: Printer) -> Result<Exit, Failure> {
    let mut images = Vec::new();
    for name in names {
        images.push(Engine::with_image(name).await.map_err(failed)?);
    }

    let mut hosts = Hosts::survey(endpoints, out).await?;
    let mut outcomes = Vec::new();
    for (name, (engine, image)) in names.iter().zip(images) {
        engine.tag(&image).await.map_err(failed)?;
        let changed = hosts.push(engine, &image, Some(name)).await?;
        let message = format!("the hosts have {name}, also as {}", image.pushed_name);
        outcomes.push(Outcome { revision: 0, changed, message, warnings: Vec::new(), subject: name.clone() });
    }
    out.show_outcome(&Outcomes(outcomes))?;
    Ok(if hosts.has_failures { Exit::Attention } else { Exit::Done })
}

/// Builds images for the hosts' architecture, and copies them. Returns their names on the hosts.
pub async fn build_and_push(
    builds: &[Build],
    endpoints: &[Endpoint],
    out: Printer,
) -> Result<Vec<String>, Failure> {
    if builds.is_empty() {
        return Ok(Vec::new());
    }
    let engine = Engine::find().await.map_err(failed)?;
    let mut hosts = Hosts::survey(endpoints, out).await?;
    let architecture = hosts.reached.first().map(|host| host.architecture.clone()).unwrap_or_default();

    let mut images = Vec::new();
    for build in builds {
        out.note(&format!("building {} with {engine}", build.image));
        images.push(engine.build(build, &architecture).await.map_err(failed)?);
    }
    for image in &images {
        engine.tag(image).await.map_err(failed)?;
        hosts.push(engine, image, None).await?;
    }
    Ok(images.into_iter().map(|image| image.pushed_name).collect())
}
