//! `backup enable` (B1, B2): tests the store, saves the kit, and only then changes the cluster.

use muster_backup::Kit;
use muster_core::repository::{Location, Redacted};
use muster_proto::v1 as pb;
use muster_view::data_backup::ServiceBackup;
use muster_view::outcome::Outcome;
use muster_view::state::BackupCondition;

use super::kit::KitFile;
use crate::cli::backup::EnableArgs;
use crate::command::{Run, listed};
use crate::failure::Failure;
use crate::wait::backups::{self, FirstBackups, STORE_TIME};

pub(super) async fn enable(run: &mut Run, args: &EnableArgs) -> Result<(), Failure> {
    let previous = run.client.data_backups(false).await?.repository;
    let cluster = run.client.get_status(false).await?.id;
    let file = KitFile::prepare(args, &cluster, run.out)?;
    let url = &file.kit.location.url;
    let request = request(&file.kit);

    run.out.note(&format!("testing {url} from every host"));
    run.wait_at_most(STORE_TIME);
    run.client.enable_backups(pb::EnableBackupsRequest { check_only: true, ..request.clone() }).await?;
    if let Some(old) = previous.filter(|old| old.url != *url || old.recipient != request.recipient) {
        run.confirm(format!(
            "the cluster will no longer list or expire its backups in {}, and only their own kit can restore them",
            old.url
        ))?;
    }
    if file.save()? {
        let path = args.kit.display();
        run.out.note(&format!("wrote the recovery kit {path}; keep it secret and outside the cluster, because it cannot be replaced"));
    }

    run.wait_at_most(STORE_TIME);
    let reply = run.client.enable_backups(request).await?;
    let mut message = format!("backups to {url} are enabled");
    let now = if args.detach {
        message.push_str("; 'musterctl backup status' shows their progress");
        run.client.data_backups(false).await?
    } else {
        let mut first = FirstBackups::default();
        let (now, _) = backups::until(run, |now, status, time| first.evaluate(now, status, time)).await?;
        let tested = now.services.iter().filter(|it| it.condition == BackupCondition::Ok);
        let tested: Vec<String> = tested.map(|it| it.service.clone()).collect();
        message.push_str("; the cluster state is saved");
        if !tested.is_empty() {
            message.push_str(&format!(", and {} passed a restore test", listed(&tested)));
        }
        now
    };
    let mut outcome = Outcome { message, ..Outcome::new(reply, "cluster", "") };
    outcome.warnings.extend(now.services.iter().filter_map(|service| omission(service, args.detach)));
    run.print_outcomes(vec![outcome])
}

fn request(kit: &Kit) -> pb::EnableBackupsRequest {
    let secret = |text: &Redacted| Some(pb::SecretText { text: text.0.clone() });
    let Location { url, region, ca } = kit.location.clone();
    let access_key = secret(&kit.access_key);
    let secret_key = secret(&kit.secret_key);
    pb::EnableBackupsRequest {
        store: Some(pb::StoreSettings { url, region, ca, access_key, secret_key }),
        recipient: kit.recipient().to_owned(),
        state_password: secret(&kit.state_password),
        ..Default::default()
    }
}

/// Names a service whose data is not in the repository.
fn omission(service: &ServiceBackup, is_detached: bool) -> Option<String> {
    let cause = match service.condition {
        _ if backups::has_own_archive(service) => "it has its own archive_command",
        BackupCondition::Disabled => "it has backup = false",
        BackupCondition::Uncovered => service.reason.as_deref()?,
        BackupCondition::Pending if !is_detached => "its first backup waits until it runs",
        _ => return None,
    };
    Some(format!("service {} is not covered: {cause}", service.service))
}
