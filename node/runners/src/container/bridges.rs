//! Keeps the MAC addresses of Podman's bridges constant.
//!
//! Unless udev or Podman has set its address, a bridge takes the lowest one of its ports. The start or the exit of one container
//! can then disconnect all others until their ARP entries expire, after about 30 s.

use std::fs;
use std::path::Path;

use nix::ifaddrs::getifaddrs;

use crate::vip::set_mac_address;

const DEVICES: &str = "/sys/class/net";
const NAME_PREFIX: &str = "podman";
const DEFAULT_BRIDGE: &str = "podman0";
/// `NET_ADDR_SET`.
const FIXED_ADDRESS: &str = "3";

/// Whether a further container could change the address of the default bridge while others use it.
pub(super) fn is_default_unstable() -> bool {
    let ports = Path::new(DEVICES).join(DEFAULT_BRIDGE).join("brif");
    !has_fixed_address(DEFAULT_BRIDGE) && fs::read_dir(ports).is_ok_and(|mut ports| ports.next().is_some())
}

/// Gives each bridge its present address permanently.
pub(super) fn keep_addresses() {
    let bridges = getifaddrs().into_iter().flatten().filter(|it| it.interface_name.starts_with(NAME_PREFIX));
    for bridge in bridges.filter(|it| !has_fixed_address(&it.interface_name)) {
        let Some(link) = bridge.address.as_ref().and_then(|address| address.as_link_addr()) else { continue };
        if let Ok(index) = u32::try_from(link.ifindex())
            && let Some(address) = link.addr()
        {
            // Podman removes a bridge with its last container, and the next start tries again.
            let _may_be_gone = set_mac_address(index, &address);
        }
    }
}

fn has_fixed_address(bridge: &str) -> bool {
    let path = Path::new(DEVICES).join(bridge).join("addr_assign_type");
    fs::read_to_string(path).is_ok_and(|kind| kind.trim() == FIXED_ADDRESS)
}
