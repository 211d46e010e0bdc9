//! Loopback ports that stay with a test while its server is down.
//!
//! A port is held by a socket that is bound but does not listen. On Linux, a server that sets `SO_REUSEADDR` can still
//! listen on it, and connections are refused while none does. The system gives the port to no other socket.
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt};
use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::OwnedFd,
};

/// A port that is reserved until this value is dropped.
#[derive(Debug)]
pub struct ReservedPort {
    pub number: u16,
    _socket: OwnedFd,
}

impl ReservedPort {
    /// Reserves a port of the system's choice.
    #[must_use]
    pub fn new() -> Self {
        Self::at(0).unwrap()
    }

    /// Reserves a port, and the ports at these distances above it.
    #[must_use]
    pub fn with_offsets(offsets: &[u16]) -> Vec<Self> {
        let attempt = || {
            let base = Self::new();
            let first = base.number;
            let others = offsets.iter().map(|offset| Self::at(first.checked_add(*offset)?).ok());
            [Some(base)].into_iter().chain(others).collect()
        };
        (0..1000).find_map(|_| attempt()).expect("too few loopback ports are free")
    }

    fn at(port: u16) -> io::Result<Self> {
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        // The option is set afterwards, so that the bind fails if another test has reserved the port.
        bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
        sockopt::set_socket_reuseaddr(&socket, true)?;

        let number = SocketAddrV4::try_from(getsockname(&socket)?)?.port();
        Ok(Self { number, _socket: socket })
    }
}
