use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::Draw;

/// The size of the largest datagram.
const DATAGRAM: usize = 1 << 16;

/// A UDP proxy between local processes that injects partitions and packet loss.
///
/// Each node listens on its own address, and advertises the address of a proxy socket that forwards
/// datagrams to it (see [`door`](Self::door)). The source address of a datagram identifies its
/// sender. Each sender gets its own upstream socket, so that replies can be routed back. Datagrams
/// from an address that belongs to no node are dropped and counted.
#[derive(Debug, Default)]
pub struct Relay {
    rules: Arc<Rules>,
    doors: JoinSet<()>,
}

#[derive(Debug, Default)]
struct Rules {
    /// The names of the nodes by address.
    names: Mutex<BTreeMap<SocketAddr, String>>,
    /// The blocked pairs of sender and receiver.
    cuts: Mutex<BTreeSet<(String, String)>>,
    loss: Mutex<Loss>,
    passed: AtomicU64,
    stopped: AtomicU64,
    lost: AtomicU64,
    strangers: AtomicU64,
}

impl Relay {
    /// Creates a relay without proxy sockets.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens a proxy socket for the named node, which listens at `home`. Returns the address that
    /// the node must advertise.
    ///
    /// # Errors
    /// The socket cannot be bound.
    pub async fn door(&mut self, name: &str, home: SocketAddr) -> io::Result<SocketAddr> {
        lock(&self.rules.names).insert(home, name.to_owned());
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let addr = socket.local_addr()?;
        let rules = self.rules.clone();
        let door = ProxySocket { rules, name: name.to_owned(), home, socket: Arc::new(socket) };
        self.doors.spawn(door.keep());
        Ok(addr)
    }

    /// Drops all datagrams from any node in `from` to any node in `to`.
    pub fn cut(&self, from: &[&str], to: &[&str]) {
        let mut cuts = lock(&self.rules.cuts);
        for from in from {
            cuts.extend(to.iter().map(|to| ((*from).to_owned(), (*to).to_owned())));
        }
    }

    /// Drops all datagrams between the two groups.
    pub fn part(&self, these: &[&str], those: &[&str]) {
        self.cut(these, those);
        self.cut(those, these);
    }

    /// Heals all partitions.
    pub fn heal(&self) {
        lock(&self.rules.cuts).clear();
    }

    /// Sets the packet loss rate in each direction, in thousandths. The seed and the order of the
    /// datagrams determine which are dropped.
    pub fn lose(&self, permille: u64, seed: u64) {
        *lock(&self.rules.loss) = Loss { permille, draw: Draw(seed) };
    }

    /// Returns the number of forwarded datagrams.
    pub fn passed(&self) -> u64 {
        self.rules.passed.load(Ordering::Relaxed)
    }

    /// Returns the number of datagrams dropped by partitions.
    pub fn stopped(&self) -> u64 {
        self.rules.stopped.load(Ordering::Relaxed)
    }

    /// Returns the number of datagrams dropped by random loss.
    pub fn lost(&self) -> u64 {
        self.rules.lost.load(Ordering::Relaxed)
    }

    /// Returns the number of datagrams from unknown addresses.
    pub fn strangers(&self) -> u64 {
        self.rules.strangers.load(Ordering::Relaxed)
    }
}

impl Rules {
    fn name(&self, addr: SocketAddr) -> Option<String> {
        lock(&self.names).get(&addr).cloned()
    }

    /// Counts a datagram from an unknown address. One-byte datagrams are not counted: nodes send
    /// them from other sockets to probe whether a process is listening.
    fn count_unknown_sender(&self, length: usize) {
        self.strangers.fetch_add(u64::from(length > 1), Ordering::Relaxed);
    }

    /// Returns whether a datagram may pass, and counts it.
    fn may_pass(&self, from: &str, to: &str) -> bool {
        let cut = lock(&self.cuts).contains(&(from.to_owned(), to.to_owned()));
        let lost = !cut && lock(&self.loss).takes();
        let count = match (cut, lost) {
            (true, _) => &self.stopped,
            (_, true) => &self.lost,
            _ => &self.passed,
        };
        count.fetch_add(1, Ordering::Relaxed);
        !cut && !lost
    }
}

/// Determines which datagrams are lost.
#[derive(Debug, Default)]
struct Loss {
    permille: u64,
    draw: Draw,
}

impl Loss {
    fn takes(&mut self) -> bool {
        self.draw.below(1000) < self.permille
    }
}

struct ProxySocket {
    rules: Arc<Rules>,
    name: String,
    home: SocketAddr,
    socket: Arc<UdpSocket>,
}

