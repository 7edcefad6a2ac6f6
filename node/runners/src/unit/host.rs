//! The interaction of a unit's runner with the host's systemd: required mounts, and notices in the journal.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use muster_unit_ocf::unit::{RunPlan, mount_units};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

const JOURNAL: &str = "/run/systemd/journal/socket";
/// The syslog priority `notice`.
const PRIORITY: u8 = 5;

/// Fails if systemd would have to mount a file system for the unit first. The program would use the directory below it.
pub(super) fn check_mounts(work: &RunPlan) -> Result<(), String> {
    let is_mounted = |point: &Path| {
        statx(CWD, point, AtFlags::empty(), StatxFlags::empty())
            .is_ok_and(|file| file.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    };
    for path in &work.required_mounts {
        if let Some(point) = mount_units::configured(Path::new(path)).iter().find(|point| !is_mounted(point))
        {
            return Err(format!(
                "RequiresMountsFor={path}: {} is not mounted; mount it on this host, or list it in the task's mounts",
                point.display()
            ));
        }
    }
    Ok(())
}

/// Records in the unit's journal that Muster has started or stopped it. `systemctl status` and `journalctl -u` show the
/// entry, because it comes from root and names the unit as its object.
pub(super) fn notice(unit: &str, event: &str) {
    let Ok(service) = std::env::var("MUSTER_SERVICE") else { return };
    let Ok(index) = std::env::var("MUSTER_INSTANCE") else { return };

    let unit = unit.replace('\n', " ");
    let entry = format!(
        "OBJECT_SYSTEMD_UNIT={unit}\nSYSLOG_IDENTIFIER=muster\nPRIORITY={PRIORITY}\nMESSAGE=Muster {event} {unit} as \
         {service}/{index}. Do not start it with systemctl; see 'musterctl service show {service}'.\n"
    );

    // A host may have no journal, and a stalled one must not delay the unit.
    let _lost = UnixDatagram::unbound().and_then(|socket| {
        socket.set_nonblocking(true)?;
        socket.send_to(entry.as_bytes(), JOURNAL)
    });
}
