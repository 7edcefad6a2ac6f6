//! Compiles and installs the seccomp filters of a sandbox. The kernel runs all filters, and the strictest result applies.

use std::collections::BTreeMap;

use muster_core::spec::SandboxSpec;
use muster_core::spec::driver::sandbox::{Selection, address_family_number};
use nix::errno::Errno;
use nix::libc;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, sock_filter,
};

use super::cannot;
use super::groups::numbers;

/// For each system call, the alternatives under which it matches; without any, it always matches.
type Rules = BTreeMap<i64, Vec<SeccompRule>>;

const NAMESPACES: [i32; 7] = [
    libc::CLONE_NEWCGROUP,
    libc::CLONE_NEWIPC,
    libc::CLONE_NEWNET,
    libc::CLONE_NEWNS,
    libc::CLONE_NEWPID,
    libc::CLONE_NEWUSER,
    libc::CLONE_NEWUTS,
];
/// The system calls that set the mode of a file, with the position of that argument.
const MODE_ARGUMENTS: [(&str, u8); 9] = [
    ("chmod", 1),
    ("fchmod", 1),
    ("fchmodat", 2),
    ("fchmodat2", 2),
    ("mkdir", 1),
    ("mkdirat", 2),
    ("mknod", 1),
    ("mknodat", 2),
    ("creat", 1),
];
const SET_ID_BITS: [i32; 2] = [0o4000, 0o2000];
/// `SCHED_FIFO`, `SCHED_RR` and `SCHED_DEADLINE`.
const REALTIME_POLICIES: [i32; 3] = [1, 2, 6];
const POLICY_MASK: u64 = 0xff;
const SHM_EXEC: i32 = 0o100_000;
/// The highest error number that has a name.
const LAST_ERRNO: i32 = 133;

/// The filters in the order of their installation.
pub(super) fn compile(sandbox: &SandboxSpec) -> Result<Vec<BpfProgram>, String> {
    let mut filters = restrictions(sandbox).map_err(cannot("compile the system call filter"))?;
    filters.extend(system_call_filter(sandbox)?);
    if !filters.is_empty() || sandbox.system_call_architectures.is_some() {
        // Every compiled filter kills a process that uses another architecture's calls, except those of x32.
        let native = program(Rules::new(), SeccompAction::Allow, SeccompAction::KillProcess);
        filters.splice(0..0, [native.map_err(cannot("compile the system call filter"))?, without_x32()]);
    }
    Ok(filters)
}

/// Also sets `no_new_privileges`.
pub(super) fn install(filters: &[BpfProgram]) -> Result<(), String> {
    filters
        .iter()
        .try_for_each(|filter| seccompiler::apply_filter(filter))
        .map_err(cannot("install the system call filter"))
}

fn program(
    rules: Rules,
    otherwise: SeccompAction,
    matched: SeccompAction,
) -> Result<BpfProgram, BackendError> {
    SeccompFilter::new(rules, otherwise, matched, std::env::consts::ARCH.try_into()?)?.try_into()
}

/// The x32 ABI has the architecture of x86-64 and other numbers, which would bypass a deny list.
fn without_x32() -> BpfProgram {
    const LOAD_NUMBER: u16 = 0x20;
    const JUMP_IF_AT_LEAST: u16 = 0x35;
    const RETURN: u16 = 0x06;
    const X32_BIT: u32 = 0x4000_0000;
    let instruction = |code, jf, k| sock_filter { code, jt: 0, jf, k };
    vec![
        instruction(LOAD_NUMBER, 0, 0),
        instruction(JUMP_IF_AT_LEAST, 1, X32_BIT),
        instruction(RETURN, 0, fails_with(libc::ENOSYS).into()),
        instruction(RETURN, 0, SeccompAction::Allow.into()),
    ]
}

fn fails_with(errno: i32) -> SeccompAction {
    SeccompAction::Errno(errno.unsigned_abs())
}

/// A test of an argument: its position, the operator and the value.
type Test = (u8, SeccompCmpOp, i32);

