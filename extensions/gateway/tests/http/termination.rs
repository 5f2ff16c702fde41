//! Every way a call through a gateway can terminate, in every phase, for a local and a remote
//! service. The response and the handler must finish within their time limit, and the client must
//! be told correctly whether the method ran.
//!
//! Times refer to a paused clock. Tests that need a real connection are in [`connections`].

mod actor;
mod connections;

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use futures_util::StreamExt as _;
use nebula::testing::{Cluster, run};
use nebula_gateway::Gateway;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tower::ServiceExt as _;

use self::actor::{Act, Actor, ITEMS, METHODS, PHASES, Phase};

/// What terminates a call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    /// The method or its stream terminates the call.
    Method(Act),
    /// The timeout of the method.
    Timeout,
    /// The `nebula-timeout` header.
    ClientTimeout,
    /// The method's idle timeout.
    Idle,
    ClientDisconnects,
    ServerStops,
    ServerIsKilled,
    NetworkIsPartitioned,
    GatewayStops,
    GatewayIsKilled,
}

/// Each cause, the seconds within which the response and the handler must end, and the HTTP status
/// of the error.
const CASES: [(End, u64, Option<u64>); 12] = [
    (End::Method(Act::Finish), 1, None),
    (End::Method(Act::Fail), 1, Some(422)),
    (End::Method(Act::Panic), 1, Some(500)),
    (End::Timeout, 41, Some(504)),
    (End::ClientTimeout, 4, Some(504)),
    (End::Idle, 21, Some(504)),
    (End::ClientDisconnects, 1, None),
    // The grace period, plus the time to leave the cluster.
    (End::ServerStops, 13, Some(503)),
    // The time until an unresponsive node is declared lost.
    (End::ServerIsKilled, 15, Some(503)),
    (End::NetworkIsPartitioned, 15, Some(503)),
    (End::GatewayStops, 13, Some(503)),
    (End::GatewayIsKilled, 15, None),
];

#[derive(Clone, Copy, Debug)]
struct Case {
    end: End,
    phase: Phase,
    /// The node of the gateway serves the method.
    is_local: bool,
    /// The client requests the trailing status line.
    asks_end: bool,
}

impl Case {
    /// Whether the method has returned its stream.
    fn is_open(self) -> bool {
        matches!(self.phase, Phase::Opened | Phase::Sending)
    }

    fn exists(self) -> bool {
        match self.end {
            End::Timeout | End::ClientTimeout => !self.is_open(),
            End::Idle => self.is_open(),
            // On a single node, these cases duplicate the corresponding gateway cases.
            End::ServerStops | End::ServerIsKilled | End::NetworkIsPartitioned => !self.is_local,
            _ => true,
        }
    }

    fn request(self) -> Request<Body> {
        let method = match (self.phase, self.end) {
            (Phase::Plain, _) => "value",
            (_, End::Idle) => "watched",
            _ => "items",
        };
        let act = if let End::Method(act) = self.end { act } else { Act::Hang };
        let mut request =
            Request::post(format!("/Stage/{method}")).header("content-type", "application/json");
        if self.asks_end {
            request = request.header("nebula-end", "line");
        }
        if self.end == End::ClientTimeout {
            request = request.header("nebula-timeout", "3");
        }
        request.body(json!([self.phase, act]).to_string().into()).unwrap()
    }
}

/// How a response terminated, as seen by the client.
#[derive(Debug, PartialEq)]
enum ResponseEnd {
    Complete,
    /// The response is truncated.
    Cut,
    /// An error, reported in the status or in the last line.
    Error {
        http: u64,
        executed: String,
    },
}

/// Makes a request, and returns the number of items and the end of the response.
async fn ask(app: Router, request: Request<Body>) -> (usize, ResponseEnd) {
    let response = app.oneshot(request).await.unwrap();
    if let Some(executed) = response.headers().get("nebula-executed") {
        let executed = executed.to_str().unwrap().to_owned();
        return (0, ResponseEnd::Error { http: response.status().as_u16().into(), executed });
    }
    assert_eq!(response.status(), 200);
    let (mut parts, mut text) = (response.into_body().into_data_stream(), String::new());
    let is_cut = loop {
        match parts.next().await {
            Some(Ok(part)) => text.push_str(std::str::from_utf8(&part).unwrap()),
            end => break end.is_some(),
        }
    };
    let last = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    let last: Value = last.unwrap_or_default();
    let told = match (is_cut, last["error"]["http"].as_u64(), last["executed"].as_str()) {
        (true, ..) => ResponseEnd::Cut,
        (_, Some(http), Some(executed)) => {
            ResponseEnd::Error { http, executed: executed.to_owned() }
        }
        _ => ResponseEnd::Complete,
    };
    (text.matches("\"item\"").count(), told)
}

