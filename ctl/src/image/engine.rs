//! Drives the container engine of this computer.

use std::fmt;
use std::process::Stdio;

use muster_core::state::image::{PUSHED_PREFIX, repository_and_tag};
use muster_import::Build;
use tokio::process::Child;

use super::program::{local, query, start};

const ENGINES: [Engine; 2] = [Engine("docker"), Engine("podman")];

/// The command of an engine.
#[derive(Clone, Copy)]
pub struct Engine(&'static str);

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// An image of that engine.
pub struct Image {
    id: String,
    /// The name under which it travels.
    pub pushed_name: String,
    /// As engines name it, such as `amd64`.
    pub architecture: String,
    pub bytes: u64,
}

/// The name that engines have for the output of `uname -m`.
pub fn architecture_of(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

impl Engine {
    /// The first engine that responds.
    pub async fn find() -> Result<Self, String> {
        let mut causes = Vec::new();
        for engine in ENGINES {
            match query(local(engine.0).arg("version")).await {
                Ok(_) => return Ok(engine),
                Err(why) => causes.push(format!("{engine}: {why}")),
            }
        }
        Err(format!("a build needs Docker or Podman on this computer ({})", causes.join("; ")))
    }

    /// The first engine that has an image.
    pub async fn with_image(name: &str) -> Result<(Self, Image), String> {
        if name.contains('@') {
            return Err(format!(
                "{name} has a digest, which only a registry can serve; name the image by a tag"
            ));
        }
        let mut causes = Vec::new();
        for engine in ENGINES {
            match engine.inspect(name).await {
                Ok(image) => return Ok((engine, image)),
                Err(why) => causes.push(format!("{engine}: {why}")),
            }
        }
        Err(format!("this computer has no image {name} ({}); build or pull it first", causes.join("; ")))
    }

    async fn inspect(self, name: &str) -> Result<Image, String> {
        let format = "--format={{.Id}} {{.Architecture}} {{.Size}}";
        let output = query(local(self.0).args(["image", "inspect", format, "--", name])).await?;
        let [id, architecture, bytes] = output.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(format!("unexpected output: {output}"));
        };

        let base = repository_and_tag(name).0.rsplit('/').next().unwrap_or_default();
        Ok(Image {
            id: id.to_owned(),
            pushed_name: format!("{PUSHED_PREFIX}{base}:{:.12}", id.trim_start_matches("sha256:")),
            architecture: architecture.to_owned(),
            bytes: bytes.parse().unwrap_or_default(),
        })
    }

    /// Gives an image the name under which it travels.
    pub async fn tag(self, image: &Image) -> Result<(), String> {
        let tagged = query(local(self.0).args(["tag", &image.id, &image.pushed_name])).await;
        tagged.map(drop).map_err(|why| format!("cannot tag {}: {why}", image.pushed_name))
    }

    /// The engine's output goes to stderr, and Ctrl-C is the only time limit.
    pub async fn build(self, build: &Build, architecture: &str) -> Result<Image, String> {
        let mut command = local(self.0);
        // An attestation has the time of the build, so each one would be a new image.
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        command.arg("build").arg(format!("--tag={}", build.image)).args(&build.options);
        if architecture != architecture_of(std::env::consts::ARCH) {
            command.arg(format!("--platform=linux/{architecture}"));
        }

        command.arg("--").arg(&build.context).stdin(Stdio::null()).stdout(std::io::stderr());
        let status = command.status().await.map_err(|error| format!("cannot run {self}: {error}"))?;
        if !status.success() {
            return Err(format!(
                "the build of {} has failed, so nothing was changed; see the output above",
                build.image
            ));
        }
        self.inspect(&build.image).await
    }

    /// Starts writing an image to the child's stdout.
    pub fn save(self, image: &Image) -> Result<Child, String> {
        start(local(self.0).args(["save", &image.pushed_name]), Stdio::null())
    }
}
