//! Simulated TCP connections for the in-memory network.
//!
//! A connection belongs to two sockets, and has the delay and bandwidth of the path between them.
//! It is lossless, and stalls while that path is down. Outbound connections pass every NAT and
//! firewall.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::wait::deadline_after;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::{LinkDirection, MemoryNetwork};

/// Buffer size at each end of a connection, in bytes.
const BUFFER: usize = 32 << 10;
/// Maximum segment size in bytes, and the number of segments in flight per direction.
const SEGMENT: usize = 4 << 10;
const MAX_SEGMENTS_IN_FLIGHT: usize = 256;
/// Interval at which a stalled connection checks whether its path has recovered.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A connection, and the socket that opened it.
type Accepted = (DuplexStream, SocketAddr);

/// A listener's accept queue, and the socket that owns the listener.
pub(super) type ListenerEntry = (mpsc::UnboundedSender<Accepted>, SocketAddr);

/// Accepts connections until it is dropped.
#[derive(Debug)]
pub(crate) struct MemoryListener(mpsc::UnboundedReceiver<Accepted>);

impl MemoryListener {
    pub(crate) async fn accept(&mut self) -> Accepted {
        match self.0.recv().await {
            Some(accepted) => accepted,
            None => std::future::pending().await,
        }
    }
}

impl MemoryNetwork {
    /// Blocks all datagrams to and from the socket at `addr` until [`heal`](Self::heal), as in a
    /// TCP-only network. Its node can still reach relays that have a [TCP
    /// port](crate::Settings::relay_tcp).
    pub fn block_udp(&self, addr: SocketAddr) {
        self.state.lock().udp_blocked.insert(addr);
    }

    /// Resets all TCP connections, as proxies do with long-lived connections. New connections still
    /// succeed.
    pub fn reset_tcp(&self) {
        std::mem::take(&mut self.state.lock().tcp_reset).cancel();
    }

    /// Listens at `addr` on behalf of the socket at `owner`.
    pub(crate) fn listen(&self, owner: SocketAddr, addr: SocketAddr) -> io::Result<MemoryListener> {
        let mut state = self.state.lock();
        state.listeners.retain(|_, (sender, _)| !sender.is_closed());
        let addr = if addr.ip().is_unspecified() { (owner.ip(), addr.port()).into() } else { addr };
        if state.listeners.contains_key(&addr) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        state.listeners.insert(addr, (sender, owner));
        Ok(MemoryListener(receiver))
    }

    /// Connects the socket at `from` to the listener at `addr`.
    pub(crate) async fn connect_stream(
        &self,
        from: SocketAddr,
        addr: SocketAddr,
    ) -> io::Result<DuplexStream> {
        let listener = self.state.lock().listeners.get(&addr).cloned();
        let (listener, to) = listener.ok_or(ErrorKind::ConnectionRefused)?;
        for (sender, receiver) in [(from, to), (to, from)] {
            self.until_open(sender, receiver).await;
            self.sleep_for_latency((sender, receiver)).await;
        }
        let (client, client_end) = duplex(BUFFER);
        let (server, server_end) = duplex(BUFFER);
        listener.send((server, from)).or(Err(ErrorKind::ConnectionRefused))?;
        let (client_reader, client_writer) = split(client_end);
        let (server_reader, server_writer) = split(server_end);
        let network = self.clone();
        let reset = self.state.lock().tcp_reset.clone();
        let forward_bytes = async move {
            tokio::select! {
                () = network.forward_bytes((from, to), client_reader, server_writer) => {}
                () = network.forward_bytes((to, from), server_reader, client_writer) => {}
                () = reset.cancelled() => {}
            }
        };
        tokio::spawn(forward_bytes.boxed());
        Ok(client)
    }

    fn latency(&self, direction: LinkDirection) -> Duration {
        self.state.lock().faults_for(&direction).fixed_delay()
    }

    async fn sleep_for_latency(&self, direction: LinkDirection) {
        let delay = self.latency(direction);
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }

    async fn until_open(&self, from: SocketAddr, to: SocketAddr) {
        while !self.is_open(from, to) {
            sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    /// Waits for the path to recover. Returns false if the receiver is dropped first, because a
    /// path that stays down would otherwise keep the connection's task alive forever.
    async fn until_deliverable(
        &self,
        direction: LinkDirection,
        receiver: &mut WriteHalf<DuplexStream>,
    ) -> bool {
        let (from, to) = direction;
        while !self.is_open(from, to) {
            // An empty write fails only if the other end has been dropped.
            if receiver.write(&[]).await.is_err() {
                return false;
            }
            sleep(STALL_CHECK_INTERVAL).await;
        }
        true
    }

    /// Forwards the bytes of one direction until EOF.
    async fn forward_bytes(
        &self,
        direction: LinkDirection,
        mut reader: ReadHalf<DuplexStream>,
        mut writer: WriteHalf<DuplexStream>,
    ) {
        let (sender, mut in_flight) = mpsc::channel(MAX_SEGMENTS_IN_FLIGHT);
        let send = async move {
            let mut buffer = vec![0; SEGMENT];
            while let Ok(len @ 1..) = reader.read(&mut buffer).await {
                let transmission_time =
                    self.state.lock().faults_for(&direction).transmission_time(len);
                if !transmission_time.is_zero() {
                    sleep(transmission_time).await;
                }
                let due = deadline_after(self.latency(direction));
                if sender.send((due, buffer[..len].to_vec())).await.is_err() {
                    return;
                }
            }
        };
        let deliver = async move {
            while let Some((due, bytes)) = in_flight.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                let is_deliverable = self.until_deliverable(direction, &mut writer).await;
                if is_deliverable && writer.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(send, deliver);
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_connection_keeps_its_task_until_both_ends_are_dropped() {
        let network = MemoryNetwork::new(1);
        let [a, b] = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 7000)));
        let _sockets = [a, b].map(|addr| network.bind(addr).unwrap());
        let mut listener = network.listen(b, b).unwrap();
        let mut client = network.connect_stream(a, b).await.unwrap();
        let (mut server, _) = listener.accept().await;
        network.partition(a, b);
        client.write_all(b"request").await.unwrap();
        server.write_all(b"reply").await.unwrap();
        for (end, tasks) in [(client, 1), (server, 0)] {
            drop(end);
            sleep(2 * STALL_CHECK_INTERVAL).await;
            assert_eq!(Handle::current().metrics().num_alive_tasks(), tasks);
        }
    }
}
