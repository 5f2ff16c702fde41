//! The floor: an echo of bytes over TLS, with one task on each side and one batch in flight.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use harness::Failure;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_rustls::TlsStream;

use super::Peer;
use super::tarpc::encrypt;
use crate::load::{Load, Sample, sample};

#[derive(Clone)]
pub struct Floor(Arc<Mutex<TlsStream<BufReader<TcpStream>>>>);

impl Peer for Floor {
    async fn serve(_: &str, ip: IpAddr) -> Result<String, Failure> {
        let listener = TcpListener::bind((ip, 0)).await?;
        let addr = listener.local_addr()?;
        tokio::spawn(async move {
            let (mut stream, mut batch) =
                (encrypt(listener.accept().await?.0, true).await?, Vec::new());
            while let Ok(length) = stream.read_u32().await {
                batch.resize(length as usize, 0);
                stream.read_exact(&mut batch).await?;
                stream.write_all(&batch).await?;
                stream.flush().await?;
            }
            Ok::<_, Failure>(())
        });
        Ok(addr.to_string())
    }

    async fn connect(_: &str, contact: &str) -> Result<Self, Failure> {
        Ok(Self(Arc::new(Mutex::new(encrypt(TcpStream::connect(contact).await?, false).await?))))
    }

    /// `payload` starts with its length.
    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        let mut stream = self.0.lock().await;
        stream.write_all(&payload).await?;
        stream.flush().await?;
        let mut reply = Vec::with_capacity(payload.len() - 4);
        while reply.len() < payload.len() - 4 {
            if stream.read_buf(&mut reply).await? == 0 {
                return Err("the server closed the connection".into());
            }
        }
        Ok(reply.into())
    }

    /// Sends the payloads of all callers as one batch.
    async fn run(self, load: Load) -> Result<Sample, Failure> {
        let payloads = load.payload.repeat(load.callers);
        let length = u32::try_from(payloads.len())?.to_be_bytes();
        let batch = Bytes::from([&length[..], &payloads].concat());
        let (began, mut latencies) = (Instant::now(), Vec::new());
        while began.elapsed() < load.time {
            let sent = Instant::now();
            self.echo(batch.clone()).await?;
            latencies.extend(std::iter::repeat_n(sent.elapsed(), load.callers));
        }
        Ok(sample(&latencies, began))
    }
}
