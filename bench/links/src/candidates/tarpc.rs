//! tarpc with bincode, over TLS, plain TCP or a Unix socket.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use harness::{Failure, tls};
use tarpc::context::{self, Context};
use tarpc::serde_transport;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::Peer;

/// The read buffer below TLS, as large as nebula's. Without it, rustls reads 4 KiB at a time.
const READ_BUFFER: usize = 128 << 10;
/// An abstract name, which is private to the benchmark's network namespace.
const UNIX_NAME: &str = "\0tarpc";

#[tarpc::service]
pub trait Echoer {
    /// Returns its argument.
    async fn echo(payload: Bytes) -> Bytes;
}

#[derive(Clone)]
struct Parrot;

impl Echoer for Parrot {
    async fn echo(self, _: Context, payload: Bytes) -> Bytes {
        payload
    }
}

#[derive(Clone)]
pub struct Tarpc(EchoerClient);

/// Runs the TLS handshake of the server or the client.
pub async fn encrypt(
    stream: TcpStream,
    is_server: bool,
) -> Result<TlsStream<BufReader<TcpStream>>, Failure> {
    stream.set_nodelay(true)?;
    let stream = BufReader::with_capacity(READ_BUFFER, stream);
    let mut stream = if is_server {
        TlsStream::from(TlsAcceptor::from(Arc::new(tls::server()?)).accept(stream).await?)
    } else {
        let connector = TlsConnector::from(Arc::new(tls::client()?));
        connector.connect("localhost".try_into()?, stream).await?.into()
    };
    match &mut stream {
        TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(Some(2 * READ_BUFFER)),
        TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(Some(2 * READ_BUFFER)),
    }
    Ok(stream)
}

async fn answer(stream: impl AsyncRead + AsyncWrite + 'static) -> Result<(), Failure> {
    let transport = serde_transport::Transport::from((stream, Bincode::default()));
    let calls = BaseChannel::with_defaults(transport).execute(Parrot.serve());
    calls.for_each(async |call| drop(tokio::spawn(call))).await;
    Ok(())
}

fn client(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Tarpc {
    let transport = serde_transport::Transport::from((stream, Bincode::default()));
    Tarpc(EchoerClient::new(tarpc::client::Config::default(), transport).spawn())
}

impl Peer for Tarpc {
    async fn serve(id: &str, ip: IpAddr) -> Result<String, Failure> {
        if id == "tarpc-unix" {
            let listener = UnixListener::bind(UNIX_NAME)?;
            tokio::spawn(async move { answer(listener.accept().await?.0).await });
            return Ok("-".to_owned());
        }
        let (listener, has_tls) = (TcpListener::bind((ip, 0)).await?, id == "tarpc-tls");
        let addr = listener.local_addr()?;
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await?;
            stream.set_nodelay(true)?;
            if has_tls { answer(encrypt(stream, true).await?).await } else { answer(stream).await }
        });
        Ok(addr.to_string())
    }

    async fn connect(id: &str, contact: &str) -> Result<Self, Failure> {
        if id == "tarpc-unix" {
            return Ok(client(UnixStream::connect(UNIX_NAME).await?));
        }
        let stream = TcpStream::connect(contact).await?;
        stream.set_nodelay(true)?;
        Ok(if id == "tarpc-tls" { client(encrypt(stream, false).await?) } else { client(stream) })
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        Ok(self.0.echo(context::current(), payload).await?)
    }
}
