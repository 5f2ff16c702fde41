//! The connections of tarpc and of the floor: Unix sockets, or TCP with TLS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use harness::{Failure, tls};
use tarpc::tokio_util::either::Either;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The read buffer below TLS, as large as nebula's. Without it, rustls reads 4 KiB at a time.
const READ_BUFFER: usize = 128 << 10;

pub(crate) type Socket = Either<UnixStream, TlsStream<BufReader<TcpStream>>>;

/// Where a server listens.
pub enum Listen {
    Unix(String),
    Tls(IpAddr),
}

/// Answers one client in a task, and returns the address.
pub(crate) async fn serve<F: Future<Output = Result<(), Failure>> + Send>(
    listen: Listen,
    answer: impl FnOnce(Socket) -> F + Send + 'static,
) -> Result<String, Failure> {
    match listen {
        Listen::Unix(path) => {
            let listener = UnixListener::bind(&path)?;
            tokio::spawn(async move { answer(Either::Left(listener.accept().await?.0)).await });
            Ok(path)
        }
        Listen::Tls(ip) => {
            let listener = TcpListener::bind((ip, 0)).await?;
            let addr = listener.local_addr()?;
            tokio::spawn(async move {
                let stream = encrypt(listener.accept().await?.0, true).await?;
                answer(Either::Right(stream)).await
            });
            Ok(addr.to_string())
        }
    }
}

pub(crate) async fn connect(addr: &str) -> Result<Socket, Failure> {
    Ok(match addr.parse::<SocketAddr>() {
        Ok(addr) => Either::Right(encrypt(TcpStream::connect(addr).await?, false).await?),
        Err(_) => Either::Left(UnixStream::connect(addr).await?),
    })
}

/// Runs the TLS handshake of the server or the client.
async fn encrypt(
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
