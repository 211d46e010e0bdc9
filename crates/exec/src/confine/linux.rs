//! The calls of confinement that only Linux has.
use nix::libc;
use rustix::{
    net::{SendFlags, netlink::SocketAddrNetlink},
    process::{DumpableBehavior, set_dumpable_behavior},
};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use std::{collections::BTreeMap, io, net::IpAddr, os::fd::OwnedFd};

/// The requests that type into the terminal, which the user's shell would run.
const TIOCSTI: u64 = 0x5412;
const TIOCLINUX: u64 = 0x541c;
/// The x32 ABI has its own numbers for the same calls. The filter ends a program of any other ABI.
const X32: i64 = 0x4000_0000;
const X32_IOCTL: i64 = 514;

/// Rejects the ways out that no namespace closes: the terminal's input, the kernel's keyrings and the hypervisor's sockets.
/// `io_uring` would create those without a system call.
fn filter() -> Result<BpfProgram, BackendError> {
    let argument = |index, value| {
        SeccompRule::new(vec![SeccompCondition::new(
            index,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::Eq,
            value,
        )?])
    };
    let mut rules = BTreeMap::from(
        [libc::SYS_add_key, libc::SYS_keyctl, libc::SYS_request_key, libc::SYS_io_uring_setup]
            .map(|call| (call, Vec::new())),
    );
    rules.insert(libc::SYS_ioctl, vec![argument(1, TIOCSTI)?, argument(1, TIOCLINUX)?]);
    rules.insert(libc::SYS_socket, vec![argument(0, libc::AF_VSOCK.unsigned_abs().into())?]);
    rules.extend(rules.clone().into_keys().chain([X32_IOCTL]).map(|call| (X32 | call, Vec::new())));
    SeccompFilter::new(
        rules,
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM.unsigned_abs()),
        std::env::consts::ARCH.try_into()?,
    )?
    .try_into()
}

/// Installs the filter, and keeps the command from tracing this process.
pub(super) fn restrict() -> io::Result<()> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    seccompiler::apply_filter(&filter().map_err(io::Error::other)?).map_err(io::Error::other)
}

/// Adds an address to the loopback device of the namespace of a netlink socket. See rtnetlink(7).
pub(super) fn add_address(netlink: &OwnedFd, address: IpAddr) -> io::Result<()> {
    const CREATE_REQUEST: u16 = 0x401;
    const NO_DUPLICATE_DETECTION: u8 = 2;
    const LOOPBACK_DEVICE: u32 = 1;
    let (family, bits, octets) = match address {
        IpAddr::V4(it) => (2, 32, it.octets().to_vec()),
        IpAddr::V6(it) => (10, 128, it.octets().to_vec()),
    };
    let length = 4 + u16::from(bits / 8);
    let header = [
        &(24 + u32::from(length)).to_ne_bytes()[..],
        &libc::RTM_NEWADDR.to_ne_bytes(),
        &CREATE_REQUEST.to_ne_bytes(),
        &[0; 8],
    ]
    .concat();
    let device = [[family, bits, NO_DUPLICATE_DETECTION, 0], LOOPBACK_DEVICE.to_ne_bytes()].concat();
    let attribute = [&length.to_ne_bytes()[..], &libc::IFA_LOCAL.to_ne_bytes(), &octets].concat();
    rustix::net::sendto(
        netlink,
        &[header, device, attribute].concat(),
        SendFlags::empty(),
        &SocketAddrNetlink::new(0, 0),
    )?;
    Ok(())
}
