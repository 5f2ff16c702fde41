//! HTTP server for use behind a proxy, with a graceful shutdown that loses no request: [`serve`].
//!
//! `Serve::run` accepts connections, and spawns a `serve_connection` task for each. It announces
//! the shutdown to those tasks and their requests as a `ShutdownPhase` in a watch channel.

mod connection;
mod normalize;
mod syn_filter;

use std::convert::Infallible;
use std::future::{Future, IntoFuture};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request};
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, Method, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use nebula::Status;
use nebula::extend::util::Discard as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tower_service::Service as _;

use self::connection::{ConnectionStream, RequestBody, RequestTimer};
use self::normalize::normalize;
use self::syn_filter::{close, drop_syn_packets};

/// Keep-alive timeout. Proxies close idle connections earlier, so they do not send a request on a
/// connection that is being closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long idle connections stay open during shutdown, for the same reason.
const LINGER: Duration = Duration::from_secs(1);
/// How long to wait for a TCP handshake in progress to complete.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(50);
/// Deadline for draining the accept backlog at shutdown.
const BACKLOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Default grace period for in-flight requests.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// Backoff after `accept` fails, for example because the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// Serves `app` until `stop` resolves, then shuts down gracefully and returns the output of `stop`.
///
/// The shutdown loses no request, even behind a proxy:
///
/// 1. `/ready` of the [probes](crate::probes()) fails, and the server keeps serving for the
///    [delay](Serve::delay).
/// 2. The accept backlog is drained, and then no new connections are accepted.
/// 3. In-flight requests get up to the [grace period](Serve::grace) to finish. Server-sent event
///    streams of all `GET` routes close immediately, and browsers reconnect.
/// 4. Connections are closed after their response. Idle connections stay open for a second, since a
///    proxy may be sending a request just then.
///
/// Shut the node down afterwards, because in-flight requests need it:
///
/// ```no_run
/// use nebula::Node;
/// use nebula_gateway::{Gateway, serve};
/// use tokio::net::TcpListener;
///
/// # async fn example() -> nebula::Result<()> {
/// let node = Node::builder("gateway").start().await?;
/// let app = Gateway::new(&node).expose("Users", ["find"]).router();
/// serve(TcpListener::bind("127.0.0.1:8080").await?, app, node.until_signal()).await?;
/// node.shutdown().await
/// # }
/// ```
///
/// For all routes of `app`, the server also does the following:
///
/// - It closes a connection if a request head stays incomplete for 30 s, if no request arrives for
///   two minutes, or if the client reads nothing of a response for a minute.
/// - It resets the connection of an HTTP/1.0 client, such as nginx with default settings, when a
///   response fails, so that the client sees the failure.
/// - If it responds before it has read a request, it discards the rest for up to 30 s, so that the
///   client receives the response and not a connection reset.
/// - It adds the peer's address to each request, as a [`ConnectInfo<SocketAddr>`].
/// - It normalizes unnecessary percent-encoding, so that `/f%69nd` and `/find` are the same path.
/// - It adds a JSON status to a 404 without a body, as for other errors.
///
/// # Compared with `axum::serve`
///
/// `axum::serve` has no timeouts, and leaves failed streams open behind nginx. A client that is
/// still sending may see a broken pipe instead of an early 401 or 413. At shutdown, it resets the
/// connections in the accept backlog, and waits for browsers that are subscribed to events.
pub fn serve<'a, T>(
    listener: TcpListener,
    app: Router,
    stop: impl Future<Output = T> + Send + 'a,
) -> Serve<'a, T> {
    Serve {
        listener,
        app,
        stop: Box::pin(stop),
        delay: Duration::ZERO,
        grace: DEFAULT_GRACE_PERIOD,
    }
}

/// A server that starts when awaited. Created by [`serve`].
///
/// # Cancel safety
///
/// Dropping the future closes the listener and aborts all requests, without a graceful shutdown.
#[must_use = "the server does not start until it is awaited"]
pub struct Serve<'a, T> {
    listener: TcpListener,
    app: Router,
    stop: BoxFuture<'a, T>,
    delay: Duration,
    grace: Duration,
}