/// Runs a case, and reports any deviation from the expected termination.
async fn check(
    mut cluster: Cluster,
    case: Case,
    limit: Duration,
    http: Option<u64>,
) -> Result<(), String> {
    let actor = Actor::default();
    let server = cluster.node("server").serve(actor.clone()).start().await;
    let gateway =
        if case.is_local { server.clone() } else { cluster.node("gateway").start().await };
    cluster.settle().await;
    let app = Gateway::new(&gateway).expose("Stage", METHODS).router();
    let client = tokio::spawn(ask(app, case.request()));
    let reached = timeout(Duration::from_secs(1), actor.until(|record| record.has_reached_phase));
    reached.await.map_err(|_| "the call did not reach its phase")?;
    if !matches!(case.end, End::Method(_) | End::Timeout | End::ClientTimeout | End::Idle) {
        // Wait until the items have arrived and the status has been sent.
        sleep(Duration::from_secs(2)).await;
    }
    let deadline = Instant::now() + limit;
    let cause = async {
        match case.end {
            End::ClientDisconnects => client.abort(),
            // Shutdown returns an error when it aborts calls.
            End::ServerStops => drop(cluster.shutdown(&server).await),
            End::GatewayStops => drop(cluster.shutdown(&gateway).await),
            End::ServerIsKilled => cluster.kill(&server),
            End::NetworkIsPartitioned => cluster.partition(&[&server], &[&gateway]),
            End::GatewayIsKilled => {
                cluster.kill(&gateway);
                client.abort();
            }
            End::Method(_) | End::Timeout | End::ClientTimeout | End::Idle => {}
        }
    };
    timeout_at(deadline, cause).await.map_err(|_| "the shutdown timed out")?;
    let seen = timeout_at(deadline, client).await.map_err(|_| "the response timed out")?;
    let handler = timeout_at(deadline, actor.until(|record| !record.is_running));
    handler.await.map_err(|_| "the handler is still running")?;
    if actor.record().runs != 1 {
        return Err(format!("the method ran {} times", actor.record().runs));
    }
    let (items, told) = match seen {
        Err(left) if left.is_cancelled() => return Ok(()),
        seen => seen.unwrap(),
    };
    // Only a reply or an open stream proves that the method has started.
    let is_proven = case.is_open() || matches!(case.end, End::Method(_));
    let is_true = match &told {
        ResponseEnd::Complete => http.is_none(),
        ResponseEnd::Cut => http.is_some() && case.is_open() && !case.asks_end,
        ResponseEnd::Error { http: found, executed } => {
            Some(*found) == http && (executed == "yes" || executed == "unknown" && !is_proven)
        }
    };
    let sent = if case.phase == Phase::Sending { ITEMS as usize } else { 0 };
    if is_true && items == sent {
        Ok(())
    } else {
        Err(format!("the client received {items} items, followed by {told:?}"))
    }
}

#[test]
fn call_terminates_in_time_and_reports_execution_for_every_cause() {
    let mut faults = Vec::new();
    for (end, seconds, http) in CASES {
        for phase in PHASES {
            for (is_local, asks_end) in [(true, true), (true, false), (false, true), (false, false)]
            {
                let case = Case { end, phase, is_local, asks_end };
                let limit = Duration::from_secs(seconds);
                if case.exists()
                    && let Err(fault) =
                        run(7, async |cluster| check(cluster, case, limit, http).await)
                {
                    faults.push(format!("{case:?}: {fault}"));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn call_does_not_report_execution_when_a_node_stopped_before_it() {
    for (end, is_local, answers) in [
        (End::ServerStops, false, &["no"][..]),
        (End::GatewayStops, false, &["no"]),
        (End::GatewayStops, true, &["no"]),
        // The request may be sent before the loss is noticed.
        (End::ServerIsKilled, false, &["no", "unknown"]),
        (End::NetworkIsPartitioned, false, &["no", "unknown"]),
    ] {
        for phase in [Phase::Plain, Phase::Sending] {
            let (mut cluster, actor) = (Cluster::new(7), Actor::default());
            let server = cluster.node("server").serve(actor.clone()).start().await;
            let other = cluster.node("gateway").start().await;
            cluster.settle().await;
            let gateway = if is_local { &server } else { &other };
            let app = Gateway::new(gateway).expose("Stage", METHODS).router();
            let case = Case { end: End::Method(Act::Finish), phase, is_local, asks_end: true };
            assert_eq!(ask(app.clone(), case.request()).await.1, ResponseEnd::Complete);
            match end {
                End::ServerStops => cluster.shutdown(&server).await.unwrap(),
                End::GatewayStops => cluster.shutdown(gateway).await.unwrap(),
                End::ServerIsKilled => cluster.kill(&server),
                _ => cluster.partition(&[&server], &[gateway]),
            }
            let deadline = Instant::now() + Duration::from_secs(41);
            let (_, told) = timeout_at(deadline, ask(app, case.request())).await.unwrap();
            let is_true = matches!(
                &told,
                ResponseEnd::Error { http: 503, executed } if answers.contains(&executed.as_str())
            );
            assert!(is_true && actor.record().runs == 1, "{end:?} {case:?}: {told:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stream_is_sent_when_its_service_has_just_appeared() {
    let mut cluster = Cluster::new(7);
    let gateway = cluster.node("gateway").start().await;
    let app = Gateway::new(&gateway).expose("Stage", METHODS).router();
    // The gateway looks up the service description before the service exists.
    let document = Request::get("/openapi.json").body(Body::empty()).unwrap();
    app.clone().oneshot(document).await.unwrap();
    let actor = Actor::default();
    cluster.node("server").serve(actor.clone()).start().await;
    gateway.wait_for_services(["Stage"], Duration::from_secs(60)).await.unwrap();
    let end = End::Method(Act::Finish);
    let case = Case { end, phase: Phase::Sending, is_local: false, asks_end: true };
    assert_eq!(ask(app, case.request()).await, (ITEMS as usize, ResponseEnd::Complete));
    assert_eq!(actor.record().runs, 1);
}
