//! Many concurrent slow handshakes.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use macula::MemoryNetwork;
use macula::identity::SecretKey;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, Endpoint, EndpointConfig, TransportConfig};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{ADMISSION_TIMEOUT, PATIENCE, REALM, Victim, address};
use crate::raw_client;
use crate::resource_limits::{in_use, peers};

/// The memory that one unauthenticated peer may cost. It includes the peer's own end of the
/// connection, which is on the same heap and has the same structure.
const MAX_BYTES_PER_PEER: isize = 2 * (64 << 10);
const MS: Duration = Duration::from_millis(1);

/// Connections from one address, each with its own key.
struct SlowPeers {
    endpoint: Endpoint,
    victim: std::net::SocketAddr,
}

impl SlowPeers {
    fn new(network: &MemoryNetwork, victim: &Victim) -> Self {
        let socket = network.bind(address(200)).unwrap();
        let runtime = Arc::new(quinn::TokioRuntime);
        let config = EndpointConfig::default();
        let endpoint = Endpoint::new_with_abstract_socket(config, None, socket, runtime).unwrap();
        Self { endpoint, victim: victim.mesh.addr() }
    }

    async fn connect(&self) -> Result<Connection, ConnectionError> {
        let tls =
            QuicClientConfig::try_from(raw_client::tls(&SecretKey::generate(), true)).unwrap();
        let mut config = quinn::ClientConfig::new(Arc::new(tls));
        let mut transport = TransportConfig::default();
        // Every packet has the maximum size, whatever it contains.
        transport.pad_to_mtu(true);
        config.transport_config(Arc::new(transport));
        self.endpoint.connect_with(config, self.victim, "any.macula").unwrap().await
    }
}

/// Sends the handshake one byte at a time, or nothing, or small unsolicited messages.
async fn send_slowly(number: usize, connection: Connection) -> (Duration, ConnectionError) {
    let began = Instant::now();
    let hello = raw_client::hello(REALM, &[7; 32]);
    let said = [&50_u32.to_le_bytes()[..], &hello].concat();
    let dawdling = async {
        let Ok((mut send, _recv)) = connection.open_bi().await else { return };
        match number % 3 {
            0 => {}
            1 => {
                for byte in said {
                    sleep(ADMISSION_TIMEOUT / 20).await;
                    let _ = send.write_all(&[byte]).await;
                }
            }
            _ => {
                for _ in 0..300 {
                    sleep(MS).await;
                    let _ = connection.send_datagram(vec![9].into());
                }
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = dawdling => panic!("cannot open a stream"),
        end = connection.closed() => (began.elapsed(), end),
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn slow_unauthenticated_peers_are_disconnected_in_time_and_delay_no_member() {
    test_support::isolate!();
    let crowd = peers(1000);
    let victim = Victim::with(|limits| limits.max_admissions = crowd + 1).await;
    let door = Arc::new(SlowPeers::new(&victim.network, &victim));
    let memory = in_use();
    let mut dawdlers = JoinSet::new();
    for number in 0..crowd {
        let connection = timeout(PATIENCE, door.connect()).await.unwrap().unwrap();
        dawdlers.spawn(send_slowly(number, connection));
    }
    let began = Instant::now();
    sleep(ADMISSION_TIMEOUT / 2).await;
    let each = (in_use() - memory) / crowd as isize;
    println!("{crowd} peers, {each} bytes each, both ends");
    assert!(each < MAX_BYTES_PER_PEER, "{each} bytes each");
    // Existing members are not affected.
    while began.elapsed() < ADMISSION_TIMEOUT {
        let asked = Instant::now();
        victim.expect_healthy(0).await;
        assert!(asked.elapsed() < 10 * MS, "{:?}", asked.elapsed());
        sleep(50 * MS).await;
    }
    let mut ends = 0;
    while let Some(ended) =
        timeout(PATIENCE, dawdlers.join_next()).await.expect("a peer is still connected")
    {
        let (took, end) = ended.unwrap();
        assert_matches!(&end, ConnectionError::ApplicationClosed(close)
            if close.error_code == 1_u32.into() && close.reason.is_empty());
        assert!(took < 2 * ADMISSION_TIMEOUT, "{took:?}");
        ends += 1;
    }
    assert_eq!(ends, crowd);
    victim.expect_healthy(0).await;
}
