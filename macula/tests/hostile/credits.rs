//! Members that send more casts than their credits allow.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use macula::Mesh;
use macula::rpc::{CastTerms, CastWindow, DeadlineBudget, Request, ResponseFuture, RpcError};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use crate::fixture::{HANG, KEY, PATIENCE, Victim, member};

const SECOND: Duration = Duration::from_secs(1);
/// The concurrency of the victim's gate, and the largest window that it can grant.
const SLOTS: usize = 16;
const MAX_WINDOW: usize = 256;

async fn join(victim: &Victim) -> Mesh {
    let rude = member(&victim.network, "rude", 10);
    let rude = rude.seed(victim.mesh.addr().to_string()).start().await.unwrap();
    sleep(SECOND).await;
    rude
}

fn cast(victim: &Victim, from: &Mesh, terms: CastTerms) -> ResponseFuture {
    let budget = DeadlineBudget::fixed(Instant::now() + PATIENCE);
    let mut request = Request::new(HANG, KEY, Bytes::new(), budget);
    request.headers.set_field(&terms);
    from.call_to(victim.mesh.id(), request)
}

#[tokio::test(start_paused = true)]
async fn casts_beyond_any_window_are_rejected_even_if_the_others_are_cancelled() {
    let victim = Victim::new().await;
    let rude = join(&victim).await;
    let terms = CastTerms { timeout_ms: 2000, extensions: 0, flow: 0, window: u16::MAX };

    for admitted in [MAX_WINDOW, 0] {
        let mut casts = Vec::from_iter((0..1000).map(|_| cast(&victim, &rude, terms)));
        assert!(casts.iter_mut().all(|cast| unconstrained(cast).now_or_never().is_none()));
        sleep(SECOND / 2).await;

        let responses = casts.into_iter().map(unconstrained).filter_map(FutureExt::now_or_never);
        let is_rejected =
            |result: &Result<Bytes, RpcError>| matches!(result, Err(RpcError::Overloaded { .. }));
        let rejected = responses.map(|response| response.result).filter(is_rejected).count();
        assert_eq!((rejected, victim.mesh.serving()), (1000 - admitted, MAX_WINDOW));
    }

    // Each admitted cast has a timeout of its own, sixteen at a time.
    sleep(40 * SECOND).await;
    victim.expect_healthy(MAX_WINDOW).await;
}

#[tokio::test(start_paused = true)]
async fn requests_for_a_window_run_nothing_and_dilute_it_only_briefly() {
    let victim = Victim::new().await;
    let rude = join(&victim).await;
    let ask = async |from: &Mesh, flow: u32| {
        let terms = CastTerms { timeout_ms: 0, extensions: u32::MAX, flow, window: 0 };
        cast(&victim, from, terms).await.headers.field().map(|CastWindow(size)| usize::from(size))
    };

    join_all((0..1000).map(|flow| ask(&rude, flow))).await;
    assert_eq!(ask(&victim.honest, 0).await, Some(2));
    sleep(2 * SECOND).await;
    assert_eq!(ask(&victim.honest, 0).await, Some(SLOTS));
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn flows_without_number_leave_space_for_other_senders() {
    let victim = Victim::new().await;
    let rude = join(&victim).await;
    let terms = |flow, window| CastTerms { timeout_ms: 2000, extensions: 0, flow, window };

    for flows in Vec::from_iter(0..40_000).chunks(1000) {
        join_all(flows.iter().map(|flow| cast(&victim, &rude, terms(*flow, 0)))).await;
    }

    // The handler hangs, so an admitted cast ends at its timeout.
    let result = cast(&victim, &victim.honest, terms(0, 2)).await.result;
    assert!(matches!(result, Err(RpcError::Deadline { .. })), "{result:?}");
}
