//! Fenced registers, one per lock. Each register rejects any fencing token lower than the highest
//! token it has seen.
//!
//! The test process hosts the registers, and other processes write to them through a socket in
//! their directory, so neither a cluster fault nor a process exit affects them.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
#[cfg(windows)]
use tokio::net::{TcpListener as Listener, TcpStream as Stream};
#[cfg(unix)]
use tokio::net::{UnixListener as Listener, UnixStream as Stream};
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// The name of the socket.
const SOCKET: &str = "registers";

/// The tokens that the registers have seen.
#[derive(Debug, Default)]
struct SeenTokens {
    /// The highest token, by lock name.
    greatest: BTreeMap<String, u64>,
    /// How many times a higher token has arrived.
    count: usize,
    /// The client that wrote last.
    client: String,
}

/// The registers of a test.
#[derive(Debug)]
pub struct Registers {
    seen: watch::Sender<SeenTokens>,
    server: AbortHandle,
}

impl Registers {
    /// Creates registers to which processes can [`write_to_register`] with the same directory.
    ///
    /// # Errors
    ///
    /// The socket cannot be bound.
    pub fn serve(dir: &Path) -> io::Result<Self> {
        let listener = listen(&dir.join(SOCKET))?;
        let seen = watch::Sender::<SeenTokens>::default();
        let registers = seen.clone();
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A process may be suspended in the middle of its request.
                tokio::spawn(answer(stream, registers.clone()));
            }
        });
        Ok(Self { seen, server: server.abort_handle() })
    }

    /// Waits until a new highest token is written to this lock's register.
    pub async fn next_token(&self, lock: &str) {
        let greatest = |seen: &SeenTokens| seen.greatest.get(lock).copied();
        let known = greatest(&self.seen.borrow());
        // The sender lives as long as this call.
        let _ = self.seen.subscribe().wait_for(|seen| greatest(seen) > known).await;
    }

    /// How many times a new highest token was written to a register.
    pub fn token_count(&self) -> usize {
        self.seen.borrow().count
    }

    /// The client that wrote last. It usually still holds its lock.
    pub fn last_client(&self) -> String {
        self.seen.borrow().client.clone()
    }

    /// Waits until [`token_count`](Self::token_count) reaches `count`.
    pub async fn wait_for_tokens(&self, count: usize) {
        // The sender lives as long as this call.
        let _ = self.seen.subscribe().wait_for(|seen| seen.count >= count).await;
    }
}

impl Drop for Registers {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// Writes with this token. Returns whether the register of the lock accepts it.
///
/// # Errors
///
/// The test no longer serves the registers.
pub async fn write_to_register(
    dir: &Path,
    client: &str,
    lock: &str,
    token: u64,
) -> io::Result<bool> {
    let mut stream = connect(&dir.join(SOCKET)).await?;
    stream.write_u64(token).await?;
    stream.write_all(format!("{client} {lock}").as_bytes()).await?;
    stream.shutdown().await?;
    Ok(stream.read_u8().await? == 1)
}

#[cfg(unix)]
fn listen(path: &Path) -> io::Result<Listener> {
    Listener::bind(path)
}

#[cfg(unix)]
async fn connect(path: &Path) -> io::Result<Stream> {
    Stream::connect(path).await
}

/// Tokio has no Unix sockets on Windows, so the file holds the address of a loopback socket.
#[cfg(windows)]
fn listen(path: &Path) -> io::Result<Listener> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    std::fs::write(path, listener.local_addr()?.to_string())?;
    Listener::from_std(listener)
}

#[cfg(windows)]
async fn connect(path: &Path) -> io::Result<Stream> {
    Stream::connect(std::fs::read_to_string(path)?).await
}

async fn answer(mut stream: Stream, registers: watch::Sender<SeenTokens>) -> io::Result<()> {
    let token = stream.read_u64().await?;
    let mut names = String::new();
    stream.read_to_string(&mut names).await?;
    let (client, lock) = names.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
    let mut is_accepted = false;
    registers.send_if_modified(|seen| {
        let greatest = seen.greatest.entry(lock.to_owned()).or_default();
        is_accepted = token >= *greatest;
        let is_new = token > *greatest;
        *greatest = token.max(*greatest);
        seen.count += usize::from(is_new);
        seen.client = client.to_owned();
        is_new
    });
    stream.write_u8(is_accepted.into()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn register_rejects_a_stale_fencing_token() {
        let dir = tempfile::tempdir().unwrap();
        let registers = Registers::serve(dir.path()).unwrap();
        let write =
            async |lock, token| write_to_register(dir.path(), "web", lock, token).await.unwrap();
        let (next, accepted) = tokio::join!(registers.next_token("a"), write("a", 5));
        assert_eq!((next, accepted), ((), true));
        assert!(write("a", 5).await && write("b", 4).await && write("a", 7).await);
        assert!(!write("a", 6).await && write("b", 5).await);
        assert_eq!((registers.token_count(), registers.last_client()), (4, "web".to_owned()));
    }
}
