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

use super::groups::{self, Groups};
use super::{cannot, log};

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

// The instructions of classic BPF that are used here.
const LOAD_NUMBER: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;

/// The filters in the order of their installation.
pub(super) fn compile(sandbox: &SandboxSpec) -> Result<Vec<BpfProgram>, String> {
    let mut filters = restrictions(sandbox).map_err(cannot("compile the system call filter"))?;
    // It is last, because it may forbid installing another.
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

/// If it is a jump whose test fails, it skips `jf` instructions.
const fn instruction(code: u16, jf: u8, k: u32) -> sock_filter {
    sock_filter { code, jt: 0, jf, k }
}

/// The x32 ABI has the architecture of x86-64 and other numbers, which would bypass a deny list.
fn without_x32() -> BpfProgram {
    const X32_BIT: u32 = 0x4000_0000;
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
    /// Denies a call if all tests hold and this architecture has it.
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
        if let Some(number) = groups::number(name) {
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
        (sandbox.private_devices, "ioperm iopl pciconfig_iobase pciconfig_read pciconfig_write"),
        (sandbox.protect_kernel_modules, "init_module finit_module delete_module"),
        (sandbox.protect_kernel_logs, "syslog"),
        (sandbox.protect_clock, "settimeofday clock_settime adjtimex clock_adjtime"),
        (sandbox.protect_hostname, "sethostname setdomainname"),
    ];
    for name in whole_calls.into_iter().filter(|(is_set, _)| *is_set).flat_map(|(_, names)| names.split(' '))
    {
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
    if sandbox.restrict_realtime {
        for policy in REALTIME_POLICIES {
            denials.add(
                libc::EPERM,
                "sched_setscheduler",
                [(1, SeccompCmpOp::MaskedEq(POLICY_MASK), policy)],
            )?;
        }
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

/// The result of a denied call, given an error such as `EPERM`, its number, or `kill`.
fn denial(name: &str) -> Result<SeccompAction, String> {
    let named = || match name {
        "ENOTSUP" => Some(libc::ENOTSUP),
        "EWOULDBLOCK" => Some(libc::EWOULDBLOCK),
        _ => (1..=LAST_ERRNO).find(|number| format!("{:?}", Errno::from_raw(*number)) == name),
    };
    if name == "kill" {
        return Ok(SeccompAction::KillProcess);
    }
    let errno = name.parse().ok().or_else(named);
    errno.map(fails_with).ok_or_else(|| format!("the system call filter names an unknown error: {name}"))
}

/// One filter with a result for each call. The last entry that names a call decides.
fn system_call_filter(sandbox: &SandboxSpec) -> Result<Option<BpfProgram>, String> {
    let entries = &sandbox.system_call_filter;
    let Some(is_allow_list) = entries.first().map(|first| !first.starts_with('~')) else { return Ok(None) };
    let has_groups = is_allow_list || entries.iter().any(|entry| entry.contains('@'));
    let groups = if has_groups { Groups::of_host()? } else { Groups::default() };
    let default = denial(sandbox.system_call_error_number.as_deref().unwrap_or("kill"))?;
    let mut results: BTreeMap<i64, SeccompAction> = BTreeMap::new();
    if is_allow_list {
        results.extend(groups.known().into_iter().map(|call| (call, default.clone())));
    }
    for entry in is_allow_list.then_some("@default").into_iter().chain(entries.iter().map(String::as_str)) {
        let (is_denied, rest) = entry.strip_prefix('~').map_or((false, entry), |rest| (true, rest));
        let (name, result) = match rest.split_once(':') {
            Some((name, error)) => (name, denial(error)?),
            None => (rest, default.clone()),
        };
        let result = if is_denied { result } else { SeccompAction::Allow };
        match groups.numbers(name) {
            Some(calls) => results.extend(calls.into_iter().map(|call| (call, result.clone()))),
            None if !is_denied => {}
            None if name.starts_with('@') => {
                return Err(format!(
                    "cannot deny {name}: the systemd of this host has no such group; see 'systemd-analyze syscall-filter'"
                ));
            }
            None => {
                log("warning", &format!("the system call filter cannot deny {name}: no such call is known"))
            }
        }
    }
    // As in systemd, a call that is newer than the groups appears to be missing, so that the C library uses an older one.
    let otherwise = if is_allow_list { fails_with(libc::ENOSYS) } else { SeccompAction::Allow };
    let mut filter = vec![instruction(LOAD_NUMBER, 0, 0)];
    for (call, result) in results.into_iter().filter(|(_, result)| *result != otherwise) {
        let call = u32::try_from(call).map_err(cannot("compile the system call filter"))?;
        filter.extend([instruction(JUMP_IF_EQUAL, 1, call), instruction(RETURN, 0, result.into())]);
    }
    filter.push(instruction(RETURN, 0, otherwise.into()));
    Ok(Some(filter))
}
