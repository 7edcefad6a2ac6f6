//! Drops the IP packets of a frozen cgroup's sockets (LEASES.md R29).
//!
//! A freeze stops only user code. Without the filter, the kernel would accept connections, acknowledge data and keepalives, send
//! queued data and run `io_uring` requests. Only TCP resets pass. An attachment outlives the guard, and ends with its cgroup.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::rc::Rc;

use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

use crate::kernel;

// From linux/bpf.h.
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_DETACH: libc::c_int = 9;
const PROG_TYPE_CGROUP_SKB: u32 = 8;
/// `BPF_CGROUP_INET_INGRESS` and `BPF_CGROUP_INET_EGRESS`.
const DIRECTIONS: [u32; 2] = [0, 1];
/// The programs of systemd and of container engines stay in effect, and no descendant can override this one.
const ALLOW_MULTI: u32 = 2;

/// The loaded program.
#[derive(Clone, Debug)]
pub(crate) struct PacketFilter(Rc<OwnedFd>);

impl PacketFilter {
    /// # Errors
    /// If the guard may not call bpf(2), or the kernel has no programs for cgroups.
    pub(crate) fn load() -> io::Result<Self> {
        let program = program();
        let license = c"";
        let address = |pointer: *const u8| (pointer.expose_provenance() as u64).to_ne_bytes();
        let attributes: [&[u8]; 4] = [
            &PROG_TYPE_CGROUP_SKB.to_ne_bytes(),
            &u32::from(LENGTH).to_ne_bytes(),
            &address(program.as_ptr().cast()),
            &address(license.as_ptr().cast()),
        ];

        // Before Linux 5.11, the programs of all of root's processes count against this limit.
        let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
        let _may_suffice = setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY);
        let loaded = bpf(PROG_LOAD, &attributes.concat()).map(kernel::inherited);
        setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
        Ok(Self(Rc::new(loaded?)))
    }

    /// Attaches the program for both directions, or for neither.
    pub(crate) fn attach(&self, cgroup: &Path) -> io::Result<()> {
        self.call(PROG_ATTACH, cgroup, ALLOW_MULTI).map_err(|error| {
            let _was_not_attached = self.detach(cgroup);
            io::Error::other(format!("cannot attach a packet filter to {}: {error}", cgroup.display()))
        })
    }

    pub(crate) fn detach(&self, cgroup: &Path) -> io::Result<()> {
        self.call(PROG_DETACH, cgroup, 0)
    }

    fn call(&self, command: libc::c_int, cgroup: &Path, flags: u32) -> io::Result<()> {
        let directory = File::open(cgroup)?;
        let target = directory.as_raw_fd().cast_unsigned();
        let program = self.0.as_raw_fd().cast_unsigned();

        for direction in DIRECTIONS {
            let attributes = [target, program, direction, flags].map(u32::to_ne_bytes);
            bpf(command, attributes.as_flattened())?;
        }
        Ok(())
    }
}

/// `attributes` is the start of a `bpf_attr`. The kernel takes the rest as zero.
fn bpf(command: libc::c_int, attributes: &[u8]) -> io::Result<RawFd> {
    // SAFETY: for this module's commands, the kernel only reads the attributes and the memory to which they point.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), attributes.len()) };
    RawFd::try_from(Errno::result(result)?).map_err(io::Error::other)
}

/// The number of instructions.
const LENGTH: u8 = 21;

/// Returns 1 for a TCP reset without IP options or extension headers, and otherwise 0. A packet begins with its IP header.
fn program() -> [[u8; 8]; LENGTH as usize] {
    const SET: u8 = 0xb7;
    const COPY: u8 = 0xbf;
    const ADD: u8 = 0x07;
    const AND: u8 = 0x57;
    const LOAD_WORD: u8 = 0x61;
    const LOAD_BYTE: u8 = 0x71;
    const SKIP_IF_EQUAL: u8 = 0x15;
    const SKIP_UNLESS_EQUAL: u8 = 0x55;
    const SKIP_IF_ABOVE: u8 = 0x2d;
    const EXIT: u8 = 0x95;
    let [verdict, context, start, end, needed, version, protocol, flags] = [0, 1, 2, 3, 4, 5, 6, 7];
    let instruction = |code: u8, target: u8, source: u8, offset: u8, value: u8| {
        const { assert!(cfg!(target_endian = "little")) };
        [code, (source << 4) | target, offset, 0, value, 0, 0, 0]
    };
    [
        instruction(SET, verdict, 0, 0, 0),
        // `data` and `data_end` of `__sk_buff`.
        instruction(LOAD_WORD, start, context, 76, 0),
        instruction(LOAD_WORD, end, context, 80, 0),
        // IPv4 and TCP have headers of 20 bytes each.
        instruction(COPY, needed, start, 0, 0),
        instruction(ADD, needed, 0, 0, 40),
        instruction(SKIP_IF_ABOVE, needed, end, 14, 0),
        instruction(LOAD_BYTE, version, start, 0, 0),
        instruction(LOAD_BYTE, protocol, start, 9, 0),
        instruction(LOAD_BYTE, flags, start, 20 + 13, 0),
        instruction(SKIP_IF_EQUAL, version, 0, 6, 0x45),
        // The header of IPv6 has 40 bytes.
        instruction(AND, version, 0, 0, 0xf0),
        instruction(SKIP_UNLESS_EQUAL, version, 0, 8, 0x60),
        instruction(ADD, needed, 0, 0, 20),
        instruction(SKIP_IF_ABOVE, needed, end, 6, 0),
        instruction(LOAD_BYTE, protocol, start, 6, 0),
        instruction(LOAD_BYTE, flags, start, 40 + 13, 0),
        // Both versions.
        instruction(SKIP_UNLESS_EQUAL, protocol, 0, 3, crate::lan::segment::TCP),
        instruction(AND, flags, 0, 0, crate::lan::segment::RST),
        instruction(SKIP_IF_EQUAL, flags, 0, 1, 0),
        instruction(SET, verdict, 0, 0, 1),
        instruction(EXIT, 0, 0, 0, 0),
    ]
}
