//! Sends and receives ARP and neighbor discovery packets on one Ethernet interface. All functions block.

use std::{
    io,
    net::IpAddr,
    os::fd::{AsRawFd, OwnedFd},
    thread,
    time::{Duration, Instant},
};

use rustix::net::{
    AddressFamily, SocketFlags, SocketType, socket_with,
    sockopt::{Timeout, set_socket_timeout},
};

use super::{
    MacAddress,
    neighbor_packets::{ICMPV6, IPV6_NEXT_HEADER_OFFSET, NeighborPacket, claims_address},
};

/// How often each packet is sent, in case one is lost.
const SEND_COUNT: usize = 3;
/// The RFCs wait for seconds, but clients are down meanwhile, and a neighbor's kernel answers within milliseconds.
const REPLY_TIMEOUT: Duration = Duration::from_millis(100);
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(20);
const SOCKADDR_BYTES: libc::socklen_t = size_of::<libc::sockaddr_ll>() as libc::socklen_t;

/// Runs duplicate address detection, and returns the machine that has `ip`. Replies from `own_macs` are ignored,
/// because Linux answers ARP requests on all of its interfaces.
pub fn find_other_owner(
    interface_index: u32,
    mac: MacAddress,
    ip: IpAddr,
    own_macs: &[MacAddress],
) -> io::Result<Option<MacAddress>> {
    let socket = PacketSocket::open(interface_index, ip)?;
    socket.listen()?;
    let mut buffer = [0; 128];
    for _ in 0..SEND_COUNT {
        socket.send(&NeighborPacket::probe(mac, ip))?;
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while let Some((sender, length)) = socket.receive(&mut buffer, deadline)? {
            if claims_address(&buffer[..length], ip) && !own_macs.contains(&sender) {
                return Ok(Some(sender));
            }
        }
    }
    Ok(None)
}

/// Updates the neighbors' caches, with gratuitous ARP or unsolicited neighbor advertisements.
pub fn announce_address(interface_index: u32, mac: MacAddress, ip: IpAddr) -> io::Result<()> {
    let (socket, packet) = (PacketSocket::open(interface_index, ip)?, NeighborPacket::announcement(mac, ip));
    socket.send(&packet)?;
    for _ in 1..SEND_COUNT {
        thread::sleep(ANNOUNCEMENT_INTERVAL);
        socket.send(&packet)?;
    }
    Ok(())
}

struct PacketSocket {
    fd: OwnedFd,
    interface_index: u32,
    ether_type: libc::c_int,
}

impl PacketSocket {
    /// Opens a socket for the address family of `ip`. It receives nothing until [`Self::listen`] is called.
    fn open(interface_index: u32, ip: IpAddr) -> io::Result<Self> {
        let fd = socket_with(AddressFamily::PACKET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        Ok(Self { fd, interface_index, ether_type: if ip.is_ipv4() { libc::ETH_P_ARP } else { libc::ETH_P_IPV6 } })
    }

    fn link_address(&self, MacAddress([a, b, c, d, e, f]): MacAddress) -> libc::sockaddr_ll {
        libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: (self.ether_type as u16).to_be(),
            sll_ifindex: self.interface_index as libc::c_int,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: [a, b, c, d, e, f, 0, 0],
        }
    }

    fn listen(&self) -> io::Result<()> {
        if self.ether_type == libc::ETH_P_IPV6 {
            self.accept_only_icmpv6()?;
        }
        let address = self.link_address(MacAddress([0; 6]));
        // SAFETY: the pointer refers to a `sockaddr_ll` of the given size.
        check(unsafe { libc::bind(self.fd.as_raw_fd(), (&raw const address).cast(), SOCKADDR_BYTES) } as isize)
            .map(drop)
    }

    /// Without this filter, the host's other IPv6 traffic could fill the socket's buffer, and a reply would be lost.
    fn accept_only_icmpv6(&self) -> io::Result<()> {
        let instruction = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut instructions = [
            instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, IPV6_NEXT_HEADER_OFFSET as u32),
            instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, ICMPV6.into()),
            instruction(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
            instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
        ];
        let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
        let (fd, size) = (self.fd.as_raw_fd(), size_of_val(&program) as libc::socklen_t);
        // SAFETY: the program and its instructions outlive the call, which copies them.
        let result = unsafe {
            libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, (&raw const program).cast(), size)
        };
        check(result as isize).map(drop)
    }

    fn send(&self, NeighborPacket { destination, bytes }: &NeighborPacket) -> io::Result<()> {
        let (fd, address) = (self.fd.as_raw_fd(), self.link_address(*destination));
        // SAFETY: both pointers refer to values of the given sizes.
        let sent = unsafe {
            libc::sendto(fd, bytes.as_ptr().cast(), bytes.len(), 0, (&raw const address).cast(), SOCKADDR_BYTES)
        };
        check(sent).map(drop)
    }

    /// Returns the sender and the length of the next packet, or `None` at the deadline.
    fn receive(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(MacAddress, usize)>> {
        let fd = self.fd.as_raw_fd();
        while let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            set_socket_timeout(&self.fd, Timeout::Recv, Some(left))?;
            let (mut sender, mut size) = (self.link_address(MacAddress([0; 6])), SOCKADDR_BYTES);
            // SAFETY: both pointers refer to writable values of the given sizes.
            let received = unsafe {
                libc::recvfrom(fd, buffer.as_mut_ptr().cast(), buffer.len(), 0, (&raw mut sender).cast(), &raw mut size)
            };
            let [mac @ .., _, _] = sender.sll_addr;
            match check(received) {
                Ok(length) => return Ok(Some((MacAddress(mac), length))),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// Converts the result of a system call, which is negative on failure.
fn check(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}
