//! The baseline: all calls on one QUIC stream, echoed by the task that reads them.

use std::net::SocketAddr;

use bytes::Bytes;
use harness::Failure;
use quinn::{Connection, Endpoint, RecvStream, SendStream};
use tokio::sync::OnceCell;

use super::mux::{Batch, Caller, Sink, Source, answer};
use super::quic::{On, endpoint};
use super::{Peer, Served, ServerOptions};

/// The maximum number of concurrent streams of a peer. This baseline opens only one stream.
const STREAMS: u32 = 64;
/// The maximum size of a read.
const READ: usize = 64 << 10;

/// A client of the raw echo.
#[derive(Clone)]
pub struct QuinnMux {
    calls: Caller,
    connection: Connection,
}

impl QuinnMux {
    /// Accepts connections and echoes their payloads.
    pub fn accept(endpoint: Endpoint) {
        tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                tokio::spawn(async move {
                    let connection = incoming.await?;
                    let (send, recv) = connection.accept_bi().await?;
                    answer(send, recv).await
                });
            }
        });
    }

    /// Connects from this endpoint.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn dial(endpoint: &Endpoint, addr: SocketAddr) -> Result<Self, Failure> {
        let connection = endpoint.connect(addr, "localhost")?.await?;
        let (send, recv) = connection.open_bi().await?;
        Ok(Self { calls: Caller::new(send, recv), connection })
    }
}

impl Peer for QuinnMux {
    async fn serve(_: ServerOptions) -> Result<Served, Failure> {
        let endpoint = endpoint(&On::Loopback, STREAMS)?;
        let addr = endpoint.local_addr()?;
        Self::accept(endpoint.clone());
        Ok(Served::at(addr, endpoint))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        // Like a node: one socket for all connections.
        static ENDPOINT: OnceCell<Endpoint> = OnceCell::const_new();
        let endpoint = ENDPOINT.get_or_try_init(async || endpoint(&On::Loopback, STREAMS)).await?;
        Self::dial(endpoint, addr.parse()?).await
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        self.calls.call(payload).await
    }

    async fn close(self) {
        self.connection.close(0_u32.into(), b"");
    }
}

impl Sink for SendStream {
    async fn write(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        match batch.parts() {
            Some(parts) => {
                self.write_all_chunks(parts).await?;
                parts.clear();
            }
            None => {
                self.write_all(&batch.tail).await?;
                batch.tail.clear();
            }
        }
        Ok(())
    }
}

impl Source for RecvStream {
    async fn read(&mut self) -> Result<Option<Bytes>, Failure> {
        Ok(self.read_chunk(READ, true).await?.map(|chunk| chunk.bytes))
    }
}
