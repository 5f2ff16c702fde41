//! A socket filter that drops SYN packets for a listener that is about to close.

#[cfg(target_os = "linux")]
use nebula::extend::util::Discard as _;
use tokio::net::TcpListener;

/// Makes the kernel ignore new connections, and returns whether that succeeded.
///
/// A client retransmits its SYN a second later and finds no listener, so a proxy fails over to
/// another server. No connection therefore arrives between the last `accept` and the closing of the
/// listener.
#[cfg(target_os = "linux")]
pub(super) fn drop_syn_packets(listener: &TcpListener) -> bool {
    use socket2::{SockFilter, SockRef};

    // The opcodes of classic BPF, as in `linux/bpf_common.h`.
    const BPF_LD: u16 = 0x00;
    const BPF_JMP: u16 = 0x05;
    const BPF_RET: u16 = 0x06;
    const BPF_B: u16 = 0x10;
    const BPF_ABS: u16 = 0x20;
    const BPF_JSET: u16 = 0x40;
    const BPF_K: u16 = 0x00;

    const TCP_FLAGS_OFFSET: u32 = 13;
    const TCP_SYN: u32 = 0x02;
    // A filter returns the number of bytes to keep.
    const DROP: u32 = 0;
    const ACCEPT: u32 = u32::MAX;

    // Load the flags of the TCP header, and drop the packet if SYN is among them.
    let program = [
        SockFilter::new(BPF_LD | BPF_B | BPF_ABS, 0, 0, TCP_FLAGS_OFFSET),
        SockFilter::new(BPF_JMP | BPF_JSET | BPF_K, 0, 1, TCP_SYN),
        SockFilter::new(BPF_RET | BPF_K, 0, 0, DROP),
        SockFilter::new(BPF_RET | BPF_K, 0, 0, ACCEPT),
    ];
    SockRef::from(listener).attach_filter(&program).is_ok()
}

/// Detaches the filter and closes the listener. Another process may share the socket and keep using
/// it.
#[cfg(target_os = "linux")]
pub(super) fn close(listener: TcpListener) {
    socket2::SockRef::from(&listener).detach_filter().discard("there was no filter");
}

#[cfg(not(target_os = "linux"))]
pub(super) fn drop_syn_packets(_: &TcpListener) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
pub(super) fn close(_: TcpListener) {}
