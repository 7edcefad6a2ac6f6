//! Lets `muster dev` create its nodes with the code of `muster init` and `muster join`.

use futures::FutureExt;
use futures::future::BoxFuture;

use super::{init, join};
use muster_config::Config;

/// Runs both commands in this process.
pub struct InProcess;

impl muster_dev::Enrollment for InProcess {
    fn init(&self, config: &Config, cluster: &str) -> Result<String, String> {
        init::prepare(config, cluster).map(|made| made.token).map_err(|error| error.to_string())
    }

    fn join<'a>(
        &self,
        config: &'a Config,
        token: &'a str,
        agents: &'a [String],
    ) -> BoxFuture<'a, Result<(), String>> {
        join::join(config, token, agents)
            .map(|joined| joined.map(drop).map_err(|error| error.to_string()))
            .boxed()
    }
}
