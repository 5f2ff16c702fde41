//! The routing options of stored calls.

use std::assert_matches;

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::run;
use nebula::{Score, Share};

#[service(global)]
trait Printer {
    /// Fails with the name of its node, because a stored call discards a value.
    #[api(idempotent)]
    async fn print(&self) -> Result<(), String>;
}

struct Named(&'static str);

impl Printer for Named {
    async fn print(&self) -> Result<(), String> {
        Err(self.0.to_owned())
    }
}

#[test]
fn stored_call_chooses_the_same_node_as_the_call() {
    run(1, async |mut cluster| {
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            nodes.push(cluster.node(name).tag(name).serve_fresh(move || Named(name)).start().await);
        }
        cluster.settle().await;
        let printer = PrinterClient::new(&nodes[0]);
        let half = Share::new(sel!(&b), 0.5).unwrap();
        let mut clients = vec![printer.with(|options| options.prefer(sel!(&c)))];
        for key in 0..8 {
            clients.push(printer.with(|options| options.policy(Policy::sticky(key))));
            clients.push(printer.with(|options| options.share(half.clone()).share_key(key)));
        }
        for client in clients {
            let stored = StoredCall::try_from(client.print()).unwrap();
            let bytes = codec::encode(&stored, Format::Cbor).unwrap();
            let decoded: StoredCall = codec::decode(&bytes, Format::Cbor).unwrap();
            assert_eq!(decoded, stored);
            let Err(CallError::App(expected)) = client.print().await else { panic!("no reply") };
            let error = decoded.make(&nodes[0], decoded.timeout()).await.unwrap_err();
            assert_matches!(&error, CallError::App(name) if name.contains(&expected), "{error}");
        }
    });
}

#[test]
fn call_with_a_score_cannot_be_stored() {
    run(1, async |mut cluster| {
        let node = cluster.node("a").start().await;
        let printer = PrinterClient::new(&node).with(|it| it.balance_by(Score::lowest("queue")));
        assert!(StoredCall::try_from(printer.print()).is_err());
    });
}
