//! The floor: about the least that a multiplexing client and server can do with tokio and bincode.
//! It has no deadlines, cancellation, limits or routing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use harness::Failure;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, mpsc};

use crate::Client;
use crate::backend::Backend;
use crate::messages::Item;
use crate::socket::{self, Listen, Socket};
use crate::workloads::{Call, majority_of};

const READ_BYTES: usize = 64 << 10;

fn write_frame(out: &mut Vec<u8>, id: u64, item: &Item) -> Result<(), Failure> {
    out.extend(u32::try_from(bincode::serialized_size(&(id, item))?)?.to_le_bytes());
    Ok(bincode::serialize_into(out, &(id, item))?)
}

fn take_frame(buffer: &mut BytesMut) -> Result<Option<(u64, Item)>, Failure> {
    let Some((length, rest)) = buffer.split_first_chunk() else { return Ok(None) };
    let Some(frame) = rest.get(..u32::from_le_bytes(*length) as usize) else { return Ok(None) };
    let message = bincode::deserialize(frame)?;
    buffer.advance(4 + frame.len());
    Ok(Some(message))
}

async fn read(socket: &mut Socket, buffer: &mut BytesMut) -> Result<(), Failure> {
    buffer.reserve(READ_BYTES);
    if socket.read_buf(buffer).await? == 0 { Err("the peer has left".into()) } else { Ok(()) }
}

async fn write(socket: &mut Socket, buffer: &mut Vec<u8>) -> Result<(), Failure> {
    socket.write_all(buffer).await?;
    buffer.clear();
    Ok(socket.flush().await?)
}

/// Polls all handlers in the task of the connection.
async fn answer(mut socket: Socket, backend: Backend) -> Result<(), Failure> {
    let (mut input, mut output) = (BytesMut::new(), Vec::new());
    let mut handlers = FuturesUnordered::new();
    loop {
        tokio::select! {
            result = read(&mut socket, &mut input) => {
                result?;
                while let Some(request) = take_frame(&mut input)? {
                    handlers.push(backend.echo(request));
                }
            }
            Some((id, item)) = handlers.next() => {
                write_frame(&mut output, id, &item)?;
                while let Some(Some((id, item))) = handlers.next().now_or_never() {
                    write_frame(&mut output, id, &item)?;
                }
                write(&mut socket, &mut output).await?;
            }
        }
    }
}

/// Serves one client, and returns the address.
///
/// # Errors
/// The socket cannot be bound.
pub fn serve(listen: Listen, backend: Backend) -> BoxFuture<'static, Result<String, Failure>> {
    socket::serve(listen, |socket| answer(socket, backend)).boxed()
}

#[derive(Default)]
struct Connection {
    calls: Mutex<Calls>,
    has_output: Notify,
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    output: Vec<u8>,
    waiting: HashMap<u64, mpsc::UnboundedSender<Item>>,
}

impl Connection {
    fn send(&self, item: &Item, replies: mpsc::UnboundedSender<Item>) -> Result<(), Failure> {
        let calls = &mut *self.calls.lock().unwrap();
        calls.last_id += 1;
        calls.waiting.insert(calls.last_id, replies);
        if calls.output.is_empty() {
            self.has_output.notify_one();
        }
        write_frame(&mut calls.output, calls.last_id, item)
    }

    async fn run(self: Arc<Self>, mut socket: Socket) -> Result<(), Failure> {
        let (mut input, mut output) = (BytesMut::new(), Vec::new());
        loop {
            tokio::select! {
                result = read(&mut socket, &mut input) => {
                    result?;
                    while let Some((id, item)) = take_frame(&mut input)? {
                        let caller = self.calls.lock().unwrap().waiting.remove(&id);
                        // A quorum does not wait for its stragglers.
                        let _ = caller.ok_or("unknown call")?.send(item);
                    }
                }
                () = self.has_output.notified() => {
                    if self.calls.lock().unwrap().waiting.len() > 1 {
                        tokio::task::yield_now().await;
                    }
                    std::mem::swap(&mut output, &mut self.calls.lock().unwrap().output);
                    write(&mut socket, &mut output).await?;
                }
            }
        }
    }
}

/// Connects to the addresses that [`serve`] returned.
///
/// # Errors
/// A server is unreachable.
pub fn connect(addrs: Vec<String>) -> BoxFuture<'static, Result<Arc<dyn Client>, Failure>> {
    Box::pin(async {
        let mut servers = Vec::new();
        for addr in addrs {
            let connection = Arc::<Connection>::default();
            tokio::spawn(Arc::clone(&connection).run(socket::connect(&addr).await?));
            servers.push(connection);
        }
        Ok(Arc::new(Floor(servers)) as _)
    })
}

struct Floor(Vec<Arc<Connection>>);

async fn gather(servers: &[Arc<Connection>], item: Item, needed: usize) -> Result<Item, Failure> {
    let (sender, mut replies) = mpsc::unbounded_channel();
    servers.iter().try_for_each(move |server| server.send(&item, sender.clone()))?;
    for _ in 1..needed {
        replies.recv().await;
    }
    Ok(replies.recv().await.ok_or("a reply is missing")?)
}

impl Client for Floor {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>> {
        let all = &self.0[..];
        Box::pin(async move {
            Ok(match call {
                Call::Item(it) => Call::Item(gather(&all[..1], it, 1).await?),
                Call::All(it) => Call::All(gather(all, it, all.len()).await?),
                Call::Quorum(it) => Call::Quorum(gather(all, it, majority_of(all.len())).await?),
                _ => return Err("not supported by the floor".into()),
            })
        })
    }

    fn supports(&self, call: &Call) -> bool {
        matches!(call, Call::Item(_) | Call::All(_) | Call::Quorum(_))
    }
}