impl<T> Serve<'_, T> {
    /// Sets how long new connections are still served after `stop` resolves, while `/ready` fails.
    /// Defaults to zero.
    ///
    /// Use this if the load balancer does not fail over when a connection is refused. The delay
    /// gives it time to notice the shutdown.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Sets how long in-flight requests may run after the delay. Defaults to 10 s. Remaining
    /// requests are then aborted, and a warning is logged.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    async fn run(self) -> T {
        let Self { listener, app, stop, delay, grace } = self;
        let (phase, phases) = watch::channel(ShutdownPhase::Serving);
        let mut connections = JoinSet::new();

        // After the stop signal, the server keeps accepting for `delay`.
        let mut stop = pin!(async {
            let output = stop.await;
            phase.send_replace(ShutdownPhase::Delaying);
            sleep(delay).await;
            output
        });

        let output = loop {
            tokio::select! {
                (stream, peer) = accept(&listener) => {
                    connections.spawn(serve_connection(stream, peer, app.clone(), phases.clone()));
                }
                Some(_) = connections.join_next() => {}
                output = &mut stop => break output,
            }
        };

        phase.send_replace(ShutdownPhase::Stopping);
        // Closing a listener resets the connections in its backlog, and a proxy cannot tell whether
        // their requests ran. So first block new handshakes where possible, and accept until no
        // connection arrives for `wait`.
        let wait = if drop_syn_packets(&listener) { HANDSHAKE_WAIT } else { Duration::ZERO };
        let deadline = Instant::now() + BACKLOG_DRAIN_TIMEOUT;
        while Instant::now() < deadline {
            let Ok((stream, peer)) = timeout(wait, accept(&listener)).await else { break };
            connections.spawn(serve_connection(stream, peer, app.clone(), phases.clone()));
        }
        close(listener);

        // Idle connections linger before they are closed, because a request may be on its way.
        let all_closed = async {
            let closing = async {
                sleep(LINGER.min(grace / 2)).await;
                phase.send_replace(ShutdownPhase::Closing);
                // Only `joined` may end the `select!`.
                std::future::pending::<()>().await;
            };
            let joined = async { while connections.join_next().await.is_some() {} };
            tokio::select! { () = closing => {} () = joined => {} }
        };

        if timeout(grace, all_closed).await.is_err() {
            let count = connections.len();
            tracing::warn!(
                target: "nebula_gateway::server",
                count,
                "HTTP requests still in flight after the grace period of {grace:?}; aborting them"
            );
            connections.shutdown().await;
        }
        output
    }
}

impl<'a, T: Send + 'a> IntoFuture for Serve<'a, T> {
    type Output = T;
    type IntoFuture = BoxFuture<'a, T>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl<T> fmt::Debug for Serve<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serve").field("listener", &self.listener).finish_non_exhaustive()
    }
}

/// The phase of a graceful shutdown.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum ShutdownPhase {
    Serving,
    /// `/ready` fails, and each connection is closed after its response.
    Delaying,
    /// No new connections are accepted, and event streams close.
    Stopping,
    /// Idle connections are closed too.
    Closing,
}

/// An extension on every request that [`serve`] receives.
#[derive(Clone, Debug)]
pub(crate) struct ServerState(watch::Receiver<ShutdownPhase>);

impl ServerState {
    /// Whether shutdown has begun.
    pub(crate) fn is_shutting_down(&self) -> bool {
        *self.0.borrow() > ShutdownPhase::Serving
    }

    /// Waits until the server stops accepting connections.
    async fn until_stopping(mut self) {
        self.0
            .wait_for(|phase| *phase >= ShutdownPhase::Stopping)
            .await
            .discard("the server has stopped");
    }

