//! Core NATS as the peer of casts: a publisher, a broker on loopback, and a subscriber that counts.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_nats::ConnectOptions;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use harness::Failure;
use serde::Deserialize;

use crate::Client;
use crate::backend::Backend;
use crate::workloads::{BURST_CASTS, Call};

const SUBJECT: &str = "casts";
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A `nats-server` process, killed on drop.
pub struct Broker {
    child: Child,
    /// The URL, a comma, and the path of the certificate, which is empty without TLS.
    pub addr: String,
}

/// The file in which the broker reports its URLs.
#[derive(Deserialize)]
struct Ports {
    nats: [String; 1],
}

impl Broker {
    /// Starts a broker that keeps its files in `directory`.
    ///
    /// # Errors
    /// `nats-server` is missing, or does not start.
    pub fn start(directory: &Path, is_encrypted: bool) -> Result<Self, Failure> {
        let mut command = Command::new("nats-server");
        command.args(["--addr", "127.0.0.1", "--port", "-1", "--ports_file_dir"]).arg(directory);
        let mut certificate = PathBuf::new();
        if is_encrypted {
            let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
            let key = directory.join("nats.key");
            certificate = directory.join("nats.crt");
            std::fs::write(&certificate, own.cert.pem())?;
            std::fs::write(&key, own.signing_key.serialize_pem())?;
            command.args(["--tls", "--tlscert"]).arg(&certificate).arg("--tlskey").arg(key);
        }

        let child = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.map_err(|error| format!("cannot run nats-server: {error}"))?;
        let mut broker = Self { child, addr: String::new() };

        let path = directory.join(format!("nats-server_{}.ports", broker.id()));
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            // The file is missing or incomplete until the broker listens.
            let text = std::fs::read(&path).unwrap_or_default();
            if let Ok(Ports { nats: [url] }) = serde_json::from_slice(&text) {
                broker.addr = format!("{url},{}", certificate.display());
                return Ok(broker);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Err("nats-server did not start".into())
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // These fail only if the broker has exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn open(addr: &str) -> Result<async_nats::Client, Failure> {
    let (url, certificate) = addr.split_once(',').ok_or("invalid address of the broker")?;
    let mut options = ConnectOptions::new();
    if !certificate.is_empty() {
        options = options.require_tls(true).add_root_certificates(certificate.into());
    }
    Ok(options.connect(url.to_owned()).await?)
}

/// Subscribes at the broker with this address, and returns the address.
///
/// # Errors
/// The broker is unreachable.
pub fn serve(addr: String, backend: Backend) -> BoxFuture<'static, Result<String, Failure>> {
    Box::pin(async {
        let client = open(&addr).await?;
        let mut messages = client.subscribe(SUBJECT).await?;
        client.flush().await?;

        tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                let Some(inbox) = message.reply else {
                    backend.count_cast();
                    continue;
                };
                backend.burst_handled().await;
                if let Err(error) = client.publish(inbox, Bytes::new()).await {
                    eprintln!("cannot reply: {error}");
                }
            }
        });
        Ok(addr)
    })
}

/// Connects to the address that [`serve`] returned.
///
/// # Errors
/// The broker is unreachable.
pub fn connect(addrs: Vec<String>) -> BoxFuture<'static, Result<Arc<dyn Client>, Failure>> {
    Box::pin(async move {
        let addr = addrs.first().ok_or("no broker")?;
        Ok(Arc::new(Nats(open(addr).await?)) as _)
    })
}

struct Nats(async_nats::Client);

impl Client for Nats {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>> {
        Box::pin(async move {
            let (Call::Casts(value) | Call::ReadyCasts(value)) = &call else {
                return Err("not measured with NATS".into());
            };
            for _ in 0..BURST_CASTS {
                self.0.publish(SUBJECT, value.clone()).await?;
            }
            self.0.request(SUBJECT, Bytes::new()).await?;
            Ok(call)
        })
    }

    fn supports(&self, call: &Call) -> bool {
        call.is_burst()
    }
}
