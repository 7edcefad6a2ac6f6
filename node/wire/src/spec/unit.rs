//! The driver `unit`.

use muster_core::spec::UnitSpec;
use muster_proto::v1;

pub(super) fn unit_to_proto(unit: &UnitSpec) -> v1::UnitSpec {
    v1::UnitSpec { name: unit.name().to_owned(), without_sandbox: !unit.sandbox }
}

pub(super) fn unit_from_proto(unit: v1::UnitSpec) -> UnitSpec {
    UnitSpec::new(unit.name).with_sandbox(!unit.without_sandbox)
}