impl ProxySocket {
    async fn keep(self) {
        let mut answers = JoinSet::new();
        let mut callers: BTreeMap<SocketAddr, (String, Arc<UdpSocket>)> = BTreeMap::new();
        let mut buffer = vec![0; DATAGRAM];
        loop {
            // An error refers to an earlier datagram, which counts as lost.
            let Ok((length, from)) = self.socket.recv_from(&mut buffer).await else { continue };
            let (name, socket) = match callers.entry(from) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let Some(name) = self.rules.name(from) else {
                        self.rules.count_unknown_sender(length);
                        continue;
                    };
                    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await;
                    let socket = Arc::new(socket.expect("cannot bind a socket"));
                    answers.spawn(self.answer(name.clone(), from, socket.clone()));
                    new.insert((name, socket))
                }
            };
            if self.rules.may_pass(name, &self.name) {
                // There may be no process listening at that address.
                let _ = socket.send_to(&buffer[..length], self.home).await;
            }
        }
    }

    /// Forwards the replies of the node to one sender.
    fn answer(
        &self,
        caller: String,
        to: SocketAddr,
        socket: Arc<UdpSocket>,
    ) -> impl Future<Output = ()> + use<> {
        let (rules, name, home) = (self.rules.clone(), self.name.clone(), self.home);
        let door = self.socket.clone();
        async move {
            let mut buffer = vec![0; DATAGRAM];
            loop {
                let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
                if from != home {
                    rules.count_unknown_sender(length);
                } else if rules.may_pass(&name, &caller) {
                    let _ = door.send_to(&buffer[..length], to).await;
                }
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::until;

    async fn socket() -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addr = socket.local_addr().unwrap();
        (socket, addr)
    }

    async fn receive_byte(socket: &UdpSocket) -> (u8, SocketAddr) {
        let mut buffer = [0; 8];
        let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
        assert_eq!(length, 1);
        (buffer[0], from)
    }

    #[tokio::test]
    async fn replies_are_routed_back_and_partitions_are_per_direction() {
        let mut relay = Relay::new();
        let ((a, a_home), (b, b_home), (c, _)) = (socket().await, socket().await, socket().await);
        relay.door("a", a_home).await.unwrap();
        let to_b = relay.door("b", b_home).await.unwrap();
        let say = async |number: u8, from: &UdpSocket, to: SocketAddr| {
            from.send_to(&[number], to).await.unwrap();
        };
        say(1, &a, to_b).await;
        let (said, back) = receive_byte(&b).await;
        assert_eq!(said, 1);
        say(2, &b, back).await;
        assert_eq!(receive_byte(&a).await, (2, to_b), "the reply must come from the proxy address");

        // Datagrams that were sent during the partition do not arrive later.
        relay.cut(&["a"], &["b"]);
        say(3, &a, to_b).await;
        until("one datagram is dropped", async || relay.stopped() == 1).await;
        say(4, &b, back).await;
        assert_eq!(receive_byte(&a).await, (4, to_b), "the other direction is open");
        relay.heal();
        say(5, &a, to_b).await;
        assert_eq!(receive_byte(&b).await, (5, back));

        relay.part(&["b"], &["a"]);
        say(6, &a, to_b).await;
        say(7, &b, back).await;
        until("both directions are dropped", async || relay.stopped() == 3).await;
        assert_eq!((relay.passed(), relay.strangers()), (4, 0));

        // A datagram from an unknown address is dropped.
        relay.heal();
        c.send_to(&[8, 8], to_b).await.unwrap();
        until("the unknown sender is counted", async || relay.strangers() == 1).await;
        say(9, &a, to_b).await;
        assert_eq!(receive_byte(&b).await, (9, back));
    }

    #[test]
    fn configured_share_of_datagrams_is_lost() {
        let lost = |permille| {
            let mut loss = Loss { permille, draw: Draw(1) };
            (0..100_000).filter(|_| loss.takes()).count()
        };
        assert_eq!((lost(0), lost(1000)), (0, 100_000));
        assert!((4_800..5_200).contains(&lost(50)), "{}", lost(50));
    }

    #[tokio::test]
    async fn lost_datagrams_do_not_arrive_and_are_counted() {
        let mut relay = Relay::new();
        let ((a, a_home), (b, b_home)) = (socket().await, socket().await);
        relay.door("a", a_home).await.unwrap();
        let to_b = relay.door("b", b_home).await.unwrap();
        relay.lose(1000, 1);
        a.send_to(&[1], to_b).await.unwrap();
        until("one datagram is lost", async || relay.lost() == 1).await;
        relay.lose(0, 1);
        a.send_to(&[2], to_b).await.unwrap();
        assert_eq!(receive_byte(&b).await.0, 2);
        assert_eq!((relay.passed(), relay.stopped()), (1, 0));
    }
}
