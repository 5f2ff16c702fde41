//! Streaming calls: server streaming, client streaming and bidirectional.

use std::assert_matches;
use std::convert::Infallible;
use std::future::poll_fn;

use macula::rpc::{
    CallInput, ItemBuffer, ItemReader, ItemWriter, ItemsError, ReplyItems, StartInput,
};

use tokio::runtime::Handle;

use super::*;

/// Sends items of the requested count and length.
const SEND: u64 = 10;
/// Like `SEND`, but panics after the last item.
const SEND_AND_PANIC: u64 = 11;
/// Reads its input, and replies with the number and the length of its items.
const RECEIVE: u64 = 12;
/// Echoes each item of its input.
const ECHO: u64 = 13;
/// Starts sending items, and then hangs.
const SILENT: u64 = 14;

struct Streaming;

impl Handler for Streaming {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(async move {
            let fault = |error: ItemsError| HandlerError::Panicked(error.to_string());
            let input = || call.lease.input_items().unwrap();
            match call.method {
                method @ (0 | 1) => {
                    let (items, length) = read_sizes(&call.body);
                    let mut writer = call.lease.reply_items().map_err(fault)?;
                    for n in 0..items {
                        send(&mut writer, &item(n, length)).await.map_err(fault)?;
                    }
                    assert_eq!(method, 0, "on purpose");
                    finish(&mut writer).await.map_err(fault)?;
                }
                2 => {
                    let (mut input, mut items, mut bytes) = (input(), 0, 0);
                    while let Some(item) = next(&mut input).await.map_err(fault)? {
                        (items, bytes) = (items + 1, bytes + item.len());
                    }
                    return Ok(sizes(items, bytes).into());
                }
                3 => {
                    let mut input = input();
                    let mut writer = call.lease.reply_items().map_err(fault)?;
                    while let Some(item) = next(&mut input).await.map_err(fault)? {
                        send(&mut writer, &item).await.map_err(fault)?;
                    }
                    finish(&mut writer).await.map_err(fault)?;
                }
                _ => {
                    let mut writer = call.lease.reply_items().map_err(fault)?;
                    poll_fn(|cx| writer.poll_flush(&mut ItemBuffer::default(), cx))
                        .await
                        .map_err(fault)?;
                    std::future::pending::<()>().await;
                }
            }
            Ok(Bytes::new().into())
        })
    }
}

fn streaming_service() -> Service {
    let method = |id: u64| Method::new(format!("m{id}"), id, KEY, Gate::new(4096, 0));
    Service::new("Streams", (SEND..=SILENT).map(method), Arc::new(Streaming))
}

fn item(number: usize, length: usize) -> Vec<u8> {
    vec![number as u8; length]
}

fn sizes(items: usize, length: usize) -> Bytes {
    [items as u64, length as u64].map(u64::to_le_bytes).concat().into()
}

fn read_sizes(body: &[u8]) -> (usize, usize) {
    let read = |at: usize| u64::from_le_bytes(body[at..at + 8].try_into().unwrap()) as usize;
    (read(0), read(8))
}

async fn send(writer: &mut ItemWriter, item: &[u8]) -> Result<(), ItemsError> {
    let mut items = ItemBuffer::default();
    let Ok(()) = items.push(|out| {
        out.extend_from_slice(item);
        Ok::<_, Infallible>(None)
    });
    poll_fn(|cx| writer.poll_flush(&mut items, cx)).await
}

async fn finish(writer: &mut ItemWriter) -> Result<(), ItemsError> {
    let mut items = ItemBuffer::default();
    items.push_end();
    poll_fn(|cx| writer.poll_flush(&mut items, cx)).await?;
    writer.finish().await
}

async fn next(reader: &mut ItemReader) -> Result<Option<Bytes>, ItemsError> {
    poll_fn(|cx| reader.poll_next(cx)).await
}

async fn receive(items: &mut ReplyItems) -> Result<Option<Bytes>, RpcError> {
    poll_fn(|cx| items.poll_next(cx)).await
}

/// Opens a call whose reply is a stream of items.
async fn open(
    from: &Mesh,
    to: &Mesh,
    method: u64,
    body: Bytes,
    input: Option<StartInput>,
) -> Result<Box<ReplyItems>, RpcError> {
    let mut call = from.open_vectored(to.id(), request(method, body), Vec::new(), input);
    (&mut call).await.result?;
    Ok(call.take_items().unwrap())
}

