//! An application whose methods fail on demand. `JOBS` lists its roles. A fault is active while a
//! file of its name exists in the directory `FAULTS`.

use std::env;
use std::future::pending;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use nebula::prelude::*;
use tokio::time::sleep;

fn has_fault(name: &str) -> bool {
    Path::new(&env::var("FAULTS").unwrap()).join(name).exists()
}

#[service(global, timeout = "2s")]
trait Checkout {
    #[api]
    async fn buy(&self);
}

#[service(global)]
trait Payments {
    #[api(idempotent)]
    async fn charge(&self);
}

#[service(global)]
trait Users {
    #[api(idempotent)]
    async fn find(&self) -> Result<u32, String>;
    #[api(timeout = "1h")]
    async fn export(&self);
}

#[service(global)]
trait Search {
    #[api]
    async fn query(&self);
}

#[service(global, timeout = "1s", max_concurrent = 2, queue = 8)]
trait Images {
    #[api]
    async fn resize(&self);
}

#[service(global, timeout = "1s")]
trait Mail {
    #[api]
    async fn send(&self);
}

#[service(global, timeout = "2s")]
trait Orders {
    #[api]
    async fn now(&self);
}

#[service(global)]
trait Stock {
    #[api]
    async fn count(&self, item: u32);
}

#[service(global, name = "Stock")]
trait NewStock {
    #[api(version = 2)]
    async fn count(&self, item: String);
}

struct Frontend(PaymentsClient);

impl Checkout for Frontend {
    async fn buy(&self) {
        let _ = self.0.charge().await;
    }
}

#[derive(Default)]
struct Backend {
    name: String,
    finds: AtomicU32,
    exports: AtomicU32,
}

impl Payments for Backend {
    async fn charge(&self) {
        if has_fault("hang") {
            pending::<()>().await;
        }
    }
}

impl Users for Backend {
    async fn find(&self) -> Result<u32, String> {
        match self.finds.fetch_add(1, Relaxed) % 10 {
            _ if has_fault(&format!("errors-{}", self.name)) => Err("connection refused".into()),
            0 | 3 | 6 => Err("not found".into()),
            id => Ok(id),
        }
    }

    async fn export(&self) {
        if has_fault("leak") && self.exports.fetch_add(1, Relaxed).is_multiple_of(2) {
            pending::<()>().await;
        }
    }
}

impl Search for Backend {
    async fn query(&self) {
        assert!(!has_fault(&format!("panics-{}", self.name)), "the index is corrupt");
    }
}

impl Images for Backend {
    async fn resize(&self) {
        sleep(Duration::from_millis(200)).await;
    }
}

impl Mail for Backend {
    async fn send(&self) {}
}

impl Orders for Backend {
    async fn now(&self) {}
}

impl Stock for Backend {
    async fn count(&self, _: u32) {}
}

impl NewStock for Backend {
    async fn count(&self, _: String) {}
}

#[tokio::main(worker_threads = 2)]
pub(super) async fn run(name: String) -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("info").with_ansi(false).init();
    let jobs = env::var("JOBS").unwrap();
    let backend = || Backend { name: name.clone(), ..Backend::default() };
    let builder = Node::builder(&name).config_env("NODE").join_timeout(Duration::from_secs(1));
    let builder = jobs.split(',').fold(builder, |builder, job| match job {
        "db" => builder
            .serve_as::<UsersClient>(backend())
            .serve_as::<SearchClient>(backend())
            .serve_as::<PaymentsClient>(backend())
            .serve_as::<ImagesClient>(backend()),
        "mail" => builder.serve_as::<MailClient>(backend()),
        "orders" => builder.serve_as::<OrdersClient>(backend()),
        "stock" if has_fault("deploy") => builder.serve_as::<NewStockClient>(backend()),
        "stock" => builder.serve_as::<StockClient>(backend()),
        _ => builder,
    });
    let node = builder.start().await?;
    if jobs.contains("checkout") {
        node.serve(Frontend(PaymentsClient::new(&node))).await?;
    }
    tokio::select! {
        ended = node.run_until_signal() => ended,
        () = make_calls(&node), if jobs.contains("calls") => Ok(()),
    }
}

async fn make_calls(node: &Node) {
    macro_rules! call {
        ($client:ident . $($call:tt)*) => {{
            let client = $client::new(node);
            tokio::spawn(async move { client.$($call)*.await.is_ok() });
        }};
    }
    let burst = Path::new(&env::var("FAULTS").unwrap()).join("burst");
    for tick in 0..u64::MAX {
        sleep(Duration::from_millis(50)).await;
        call!(UsersClient.find());
        call!(SearchClient.query());
        if tick % 4 == 0 {
            call!(CheckoutClient.buy());
            call!(UsersClient.export());
            call!(MailClient.send());
            call!(OrdersClient.now());
            call!(StockClient.count(1));
        }
        if std::fs::remove_file(&burst).is_ok() {
            (0..100).for_each(|_| call!(ImagesClient.resize()));
        }
    }
}
