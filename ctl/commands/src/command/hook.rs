//! `hook add`, `hook list`, `hook show`, `hook remove` and `hook test`.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use muster_core::state::hook::MAX_HOOK_BYTES;
use muster_proto::v1 as pb;
use muster_proto::v1::hook_config::Target;
use muster_view::hook::{HookList, HookTest};

use super::Run;
use crate::cli::hook::{AddHookArgs, HookVerb};
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::local;
use crate::run::{TIMEOUT, find_named};
use crate::{console, time_format};

/// Runs a subcommand of `hook`.
///
/// # Errors
/// If a call fails, or the CA file cannot be read.
pub async fn hook(run: &mut Run, verb: HookVerb) -> Result<Exit, Failure> {
    match verb {
        HookVerb::Add(args) => add(run, args).await?,
        HookVerb::List => {
            let hooks = list(run).await?;
            run.out.show(&hooks)?;
        }
        HookVerb::Show { name } => {
            let hooks = list(run).await?;
            run.out.show(find_named(ObjectKind::Hook, &name, &hooks.hooks, |hook| &hook.name)?)?;
        }
        HookVerb::Remove { name } => {
            let request = pb::RemoveHookRequest { name: name.clone(), ..Default::default() };
            let reply = run.client.remove_hook(request).await?;
            run.acted(reply, &name, "")?;
        }
        HookVerb::Test { name } => return test(run, name).await,
    }
    Ok(Exit::Done)
}

async fn list(run: &mut Run) -> Result<HookList, Failure> {
    Ok(run.client.list_hooks(pb::ListHooksRequest { stale: run.stale }).await?.into())
}

async fn add(run: &mut Run, args: AddHookArgs) -> Result<(), Failure> {
    let target = match args.url.zip(args.secret) {
        Some((url, secret)) => {
            let ca_pem = args.ca_file.as_deref().map(read_ca_file).transpose()?;
            Target::Webhook(pb::HookWebhook { url, secret, ca_pem })
        }
        None => Target::Command(pb::HookProgram { arguments: args.command }),
    };
    let config = pb::HookConfig {
        name: args.name.clone(),
        target: Some(target),
        events: args.events,
        services: args.services,
        timeout_ms: time_format::as_ms(args.delivery_timeout),
        retry_for_ms: time_format::as_ms(args.retry_for),
    };
    let reply =
        run.client.put_hook(pb::PutHookRequest { config: Some(config), ..Default::default() }).await?;
    run.acted(reply, &args.name, "")
}

fn read_ca_file(path: &Path) -> Result<String, Failure> {
    let unusable = |why: String| Failure::Usage(format!("cannot use the CA file {}: {why}", path.display()));
    let reader: Box<dyn Read> = if path == Path::new("-") {
        console::input()
    } else {
        Box::new(local::open(path).map_err(|error| unusable(error.to_string()))?)
    };
    let mut pem = Vec::new();
    let limit = u64::try_from(MAX_HOOK_BYTES + 1).unwrap_or(u64::MAX);
    reader.take(limit).read_to_end(&mut pem).map_err(|error| unusable(error.to_string()))?;
    if pem.len() > MAX_HOOK_BYTES {
        let kib = MAX_HOOK_BYTES / 1024;
        return Err(unusable(format!("it is larger than {kib} KiB; include only the receiver's CA")));
    }
    String::from_utf8(pem).map_err(|_| unusable("it is not in PEM format".to_owned()))
}

async fn test(run: &mut Run, name: String) -> Result<Exit, Failure> {
    let hooks = list(run).await?;
    // The manual names this code for an unknown hook.
    let hook = find_named(ObjectKind::Hook, &name, &hooks.hooks, |hook| &hook.name).map_err(|failure| {
        Failure::Remote {
            code: "MU1005".to_owned(),
            message: failure.to_string(),
            hint: failure.hint(),
            exit: failure.exit(),
            reason: None,
        }
    })?;
    run.wait_at_most(TIMEOUT.saturating_add(Duration::from_millis(hook.delivery_timeout_ms)));
    let limit = time_format::limit(hook.delivery_timeout_ms);
    run.out.note(&format!("sending a test event to {} (time limit {limit})", hook.target));
    let reply = run.client.test_hook(pb::TestHookRequest { name: name.clone() }).await?;
    let test = HookTest::new(name, reply);
    run.out.show(&test)?;
    Ok(if test.delivered { Exit::Done } else { Exit::Failed })
}
