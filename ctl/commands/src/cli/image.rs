//! Arguments of `image …`.

use clap::Subcommand;

/// `image …`
#[derive(Debug, Subcommand)]
pub enum ImageVerb {
    /// Copy local images to the hosts over SSH, without a registry (exit status: 2 if a host was not reached)
    #[command(
        after_help = "The images come from Docker or Podman on this computer, and go to the SSH endpoints of the context.
A host that has an image is skipped. 'service apply' pushes the images that a Compose file builds.

Example:
  docker build --tag shop:1.4 . && musterctl image push shop:1.4"
    )]
    Push {
        /// Image names
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
}
