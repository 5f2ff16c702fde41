//! Calls over links from good to very bad.

use std::time::Duration;

use e2e::{Figures, row};
use macula::Faults;
use nebula::CallError;
use nebula::call::Executed;
use test_support::by_profile;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::fixture::Site;
use crate::shop::ShopClient;

/// The number of concurrent callers.
const CALLERS: u64 = 20;
const DEADLINE: Duration = Duration::from_secs(30);

/// The fault profile of a link, applied in both directions.
struct LinkProfile {
    name: &'static str,
    faults: Faults,
    /// Whether the faults apply between all nodes, or only between the client and the other nodes.
    everywhere: bool,
    /// Whether members may sometimes be declared dead. A probe that is answered after half a second
    /// is late, and outages also affect the nodes that would send indirect probes.
    gives_up: bool,
}

/// Returns the link profiles, best first. Bursts are defined by duration, not by packet count,
/// because a fixed count would last longer at a lower send rate.
fn link_profiles() -> [LinkProfile; 7] {
    let step = |name, way: u64, jitter: u64| {
        let ms = Duration::from_millis;
        (name, Faults::none().delay(ms(way)).jitter(ms(jitter)))
    };
    let very_bad = "very bad uplink: 450 ms, 8 % lost in bursts of 400 ms";
    let all = [
        (step("good: 16 ms RTT, 0.1 % lost", 8, 0), 0.001, 0, true),
        (step("mobile: 90 ms, 2 % lost", 40, 10), 0.02, 0, true),
        (step("poor: 200 ms, 3 % lost, 3 % reordered", 85, 30), 0.03, 0, true),
        (step("bad: 300 ms, 5 % lost in bursts of 100 ms", 130, 40), 0.05, 100, true),
        (step(very_bad, 225, 0), 0.08, 400, false),
        (step("the same between all nodes", 225, 0), 0.08, 400, true),
        (step("the same uplink with 450 ms one way", 450, 0), 0.08, 400, false),
    ];
    all.map(|((name, faults), lost, burst, everywhere)| {
        let faults = match burst {
            0 => faults.loss(lost).reorder(lost, Duration::from_millis(30)),
            burst => faults.outages(lost, Duration::from_millis(burst)),
        };
        LinkProfile { name, faults, everywhere, gives_up: burst > 0 }
    })
}

/// The number of a call, its result, and its duration.
type Outcome = (u64, Result<u64, CallError>, Duration);

/// Makes calls over links of this kind. Half of the calls are idempotent.
async fn run_calls(step: &LinkProfile, calls: u64) -> Vec<Outcome> {
    let site = Site::start(3).await;
    let client = site.client.local_addr();
    for (from, to) in site.nodes().flat_map(|a| site.nodes().map(move |b| (a, b))) {
        let (from, to) = (from.local_addr(), to.local_addr());
        if step.everywhere || from == client || to == client {
            site.network.link_faults(from, to, |_| step.faults);
        }
    }
    let callers: JoinSet<_> = (0..CALLERS)
        .map(|caller| {
            let shop = ShopClient::new(&site.client).with(|o| o.timeout(DEADLINE));
            async move {
                let mut outcomes = Vec::new();
                for call in (caller..calls).step_by(CALLERS as usize) {
                    let start = Instant::now();
                    let answer = if is_idempotent(call) {
                        shop.look(call, Duration::ZERO).await
                    } else {
                        shop.write(call, Duration::ZERO).await
                    };
                    outcomes.push((call, answer, start.elapsed()));
                }
                outcomes
            }
        })
        .collect();
    callers.join_all().await.concat()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn every_call_ends_by_its_deadline_on_links_from_good_to_very_bad() {
    let calls = by_profile(200, 200, 3000);
    for step in link_profiles() {
        let outcomes = run_calls(&step, calls).await;
        let figures = Figures::of(outcomes.iter().map(|(_, _, elapsed)| *elapsed));
        let failed = outcomes.iter().filter(|(call, answer, _)| *answer != Ok(call * 2));
        let (twice, once): (Vec<_>, Vec<_>) = failed.partition(|(call, ..)| is_idempotent(*call));
        row(
            step.name,
            "100 % finish within a 30 s deadline, 0 idempotent calls fail",
            format!(
                "{} idempotent calls failed, {} others \"may have run\"; {figures}",
                twice.len(),
                once.len(),
            ),
            format!("{calls} calls (seed 7)"),
        );
        assert!(twice.is_empty(), "{}: {twice:#?}", step.name);
        // Calls to a node that is declared dead fail.
        let lost = |(_, answer, _): &&Outcome| {
            answer.as_ref().is_err_and(|error| error.executed() == Executed::Unknown)
        };
        assert!(once.iter().all(lost), "{}: {once:#?}", step.name);
        assert!(once.is_empty() || step.gives_up, "{}: {once:#?}", step.name);
        assert_eq!(outcomes.len() as u64, calls);
        assert!(figures.longest() <= DEADLINE, "{}: {figures}", step.name);
    }
}

fn is_idempotent(call: u64) -> bool {
    (call / CALLERS).is_multiple_of(2)
}
