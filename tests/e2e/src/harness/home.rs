use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU8, Ordering};

/// The number of addresses that this process has allocated.
static ALLOCATED_ADDRESSES: AtomicU8 = AtomicU8::new(0);

/// Returns an unused local address. On Linux all of 127.0.0.0/8 is loopback, so no other process
/// uses an address that contains this process's id.
///
/// # Panics
/// If this process has allocated 250 addresses, or a socket cannot be opened.
pub fn home() -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    let number = ALLOCATED_ADDRESSES.fetch_add(1, Ordering::Relaxed);
    assert!(number < 250, "loopback addresses are exhausted");
    let ip = Ipv4Addr::new(127, high.saturating_add(1), low, number + 1);
    let free = UdpSocket::bind((ip, 0)).and_then(|socket| socket.local_addr());
    free.expect("cannot bind a local address")
}
