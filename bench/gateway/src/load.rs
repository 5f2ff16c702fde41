//! Load generator: sends requests sequentially on each connection.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;

const BODY: &str = r#"{"id":42}"#;
/// The last bytes of each response.
const END: &[u8] = br#""name":"Ada Lovelace"}"#;

#[derive(Clone, Copy, Debug)]
pub struct Load<'a> {
    pub address: SocketAddr,
    pub path: &'a str,
    pub connections: usize,
}

impl Load<'_> {
    /// Sends requests for `time`, and returns the latency of each request.
    pub fn run(&self, time: Duration) -> Result<Vec<Duration>, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let request = format!(
            "POST {} HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{BODY}",
            self.path,
            BODY.len()
        );
        let (address, end) = (self.address, Instant::now() + time);
        runtime.block_on(async {
            let connections = (0..self.connections)
                .map(|_| tokio::spawn(send(address, request.clone().into_bytes(), end)));
            let mut times = Vec::new();
            for connection in connections.collect::<Vec<_>>() {
                times.extend(connection.await??);
            }
            Ok(times)
        })
    }
}

async fn send(
    address: SocketAddr,
    request: Vec<u8>,
    end: Instant,
) -> Result<Vec<Duration>, Failure> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (mut times, mut answer) = (Vec::new(), Vec::with_capacity(4096));
    loop {
        let began = Instant::now();
        if began >= end {
            return Ok(times);
        }
        stream.write_all(&request).await?;
        answer.clear();
        while !answer.ends_with(END) {
            if stream.read_buf(&mut answer).await? == 0 || answer.len() > 4000 {
                return Err(
                    format!("unexpected response: {}", String::from_utf8_lossy(&answer)).into()
                );
            }
        }
        times.push(began.elapsed());
    }
}
