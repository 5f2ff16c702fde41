//! Under a steady load, a plugin restarts between calls, and the callers wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::plugin::{Finished, Host, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Children, Service, ServiceHandle};
use tokio::time::{Instant, sleep};

/// The time of each lifecycle hook.
const HOOK_TIME: Duration = Duration::from_millis(100);

#[service(global)]
trait Payments {
    #[api(timeout = "10s")]
    async fn pay(&self, time: Duration);
    /// Has a backlog when the service closes.
    #[api(max_concurrent = 1)]
    async fn book(&self, time: Duration);
}

struct Bank;

impl Payments for Bank {
    async fn pay(&self, time: Duration) {
        sleep(time).await;
    }

    async fn book(&self, time: Duration) {
        sleep(time).await;
    }
}

#[service]
trait Checkout {
    #[api]
    async fn buy(&self);
}

struct Shop(PaymentsClient);

impl Checkout for Shop {
    async fn buy(&self) {
        self.0.pay(ms(50)).await.unwrap();
    }
}

/// Lends a connection to each call, and closes its pool in `stop`.
#[derive(Default)]
struct Pool {
    lent: AtomicU32,
    /// The number of stops that found no connection lent.
    clean_stops: Arc<AtomicU32>,
}

#[nebula::plugin]
impl Plugin for Pool {
    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.lent.fetch_add(1, SeqCst);
        Ok(())
    }

    fn after(&self, _: &mut Finished<'_>) {
        self.lent.fetch_sub(1, SeqCst);
    }

    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        sleep(HOOK_TIME).await;
        Ok(Children::new())
    }

    async fn ready(&self, _: &Host) -> Result<(), String> {
        sleep(HOOK_TIME).await;
        Ok(())
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        self.clean_stops.fetch_add(u32::from(self.lent.load(SeqCst) == 0), SeqCst);
        Ok(())
    }
}

struct Site {
    _cluster: Cluster,
    bank: TestNode,
    web: TestNode,
    service: ServiceHandle,
    clean_stops: Arc<AtomicU32>,
}

impl Site {
    async fn start() -> Self {
        let mut cluster = Cluster::new(1);
        let bank = cluster.node("bank").start().await;
        let web = cluster.node("web").start().await;
        let pool = Pool::default();
        let clean_stops = Arc::clone(&pool.clean_stops);
        let service = bank.serve(Service::new(Bank).plugin(pool)).await.unwrap();
        bank.serve(Shop(PaymentsClient::new(&bank))).await.unwrap();
        cluster.settle().await;

        // Shortly after its start, a node waits for any provider.
        sleep(ms(15_000)).await;
        Self { _cluster: cluster, bank, web, service, clean_stops }
    }

    /// Restarts the plugin under calls that start every `interval`, and returns how long that took.
    async fn restart_under(&self, interval: Duration, call: impl AsyncFn()) -> Duration {
        let calls = (0..50_u32).map(async |index| {
            sleep(index * interval).await;
            call().await;
        });
        let restart = async {
            sleep(20 * interval + ms(1)).await;
            let began = Instant::now();
            self.service.restart_plugin("Pool").await.unwrap();
            began.elapsed()
        };

        let (_, took) = tokio::join!(join_all(calls), restart);
        assert_eq!(self.clean_stops.load(SeqCst), 1);
        took
    }
}

#[tokio::test(start_paused = true)]
async fn local_calls_wait_for_a_restart() {
    let site = Site::start().await;
    let payments = PaymentsClient::new(&site.bank);
    let took = site.restart_under(ms(20), async || payments.pay(ms(50)).await.unwrap()).await;
    assert!(took < ms(100) + 2 * HOOK_TIME, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_from_the_handlers_of_another_service_wait_for_a_restart() {
    let site = Site::start().await;
    let checkout = CheckoutClient::new(&site.bank);
    let took = site.restart_under(ms(20), async || checkout.buy().await.unwrap()).await;
    assert!(took < ms(100) + 2 * HOOK_TIME, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn queued_local_calls_wait_for_a_restart() {
    let site = Site::start().await;
    let payments = PaymentsClient::new(&site.bank);
    site.restart_under(ms(5), async || payments.book(ms(10)).await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn slow_remote_calls_finish_before_a_restart() {
    let site = Site::start().await;
    let payments = PaymentsClient::new(&site.web);
    let pay = async || payments.pay(ms(2500)).wait_for_provider().await.unwrap();
    let took = site.restart_under(ms(200), pay).await;
    assert!(took < ms(2550) + 2 * HOOK_TIME, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn local_call_waits_for_the_readiness_of_a_replacement() {
    let site = Site::start().await;
    let payments = PaymentsClient::new(&site.bank);
    let pay = async {
        sleep(HOOK_TIME * 3 / 2).await;
        assert!(!site.service.accepts_calls());
        payments.pay(ms(1)).await
    };

    let (replaced, paid) = tokio::join!(site.service.replace_plugin(Pool::default()), pay);
    replaced.unwrap();
    paid.unwrap();
}
