//! A minimal HTTP client, with the gateway that it talks to.

use nebula_gateway::{Gateway, serve};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::PATIENCE;

/// One response, whose body is read by lines.
#[derive(Debug)]
pub struct Browser {
    pub status: u16,
    headers: Vec<String>,
    body: Lines<BufReader<TcpStream>>,
    server: JoinHandle<()>,
}

impl Browser {
    /// Starts the gateway, and sends it one request. Each header must end with CRLF.
    pub async fn open(gateway: Gateway, route: &str, headers: &str, body: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut connection = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let router = gateway.router();
        let server = tokio::spawn(async {
            serve(listener, router, std::future::pending::<()>()).await;
        });
        let request = format!(
            "{route} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        connection.write_all(request.as_bytes()).await.unwrap();
        let body = BufReader::new(connection).lines();
        let mut browser = Self { status: 0, headers: Vec::new(), body, server };
        browser.status = browser.line().await.unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        while let Some(header) = browser.line().await.filter(|line| !line.is_empty()) {
            browser.headers.push(header);
        }
        browser
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find_map(|it| it.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Returns the data of the next server-sent event, or `None` once the stream is closed.
    pub async fn event(&mut self) -> Option<serde_json::Value> {
        loop {
            if let Some(data) = self.line().await?.strip_prefix("data:") {
                return Some(serde_json::from_str(data).unwrap());
            }
        }
    }

    async fn line(&mut self) -> Option<String> {
        timeout(PATIENCE, self.body.next_line()).await.expect("no response").unwrap()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.server.abort();
    }
}
