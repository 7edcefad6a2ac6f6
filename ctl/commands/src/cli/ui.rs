//! Arguments of `ui`.

use std::net::SocketAddr;

use clap::Args;

/// `ui`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl ui                                      serve the dashboard and open it in a browser
  musterctl ui --read-only                          limit it to the viewer role
  musterctl ui --listen 127.0.0.1:7422 --no-open    use a fixed port, for example for an SSH tunnel
  musterctl ui --link                               log in to the dashboard of an agent that has ui.listen

A link can be used once, within one minute. For another link, press Enter or send SIGUSR1.")]
pub struct UiArgs {
    /// Loopback address to serve on; port 0 chooses a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0", conflicts_with = "link")]
    pub listen: SocketAddr,
    /// Limit the login to the viewer role
    #[arg(long)]
    pub read_only: bool,
    /// Do not open a browser
    #[arg(long)]
    pub no_open: bool,
    /// Print a link to the dashboard of an agent, and exit
    #[arg(long)]
    pub link: bool,
}
