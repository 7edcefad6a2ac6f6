//! The driver `vip`.

use muster_core::spec::VipSpec;
use muster_proto::v1;

use crate::error::DecodeError;

pub(super) fn vip_to_proto(vip: &VipSpec) -> v1::VipSpec {
    v1::VipSpec { address: vip.address.to_string(), interface: vip.interface.clone(), ..Default::default() }
}

pub(super) fn vip_from_proto(vip: v1::VipSpec) -> Result<VipSpec, DecodeError> {
    let address = vip.address.parse().map_err(|_| DecodeError::Address { field: "vip.address" })?;
    Ok(VipSpec { address, interface: vip.interface })
}
