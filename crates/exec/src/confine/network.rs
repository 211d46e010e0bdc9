//! Sockets in the network of a confined command, which has only a loopback device.
//!
//! The first process inside creates each socket and passes it out. `exec` owns the user namespace, so unlike any process
//! inside, it may then bind a port below 1024 or add an address.
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketType, recvmsg, sendmsg,
};
use std::{
    io::{self, IoSlice, IoSliceMut, Read, Write},
    mem::MaybeUninit,
    net::SocketAddr,
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

const TIMEOUT: Duration = Duration::from_secs(5);
const BACKLOG: u32 = 1024;

pub(crate) struct Network {
    /// The ID of a process in it.
    pub(crate) pid: i32,
    channel: Mutex<UnixStream>,
}

/// Responds to each pair of an address family and a type with one byte, and with such a socket if the system has them.
pub(super) fn serve(mut channel: &UnixStream) -> io::Result<()> {
    loop {
        let (mut request, mut space) = ([0; 2], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
        channel.read_exact(&mut request)?;
        let socket = rustix::net::socket(
            AddressFamily::from_raw(request[0].into()),
            SocketType::from_raw(request[1].into()),
            None,
        );
        socket.iter().try_for_each(|socket| rustix::io::fcntl_setfd(socket, rustix::io::FdFlags::CLOEXEC))?;
        let descriptors: Vec<_> = socket.iter().map(AsFd::as_fd).collect();
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(channel, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    }
}

impl Network {
    pub(super) fn new(pid: i32, channel: UnixStream) -> io::Result<Self> {
        channel.set_nonblocking(false)?;
        channel.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { pid, channel: Mutex::new(channel) })
    }

    fn socket(&self, family: AddressFamily, kind: SocketType) -> io::Result<OwnedFd> {
        let mut channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        channel.write_all(&[family.as_raw().to_le_bytes()[0], kind.as_raw().to_le_bytes()[0]])?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        rustix::io::retry_on_intr(|| {
            recvmsg(&*channel, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())
        })?;
        let Some(RecvAncillaryMessage::ScmRights(mut received)) = control.drain().next() else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let socket = received.next().ok_or(io::ErrorKind::Unsupported)?;
        rustix::io::ioctl_fionbio(&socket, true)?;
        Ok(socket)
    }

    fn stream(&self, address: SocketAddr) -> io::Result<TcpSocket> {
        Ok(TcpSocket::from_std_stream(
            self.socket(
                if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 },
                SocketType::STREAM,
            )?
            .into(),
        ))
    }

    pub(crate) fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        #[cfg(target_os = "linux")]
        if !address.ip().is_loopback() {
            super::linux::add_address(&self.socket(AddressFamily::NETLINK, SocketType::RAW)?, address.ip())?;
        }
        let socket = self.stream(address)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    }

    pub(crate) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        self.stream(address)?.connect(address).await
    }

    pub(crate) fn receive_at(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.socket(AddressFamily::INET, SocketType::DGRAM)?;
        rustix::net::bind(&socket, &address)?;
        UdpSocket::from_std(socket.into())
    }
}