    /// Applies the server's guarantees to a response of the app.
    fn finalize_response(self, method: &Method, mut response: Response) -> Response {
        if response.status() == StatusCode::NOT_FOUND && has_no_body(&response) {
            let status = Status::not_found("no route matches this path").into_response();
            let (status, body) = status.into_parts();
            response.headers_mut().remove(CONTENT_LENGTH);
            response.headers_mut().extend(status.headers);
            *response.body_mut() = body;
        }

        if self.is_shutting_down() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }

        let content_type = response.headers().get(CONTENT_TYPE);
        let is_event_stream = content_type
            .is_some_and(|content_type| content_type.as_bytes().starts_with(b"text/event-stream"));
        // Close only `GET` event streams at shutdown, since clients do not reconnect after a
        // `POST`.
        if is_event_stream && method == Method::GET {
            let opening = response.extensions().get().map_or(0, |OpeningFrames(count)| *count);
            response.map(|events| self.close_when_stopping(events, opening))
        } else {
            response
        }
    }

    /// Ends a body when the server stops, but not before its `opening` frames.
    fn close_when_stopping(self, body: Body, mut opening: usize) -> Body {
        let mut frames = body.into_data_stream();
        let mut stopping = self.until_stopping().boxed();
        let frames = stream::poll_fn(move |cx| {
            if opening == 0 && stopping.poll_unpin(cx).is_ready() {
                return Poll::Ready(None);
            }
            let frame = ready!(frames.poll_next_unpin(cx));
            opening = opening.saturating_sub(1);
            Poll::Ready(frame)
        });
        Body::from_stream(frames.fuse())
    }
}

/// An extension of an event stream: the number of frames that its client gets even in a shutdown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpeningFrames(pub(crate) usize);

/// Whether a response has no content.
fn has_no_body(response: &Response) -> bool {
    response.body().is_end_stream() && !response.headers().contains_key(CONTENT_TYPE)
}

/// Accepts the next connection, and retries after errors.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // The client has disconnected.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(
                    target: "nebula_gateway::server",
                    %error,
                    "cannot accept an HTTP connection; retrying"
                );
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves HTTP/1 on one connection. In the phase `Closing`, it finishes the request in flight and
/// closes the connection.
async fn serve_connection(
    stream: TcpStream,
    peer: SocketAddr,
    app: Router,
    mut phases: watch::Receiver<ShutdownPhase>,
) {
    // Disable Nagle's algorithm: events are small and should not be delayed.
    stream.set_nodelay(true).discard("only affects performance");
    // Limit unsent data, or a slow client would have to read megabytes before a write makes
    // progress.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&stream)
        .set_tcp_notsent_lowat(128 << 10)
        .discard("only affects performance");

    let connection = Arc::default();
    let stream = ConnectionStream::new(stream, &connection);
    let timer = RequestTimer::new(&connection);
    let server = ServerState(phases.clone());
    let service = service_fn(move |request: Request<Incoming>| {
        connection.set_reset_on_failure(request.version() == Version::HTTP_10);
        let mut request = request.map(|body| Body::new(RequestBody::new(body, &connection)));
        request.extensions_mut().insert(server.clone());
        request.extensions_mut().insert(ConnectInfo(peer));
        normalize(request.uri_mut());

        let method = request.method().clone();
        let response = app.clone().call(request);
        let server = server.clone();
        let connection = Arc::clone(&connection);
        async move {
            let response = response.await?;
            if response.status() == StatusCode::SWITCHING_PROTOCOLS || method == Method::CONNECT {
                connection.set_upgraded();
            }
            Ok::<_, Infallible>(server.finalize_response(&method, response))
        }
    });

    let mut http = http1::Builder::new();
    http.timer(timer).header_read_timeout(IDLE_TIMEOUT);
    let served = http.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut served = pin!(served);

    tokio::select! {
        // Prefer a request that has already arrived over the shutdown.
        biased;
        _ = &mut served => return,
        _ = phases.wait_for(|phase| *phase == ShutdownPhase::Closing) => {}
    }
    served.as_mut().graceful_shutdown();
    served.await.discard("the client sees the error");
}
