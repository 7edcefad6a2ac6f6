//! Runs one command line. The subcommands that an HTTP client must never reach are dispatched only here.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use muster_commands::cli::image::ImageVerb;
use muster_commands::cli::service::ServiceVerb;
use muster_commands::cli::{Cli, Verb};
use muster_commands::client::{WriteState, refused_logins};
use muster_commands::command;
use muster_commands::context::{self, Environment};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;

use crate::{compose, image, local_node, man, relay, service_import, setup, ui};

/// Runs the command. Ctrl-C interrupts it at any point.
pub async fn run(cli: Cli) -> Exit {
    let out = Printer::new(cli.global.output, cli.global.quiet, cli.global.no_color);
    let writes = Rc::new(Cell::new(WriteState::None));
    let mut work = pin!(dispatch(cli, out, Rc::clone(&writes)));
    let result = loop {
        // The command is polled first, so the handler is installed only once it waits for the cluster. While it
        // blocks on stdin or a prompt before that, Ctrl-C keeps its default effect.
        tokio::select! {
            biased;
            result = &mut work => break result,
            Ok(()) = tokio::signal::ctrl_c() => {
                if writes.get() != WriteState::Editing {
                    break Err(Failure::Interrupted(interrupted(writes.get())));
                }
            }
        }
    };
    // Another host has served the command, but this one may block the client after a few more commands.
    if !matches!(result, Err(Failure::LoginRefused { .. } | Failure::NoAgent { .. })) {
        for (endpoint, why) in refused_logins() {
            out.warn(&format!("the login at {endpoint} was not accepted ({why})"));
        }
    }
    result.unwrap_or_else(|failure| {
        out.error(&failure);
        failure.exit()
    })
}

/// Describes the effect of an interruption.
fn interrupted(writes: WriteState) -> &'static str {
    match writes {
        WriteState::None | WriteState::Editing => "nothing was changed",
        WriteState::Sent => {
            "the request was sent but no response has arrived, so it may have been applied; check with 'musterctl status'"
        }
        WriteState::Exec => "the remote command was terminated",
        WriteState::Acknowledged => {
            "the operation continues in the cluster; check its progress with 'musterctl status'"
        }
    }
}

async fn dispatch(cli: Cli, out: Printer, writes: Rc<Cell<WriteState>>) -> Result<Exit, Failure> {
    let project = if let Verb::Service { verb } = &cli.verb { compose::project_files(verb)? } else { None };
    let is_compose = project.is_some();
    if let Some(files) = project
        && matches!(cli.verb, Verb::Service { verb: ServiceVerb::Validate(_) })
    {
        return compose::validate(files, out);
    }

    // These subcommands must work without a usable context.
    if let Some(result) = command::without_cluster(&cli, out) {
        return result;
    }
    if let Verb::Relay { tls } = cli.verb {
        return relay::relay(&cli.global.endpoint, tls);
    }

    let yes = cli.global.yes;
    let given = cli.global.endpoint.clone();
    let context_name = cli.global.context.clone();
    let endpoints =
        || context::target(&given, context_name.as_deref(), &Environment::read()).map(|it| it.endpoints);
    let connect = || command::connect(cli.global, out, writes);

    match cli.verb {
        Verb::Version => out.put(&crate::definition().render_long_version()).map(|()| Exit::Done),
        Verb::Setup(args) => Box::pin(setup::setup(&args, out, yes)).await,
        Verb::Man { directory } => man::write(&directory),
        Verb::Service { verb: ServiceVerb::Import { sources, crontab, compose } } => {
            let node = if sources.iter().any(|source| muster_import::needs_local_node(source)) {
                local_node::name(connect().await.ok()).await
            } else {
                String::new()
            };
            service_import::import(&sources, &crontab, &compose, &node, out)
        }
        Verb::Service { verb } if is_compose => {
            let mut run = connect().await?;
            let deployed = Box::pin(compose::deploy(&mut run, verb, &endpoints()?)).await;
            deployed.map_err(|failure| run.client.with_outcome(failure))
        }
        Verb::Image { verb: ImageVerb::Push { images } } => {
            Box::pin(image::push(&images, &endpoints()?, out)).await
        }
        Verb::Ui(args) => {
            let mut run = connect().await?;
            ui::ui(&mut run, args).await.map_err(|failure| run.client.with_outcome(failure))
        }
        verb => command::with_cluster(&mut connect().await?, verb).await,
    }
}
