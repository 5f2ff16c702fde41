//! The gateway as seen by clients and proxies: streams, events and server shutdown.

mod access;
mod cluster;
mod events;
mod gzip;
mod keys;
mod mcp;
mod openapi;
#[cfg(unix)]
mod proxy;
mod requests;
mod routes;
mod server;
mod slow_schemas;
mod streams;
mod termination;

use std::net::SocketAddr;
use std::time::Duration;

use nebula::prelude::*;
use nebula::stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);

#[service(global)]
trait Player {
    /// Sends the digits of the script. `p` waits 20 s, `e` returns an application error and `x`
    /// panics.
    #[api(timeout = "60s")]
    async fn play(&self, script: String) -> impl Stream<Item = Result<u32, String>>;
}

struct Recorder;

impl Player for Recorder {
    async fn play(&self, script: String) -> impl Stream<Item = Result<u32, String>> {
        let steps: Vec<_> = script.chars().collect();
        stream::unfold(steps.into_iter(), |mut steps| async move {
            let item = loop {
                match steps.next()? {
                    'p' => tokio::time::sleep(Duration::from_secs(20)).await,
                    'x' => panic!("deliberate panic"),
                    'e' => break Err("the tape has torn".to_owned()),
                    digit => break Ok(digit.to_digit(10).unwrap()),
                }
            };
            Some((item, steps))
        })
    }
}

/// Returns a raw `POST` request with this body.
fn post(path: &str, version: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/{version}\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n\
         {body}"
    )
}

/// Sends a request, and reads until the server closes the connection. Returns the response, and
/// whether the connection closed cleanly.
async fn exchange(at: SocketAddr, request: &str) -> (String, bool) {
    let mut connection = TcpStream::connect(at).await.unwrap();
    connection.write_all(request.as_bytes()).await.unwrap();
    read_all(&mut connection).await
}

async fn read_all(connection: &mut (impl AsyncRead + Unpin)) -> (String, bool) {
    let mut bytes = Vec::new();
    let read = async {
        loop {
            match connection.read_buf(&mut bytes).await {
                Ok(0) => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    };
    let ended = tokio::time::timeout(PATIENCE, read).await.expect("the connection was not closed");
    (String::from_utf8(bytes).unwrap(), ended)
}