fn has_bits(argument: u8, bits: i32) -> Test {
    (argument, SeccompCmpOp::MaskedEq(bits.cast_unsigned().into()), bits)
}

/// System calls to deny, by the error that they return.
#[derive(Default)]
struct Denials(BTreeMap<i32, Rules>);

impl Denials {
    /// Denies a call or group if all tests hold.
    fn add(
        &mut self,
        errno: i32,
        name: &str,
        tests: impl IntoIterator<Item = Test>,
    ) -> Result<(), BackendError> {
        let condition = |(argument, operator, value): Test| {
            SeccompCondition::new(argument, SeccompCmpArgLen::Dword, operator, value.cast_unsigned().into())
        };
        let conditions = tests.into_iter().map(condition).collect::<Result<Vec<_>, _>>()?;
        let rule = (!conditions.is_empty()).then(|| SeccompRule::new(conditions)).transpose()?;
        for number in numbers(name) {
            self.0.entry(errno).or_default().entry(number).or_default().extend(rule.clone());
        }
        Ok(())
    }

    fn address_families(&mut self, names: &[String]) -> Result<(), BackendError> {
        let families = Selection::of(names, address_family_number);
        let test = |operator: SeccompCmpOp| {
            families.listed.iter().map(move |family| (0, operator.clone(), i32::from(*family)))
        };
        if families.is_inverted {
            return test(SeccompCmpOp::Eq)
                .try_for_each(|test| self.add(libc::EAFNOSUPPORT, "socket", [test]));
        }
        self.add(libc::EAFNOSUPPORT, "socket", test(SeccompCmpOp::Ne))
    }

    fn namespaces(&mut self) -> Result<(), BackendError> {
        for flag in NAMESPACES {
            self.add(libc::EPERM, "clone", [has_bits(0, flag)])?;
            self.add(libc::EPERM, "unshare", [has_bits(0, flag)])?;
        }
        self.add(libc::EPERM, "unshare", [has_bits(0, libc::CLONE_NEWTIME)])?;
        self.add(libc::EPERM, "setns", [])?;
        // A filter cannot read its flags. Programs fall back to `clone`.
        self.add(libc::ENOSYS, "clone3", [])
    }

    fn set_id_bits(&mut self) -> Result<(), BackendError> {
        for bit in SET_ID_BITS {
            for (name, mode) in MODE_ARGUMENTS {
                self.add(libc::EPERM, name, [has_bits(mode, bit)])?;
            }
            for creates in [libc::O_CREAT, libc::O_TMPFILE] {
                self.add(libc::EPERM, "open", [has_bits(1, creates), has_bits(2, bit)])?;
                self.add(libc::EPERM, "openat", [has_bits(2, creates), has_bits(3, bit)])?;
            }
        }
        self.add(libc::ENOSYS, "openat2", [])
    }
}

/// The filters of all settings except `system_call_filter`.
fn restrictions(sandbox: &SandboxSpec) -> Result<Vec<BpfProgram>, BackendError> {
    let mut denials = Denials::default();
    let whole_calls = [
        (sandbox.private_devices, "@raw-io"),
        (sandbox.protect_kernel_modules, "@module"),
        (sandbox.protect_kernel_logs, "syslog"),
        (sandbox.protect_clock, "@clock"),
        (sandbox.protect_hostname, "sethostname"),
        (sandbox.protect_hostname, "setdomainname"),
    ];
    for (_, name) in whole_calls.into_iter().filter(|(is_set, _)| *is_set) {
        denials.add(libc::EPERM, name, [])?;
    }
    if let Some(names) = &sandbox.restrict_address_families {
        denials.address_families(names)?;
    }
    if sandbox.restrict_namespaces {
        denials.namespaces()?;
    }
    if sandbox.restrict_suid_sgid {
        denials.set_id_bits()?;
    }
    for policy in REALTIME_POLICIES.into_iter().filter(|_| sandbox.restrict_realtime) {
        denials.add(libc::EPERM, "sched_setscheduler", [(1, SeccompCmpOp::MaskedEq(POLICY_MASK), policy)])?;
    }
    if sandbox.lock_personality {
        // 0 is the default, and -1 only queries.
        denials.add(libc::EPERM, "personality", [(0, SeccompCmpOp::Ne, 0), (0, SeccompCmpOp::Ne, -1)])?;
    }
    if sandbox.memory_deny_write_execute {
        denials.add(libc::EPERM, "mmap", [has_bits(2, libc::PROT_WRITE | libc::PROT_EXEC)])?;
        denials.add(libc::EPERM, "mprotect", [has_bits(2, libc::PROT_EXEC)])?;
        denials.add(libc::EPERM, "pkey_mprotect", [has_bits(2, libc::PROT_EXEC)])?;
        denials.add(libc::EPERM, "shmat", [has_bits(2, SHM_EXEC)])?;
    }
    denials
        .0
        .into_iter()
        .map(|(errno, rules)| program(rules, SeccompAction::Allow, fails_with(errno)))
        .collect()
}