/// Sends these items as input, unless the call ends first.
fn input(items: usize, length: usize) -> Option<StartInput> {
    let send_all = async move |mut input: CallInput| {
        poll_fn(|cx| input.writer.poll_wanted(cx)).await?;
        input.begin();
        for n in 0..items {
            send(&mut input.writer, &item(n, length)).await?;
        }
        finish(&mut input.writer).await?;
        poll_fn(|cx| input.writer.poll_done(cx)).await?;
        input.limit_reply(PATIENCE);
        Ok::<_, ItemsError>(())
    };
    Some(Box::new(move |input| drop(tokio::spawn(async move { send_all(input).await }))))
}

#[tokio::test(start_paused = true)]
async fn reply_items_arrive_in_order_and_end_for_all_sizes() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(streaming_service())).await;
    for (items, length) in [(0, 0), (1, 1), (3, 40_000), (5000, 7), (40, 300_000), (2, 5 << 20)] {
        let mut reply = open(&client, &server, SEND, sizes(items, length), None).await.unwrap();
        for n in 0..items {
            assert_eq!(receive(&mut reply).await.unwrap().unwrap(), item(n, length));
        }
        assert_eq!(receive(&mut reply).await, Ok(None));
        assert_eq!(receive(&mut reply).await, Ok(None), "the stream is fused");
    }
    assert_eq!(ask(&client, &server, 99).await, Err(RpcError::UnknownMethod));
}

