//! Arguments and replies over the size limit of the server or of the client.

use std::assert_matches;
use std::time::Duration;

use macula::Limits;
use nebula::CallError;
use nebula::Node;
use nebula::call::{Executed, Outcome};

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, TestHandler};

const SMALL: usize = 64 << 10;
const LARGE: usize = 4 << 20;

/// A server and a client with these limits, and a call in flight that completes only if the
/// connection survives.
struct Pair {
    server: Node,
    handler: TestHandler,
    desk: DeskClient,
    under_way: tokio::task::JoinHandle<bool>,
}

impl Pair {
    async fn new(server: usize, client: usize) -> Self {
        let limits = |max_body| {
            let mut limits = Limits::default();
            limits.max_body = max_body;
            limits
        };
        let site = Site::new();
        let handler = TestHandler::new("db", Behavior::Wait);
        let node = site.node("db").limits(limits(server)).serve(handler.clone());
        let server = node.start().await.unwrap();
        let client = site.node("client").limits(limits(client)).start().await.unwrap();
        met(&[&server, &client]).await;
        let desk = DeskClient::new(&client);
        let waiting = desk.clone();
        let long = Duration::from_secs(3600);
        let under_way = tokio::spawn(async move { waiting.write().timeout(long).await.is_ok() });
        handler.until("began", |count| count.began == 1).await;
        Self { server, handler, desk, under_way }
    }

    async fn arguments_are_rejected(self, limit: usize, lengths: &[usize]) {
        for length in lengths {
            let error = self.desk.swap(vec![1; *length], 0).await.map(drop).unwrap_err();
            assert_matches!(error, CallError::TooLarge { limit: told, .. } if told == limit,
                "{length} bytes: {error:?}");
            assert_eq!(error.executed(), Executed::No, "{length} bytes");
            assert_eq!(error.attempts()[0].outcome, Outcome::RequestTooLarge);
            let text = error.to_string();
            let says =
                format!("`Desk.swap`: the arguments are larger than the limit of {limit} bytes");
            assert!(text.starts_with(&says), "{text}");
        }
        assert_eq!(self.handler.count().began, 1, "no oversized call may run");
        self.survives(limit).await;
    }

    async fn reply_is_rejected(self, limit: usize, length: usize) {
        self.handler.set_behavior(Behavior::Answer);
        let error = self.desk.swap(vec![], length).await.map(drop).unwrap_err();
        assert_matches!(error, CallError::TooLarge { limit: told, .. } if told == limit,
            "{length} bytes: {error:?}");
        assert_eq!(error.executed(), Executed::Yes);
        assert_eq!(error.attempts()[0].outcome, Outcome::ReplyTooLarge);
        assert!(error.to_string().starts_with("`Desk.swap`: the reply is larger than"), "{error}");
        assert_eq!(self.handler.count().began, 2, "the method must run exactly once");
        self.survives(limit).await;
    }

    /// Checks that the call in flight continues and that a body within the limit is accepted.
    async fn survives(self, limit: usize) {
        self.handler.set_behavior(Behavior::Answer);
        assert!(self.under_way.await.unwrap(), "connection lost");
        let fits = limit - 64;
        assert_eq!(self.desk.swap(vec![1; fits], fits).await.unwrap().len(), fits);
        assert_eq!(self.handler.count().dropped, 0);
        let over = async {
            while self.server.mesh().serving() > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(PATIENCE, over).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn arguments_over_the_limits_of_both_nodes_are_rejected() {
    Pair::new(SMALL, SMALL).await.arguments_are_rejected(SMALL, &[SMALL, LARGE]).await;
}

#[tokio::test(start_paused = true)]
async fn arguments_over_the_limit_of_the_server_are_rejected_there() {
    let lengths = [SMALL, SMALL + 5000, 1 << 20, LARGE - 100];
    Pair::new(SMALL, LARGE).await.arguments_are_rejected(SMALL, &lengths).await;
}

#[tokio::test(start_paused = true)]
async fn reply_over_the_limit_of_the_server_is_not_sent() {
    Pair::new(SMALL, LARGE).await.reply_is_rejected(SMALL, LARGE - 100).await;
}

#[tokio::test(start_paused = true)]
async fn reply_over_the_limit_of_the_caller_is_rejected() {
    Pair::new(LARGE, SMALL).await.reply_is_rejected(SMALL, SMALL + 100).await;
    Pair::new(LARGE, SMALL).await.reply_is_rejected(SMALL, LARGE - 100).await;
}