/// The number of an error such as `EPERM`; `None` for `kill`.
fn errno_of(name: &str) -> Result<Option<i32>, String> {
    let named = || match name {
        "ENOTSUP" => Some(libc::ENOTSUP),
        "EWOULDBLOCK" => Some(libc::EWOULDBLOCK),
        _ => (1..=LAST_ERRNO).find(|number| format!("{:?}", Errno::from_raw(*number)) == name),
    };
    if name == "kill" {
        return Ok(None);
    }
    name.parse()
        .ok()
        .or_else(named)
        .map(Some)
        .ok_or_else(|| format!("the system call filter names an unknown error: {name}"))
}

fn system_call_filter(sandbox: &SandboxSpec) -> Result<Vec<BpfProgram>, String> {
    let Some(first) = sandbox.system_call_filter.first() else { return Ok(Vec::new()) };
    let default = errno_of(sandbox.system_call_error_number.as_deref().unwrap_or("kill"))?;
    let implied = (!first.starts_with('~')).then(|| "@default".to_owned());
    let entries: Vec<String> =
        implied.into_iter().chain(sandbox.system_call_filter.iter().cloned()).collect();
    let allowed = Selection::of(&entries, |entry| numbers(entry.split(':').next().unwrap_or(entry)));
    // The result of each call that is denied by name.
    let mut denied: BTreeMap<i64, Option<i32>> = BTreeMap::new();
    for entry in entries.iter().filter_map(|entry| entry.strip_prefix('~')) {
        let (name, errno) = match entry.split_once(':') {
            Some((name, error)) => (name, errno_of(error)?),
            None => (entry, default),
        };
        denied.extend(
            numbers(name).into_iter().filter(|call| !allowed.contains(call)).map(|call| (call, errno)),
        );
    }
    denied.retain(|_, errno| allowed.is_inverted || *errno != default);
    let mut by_errno: BTreeMap<Option<i32>, Rules> = BTreeMap::new();
    for (call, errno) in &denied {
        by_errno.entry(*errno).or_default().insert(*call, Vec::new());
    }
    let mut lists: Vec<_> = by_errno.into_iter().collect();
    // No filter can be installed after one that denies these calls.
    lists.sort_by_key(|(_, rules)| {
        [libc::SYS_prctl, libc::SYS_seccomp].iter().any(|call| rules.contains_key(call))
    });
    let action = |errno: Option<i32>| errno.map_or(SeccompAction::KillProcess, fails_with);
    let mut filters: Vec<_> =
        lists.into_iter().map(|(errno, rules)| program(rules, SeccompAction::Allow, action(errno))).collect();
    if !allowed.is_inverted {
        let rules = allowed.listed.iter().chain(denied.keys()).map(|call| (*call, Vec::new())).collect();
        filters.push(program(rules, action(default), SeccompAction::Allow));
    }
    filters.into_iter().collect::<Result<_, _>>().map_err(cannot("compile the system call filter"))
}