#[tokio::test(start_paused = true)]
async fn reply_items_are_followed_by_the_reason_when_the_handler_panics() {
    let network = MemoryNetwork::new(2);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let body = sizes(300, 2000);
    let mut reply = open(&client, &server, SEND_AND_PANIC, body, None).await.unwrap();
    for n in 0..300 {
        assert_eq!(receive(&mut reply).await.unwrap().unwrap(), item(n, 2000));
    }
    let failure = receive(&mut reply).await.unwrap_err();
    assert_matches!(&failure, RpcError::Panicked(why) if why.contains("on purpose"), "{failure}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn reply_items_end_with_an_error_when_the_connection_is_lost() {
    let network = MemoryNetwork::new(3);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let mut reply = open(&client, &server, SILENT, Bytes::new(), None).await.unwrap();
    assert!(
        timeout(PATIENCE * 100, receive(&mut reply)).await.is_err(),
        "a stream has no deadline"
    );
    network.unplug(server.addr());
    server.abort();
    assert_eq!(timeout(PATIENCE * 2, receive(&mut reply)).await, Ok(Err(RpcError::Disconnected)));
}

#[tokio::test(start_paused = true)]
async fn input_is_read_by_the_handler_before_it_replies() {
    let network = MemoryNetwork::new(4);
    let (server, client) = two(&network, Some(streaming_service())).await;
    for (items, length) in [(0, 0), (1, 1), (3000, 9), (50, 400_000)] {
        let call = client.open_vectored(
            server.id(),
            request(RECEIVE, ""),
            Vec::new(),
            input(items, length),
        );
        let reply = call.await.result.unwrap();
        assert_eq!(read_sizes(&reply), (items, items * length));
    }
}

#[tokio::test(start_paused = true)]
async fn items_flow_in_both_directions_concurrently() {
    let network = MemoryNetwork::new(5);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let mut reply = open(&client, &server, ECHO, Bytes::new(), input(200, 50_000)).await.unwrap();
    for n in 0..200 {
        assert_eq!(receive(&mut reply).await.unwrap().unwrap(), item(n, 50_000));
    }
    assert_eq!(receive(&mut reply).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn call_with_input_is_rejected_and_its_input_kept_when_the_method_is_unknown() {
    let network = MemoryNetwork::new(6);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let (sent, wanted) = tokio::sync::oneshot::channel();
    let start: StartInput = Box::new(move |mut input: CallInput| {
        tokio::spawn(async move {
            let wanted = poll_fn(|cx| input.writer.poll_wanted(cx)).await;
            sent.send(wanted).unwrap();
        });
    });
    let call = client.open_vectored(server.id(), request(99, ""), Vec::new(), Some(start));
    assert_eq!(call.await.result, Err(RpcError::UnknownMethod));
    assert_eq!(wanted.await.unwrap(), Err(ItemsError::Lost), "no input was consumed");
}

#[tokio::test(start_paused = true)]
async fn call_ends_with_the_reason_when_its_input_fails() {
    let network = MemoryNetwork::new(7);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let start: StartInput = Box::new(move |mut input: CallInput| {
        tokio::spawn(async move {
            send(&mut input.writer, b"one").await.unwrap();
            input.fail(RpcError::Input("no such file".to_owned()));
        });
    });
    let call = client.open_vectored(server.id(), request(RECEIVE, ""), Vec::new(), Some(start));
    assert_eq!(call.await.result, Err(RpcError::Input("no such file".into())));
    tokio::time::sleep(PROPAGATION_TIMEOUT).await;
    assert_eq!(server.serving(), 0, "the handler was cancelled");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn stalled_readers_do_not_block_calls_or_other_streams() {
    let network = MemoryNetwork::new(8);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let mut still = Vec::new();
    for n in 0..300 {
        let mut reply = open(&client, &server, SEND, sizes(1000, 100_000), None).await.unwrap();
        if n % 3 == 0 {
            // Read some items first, so that the flow-control window grows before the stall.
            for _ in 0..20 {
                receive(&mut reply).await.unwrap();
            }
        }
        still.push(reply);
    }
    let mut reply = open(&client, &server, SEND, sizes(100, 1 << 20), None).await.unwrap();
    for _ in 0..100 {
        assert_eq!(receive(&mut reply).await.unwrap().unwrap().len(), 1 << 20);
    }
    let call =
        client.open_vectored(server.id(), request(RECEIVE, ""), Vec::new(), input(10, 1 << 20));
    assert!(call.await.result.is_ok());
    assert_eq!(server.serving(), 300);
    drop((still, reply));
    tokio::time::sleep(PROPAGATION_TIMEOUT).await;
    assert_eq!(server.serving(), 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn dropped_streams_leave_nothing_behind() {
    let network = MemoryNetwork::new(9);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let tasks_before = tasks();
    // Far more streams than a connection allows concurrently.
    for n in 0..10_000_u64 {
        let method = [SEND, ECHO, SILENT][n as usize % 3];
        let opening = open(&client, &server, method, sizes(20, 5000), input(20, 5000));
        match n % 4 {
            0 => drop(timeout(Duration::from_micros(n % 700), opening).await),
            read => {
                let mut reply = opening.await.unwrap();
                for _ in 1..read {
                    drop(timeout(Duration::from_millis(5), receive(&mut reply)).await);
                }
            }
        }
    }
    tokio::time::sleep(PROPAGATION_TIMEOUT).await;
    assert_eq!(server.serving(), 0);
    // A worker is evicted after it has been idle for at most 200 ms.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(tasks(), tasks_before);
    let held: Vec<_> = futures_util::future::join_all(
        (0..500).map(|_| open(&client, &server, SILENT, Bytes::new(), None)),
    )
    .await;
    let failed = held.iter().find_map(|opened| opened.as_ref().err());
    assert_eq!(failed, None, "the full stream capacity is available again");
}

#[tokio::test(start_paused = true)]
async fn items_keep_their_order_while_they_move_to_links_that_break() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let is_done = AtomicBool::new(false);
    // Both streams of the call start on QUIC, and open the link.
    let echo = async {
        let input = input(usize::MAX, 30_000);
        let mut reply = open(&client, &server, ECHO, Bytes::new(), input).await.unwrap();
        for n in (0..).take_while(|_| !is_done.load(Ordering::SeqCst)) {
            assert!(receive(&mut reply).await.unwrap().unwrap() == item(n, 30_000), "item {n}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let faults = async {
        links::break_links(&network, [&client, &server], 4).await;
        is_done.store(true, Ordering::SeqCst);
    };
    timeout(10 * PATIENCE, async { tokio::join!(echo, faults) }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn streams_on_a_link_end_like_those_on_quic() {
    let network = MemoryNetwork::new(1);
    let (server, client) = two(&network, Some(streaming_service())).await;
    let mut large = open(&client, &server, SEND, sizes(100, 9000), None).await.unwrap();
    while let Ok(Some(_)) = receive(&mut large).await {}
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(client.transport(&server.id()), Some(macula::Transport::Tcp));
    for method in [SEND, SEND_AND_PANIC] {
        for (items, length) in [(1, 1), (3000, 7), (9, 300_000)] {
            let body = sizes(items, length);
            let mut reply = open(&client, &server, method, body, None).await.unwrap();
            for n in 0..items {
                assert!(receive(&mut reply).await.unwrap().unwrap() == item(n, length));
            }
            match receive(&mut reply).await {
                Ok(None) => assert_eq!(method, SEND),
                end => assert_matches!(end, Err(RpcError::Panicked(_))),
            }
        }
    }
    let upload =
        client.open_vectored(server.id(), request(RECEIVE, ""), Vec::new(), input(20, 70_000));
    assert_eq!(upload.await.result.unwrap(), sizes(20, 20 * 70_000));
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(server.serving(), 0);
}
