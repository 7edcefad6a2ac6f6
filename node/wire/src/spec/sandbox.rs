//! The sandbox of an `exec` task.

use muster_core::spec::SandboxSpec;
use muster_proto::v1;

pub(super) fn sandbox_to_proto(sandbox: SandboxSpec) -> v1::SandboxSpec {
    v1::SandboxSpec {
        no_new_privileges: sandbox.no_new_privileges,
        capability_bounding_set: sandbox.capability_bounding_set.map(|entries| v1::SandboxList { entries }),
        ambient_capabilities: sandbox.ambient_capabilities,
        protect_system: sandbox.protect_system,
        protect_home: sandbox.protect_home,
        protect_proc: sandbox.protect_proc,
        proc_subset: sandbox.proc_subset,
        private_users: sandbox.private_users,
        private_tmp: sandbox.private_tmp,
        private_devices: sandbox.private_devices,
        protect_kernel_tunables: sandbox.protect_kernel_tunables,
        protect_kernel_modules: sandbox.protect_kernel_modules,
        protect_kernel_logs: sandbox.protect_kernel_logs,
        protect_control_groups: sandbox.protect_control_groups,
        protect_clock: sandbox.protect_clock,
        protect_hostname: sandbox.protect_hostname,
        read_write_paths: sandbox.read_write_paths,
        read_only_paths: sandbox.read_only_paths,
        inaccessible_paths: sandbox.inaccessible_paths,
        exec_paths: sandbox.exec_paths,
        no_exec_paths: sandbox.no_exec_paths,
        bind_paths: sandbox.bind_paths,
        bind_read_only_paths: sandbox.bind_read_only_paths,
        restrict_address_families: sandbox
            .restrict_address_families
            .map(|entries| v1::SandboxList { entries }),
        restrict_namespaces: sandbox.restrict_namespaces,
        restrict_realtime: sandbox.restrict_realtime,
        restrict_suid_sgid: sandbox.restrict_suid_sgid,
        lock_personality: sandbox.lock_personality,
        memory_deny_write_execute: sandbox.memory_deny_write_execute,
        system_call_filter: sandbox.system_call_filter,
        system_call_error_number: sandbox.system_call_error_number,
        system_call_architectures: sandbox.system_call_architectures,
    }
}

pub(super) fn sandbox_from_proto(sandbox: v1::SandboxSpec) -> SandboxSpec {
    SandboxSpec {
        no_new_privileges: sandbox.no_new_privileges,
        capability_bounding_set: sandbox.capability_bounding_set.map(|list| list.entries),
        ambient_capabilities: sandbox.ambient_capabilities,
        protect_system: sandbox.protect_system,
        protect_home: sandbox.protect_home,
        protect_proc: sandbox.protect_proc,
        proc_subset: sandbox.proc_subset,
        private_users: sandbox.private_users,
        private_tmp: sandbox.private_tmp,
        private_devices: sandbox.private_devices,
        protect_kernel_tunables: sandbox.protect_kernel_tunables,
        protect_kernel_modules: sandbox.protect_kernel_modules,
        protect_kernel_logs: sandbox.protect_kernel_logs,
        protect_control_groups: sandbox.protect_control_groups,
        protect_clock: sandbox.protect_clock,
        protect_hostname: sandbox.protect_hostname,
        read_write_paths: sandbox.read_write_paths,
        read_only_paths: sandbox.read_only_paths,
        inaccessible_paths: sandbox.inaccessible_paths,
        exec_paths: sandbox.exec_paths,
        no_exec_paths: sandbox.no_exec_paths,
        bind_paths: sandbox.bind_paths,
        bind_read_only_paths: sandbox.bind_read_only_paths,
        restrict_address_families: sandbox.restrict_address_families.map(|list| list.entries),
        restrict_namespaces: sandbox.restrict_namespaces,
        restrict_realtime: sandbox.restrict_realtime,
        restrict_suid_sgid: sandbox.restrict_suid_sgid,
        lock_personality: sandbox.lock_personality,
        memory_deny_write_execute: sandbox.memory_deny_write_execute,
        system_call_filter: sandbox.system_call_filter,
        system_call_error_number: sandbox.system_call_error_number,
        system_call_architectures: sandbox.system_call_architectures,
    }
}
