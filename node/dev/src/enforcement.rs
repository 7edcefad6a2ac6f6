//! Adapts the demonstration services to the enforcement that this machine allows.

use muster_core::spec::Enforcement;
use muster_proto::v1::ClusterStatus;

/// The enforcement that every node provides.
pub(super) fn of_cluster(status: &ClusterStatus) -> Enforcement {
    let is_weak = status.nodes.iter().any(|node| node.enforcement == Enforcement::User.as_str());
    if is_weak { Enforcement::User } else { Enforcement::Kernel }
}

/// Explains the enforcement to the user.
pub(super) fn describe(enforcement: Enforcement) -> &'static str {
    match enforcement {
        Enforcement::Kernel => {
            "Enforcement: kernel. The kernel freezes or kills an exclusive service before its host's lease expires."
        }
        Enforcement::User => {
            "Enforcement: user. This user cannot create namespaces, so Muster's guard process, not the kernel, kills an exclusive\n\
             service before its host's lease expires. Your own exclusive services need enforcement = \"user\" here.\n\
             For kernel enforcement, run as root or allow unprivileged user namespaces."
        }
    }
}

/// The line that a service file needs, if any.
pub(super) fn setting(enforcement: Enforcement) -> &'static str {
    match enforcement {
        Enforcement::Kernel => "",
        Enforcement::User => "enforcement = \"user\"\n",
    }
}
