//! An idempotent call adds an attempt while its node is unresponsive, and keeps the first.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use tokio::join;
use tokio::time::{Instant, sleep};

use super::fixture::{Caller, ReportsClient, SECOND, Site};

const CALLERS: [Caller; 3] = [Caller::Member, Caller::Hidden, Caller::Leaf];
/// Too large for the lane.
const LARGE_BYTES: usize = 200_000;

#[test]
fn stalled_attempt_wins_if_it_replies_first() {
    for (caller, bytes) in
        CALLERS.map(|it| (it, 0)).into_iter().chain([(Caller::Member, LARGE_BYTES)])
    {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let (first, reply) = join!(biased;
                async {
                    let server = site.next_server().await;
                    sleep(2 * SECOND).await;
                    cluster.pause(server);
                    sleep(ms(900)).await;
                    cluster.resume(server);
                    server.name().to_owned()
                },
                site.reports.read(3500, vec![0; bytes])
            );
            assert_eq!(reply, Ok(first), "{caller:?}");
            assert_eq!(site.started(), 2, "{caller:?}");
        });
    }
}

#[test]
fn call_fails_over_within_a_second_of_a_crash_and_runs_on_one_other_node() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let began = Instant::now();
            let crash = async { cluster.kill(site.next_server().await) };
            let ((), reply) =
                join!(biased; crash, site.reports.read(20_000, Vec::new()).timeout(60 * SECOND));
            reply.unwrap();
            assert!(began.elapsed() < 21 * SECOND, "{caller:?}: {:?}", began.elapsed());
            assert_eq!(site.started(), 2, "{caller:?}");
        });
    }
}

#[test]
fn stream_that_has_not_opened_is_raced() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let began = Instant::now();
            let crash = async { cluster.kill(site.next_server().await) };
            let ((), numbers) = join!(biased; crash, site.reports.count(100));
            assert_eq!(numbers.unwrap().next().await, Some(Ok(0)));
            assert!(began.elapsed() < SECOND, "{caller:?}: {:?}", began.elapsed());
        });
    }
}

#[test]
fn outage_of_the_caller_fails_and_repeats_no_call() {
    for (caller, outage) in CALLERS.into_iter().flat_map(|it| [700, 1200, 2000].map(|ms| (it, ms)))
    {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let calls = (0..60).map(async |number| {
                sleep(ms(number * 50)).await;
                site.reports.read(if number % 2 == 0 { 20 } else { 1500 }, Vec::new()).await
            });
            let (replies, ()) = join!(join_all(calls), async {
                sleep(ms(1025)).await;
                site.partition_caller(&cluster);
                sleep(ms(outage)).await;
                cluster.heal();
            });
            let errors = Vec::from_iter(replies.into_iter().filter_map(Result::err));
            assert_eq!((&errors[..], site.started()), (&[][..], 60), "{caller:?}, {outage} ms");
        });
    }
}

#[test]
fn nodes_that_an_isolated_caller_declares_dead_do_not_count_as_crashed() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        site.partition_caller(&cluster);
        let call = site.reports.read(0, Vec::new()).wait_for_provider().timeout(120 * SECOND);
        let (reply, ()) = join!(call, async {
            sleep(30 * SECOND).await;
            cluster.heal();
        });
        reply.unwrap();
    });
}

#[test]
fn stalled_call_returns_to_a_node_that_was_overloaded() {
    for (order, busy_ms) in [(["db-0", "db-1"], 200), (["db-1", "db-0"], 900)] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, Caller::Member).await;
            let other_caller = ReportsClient::new(&site.servers[2].0);
            let began = Instant::now();
            let (_, reply) = join!(other_caller.narrow(busy_ms, false).to("db-0"), async {
                sleep(ms(50)).await;
                cluster.kill(&site.servers[1].0);
                site.reports.narrow(10, false).among(order).await
            });
            assert_eq!(reply.unwrap(), "db-0");
            assert!(began.elapsed() < 2 * SECOND, "{order:?}: {:?}", began.elapsed());
        });
    }
}

#[test]
fn node_that_is_unresponsive_when_a_rival_fails_is_tried_once_it_recovers() {
    for does_first_resume in [false, true] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, Caller::Member).await;
            cluster.pause(&site.servers[0].0);
            cluster.pause(&site.servers[1].0);
            site.servers[2].1.delay_ms.store(900, SeqCst);
            let call = site.reports.read(0, Vec::new()).among(["db-0", "db-1", "db-2"]);
            let call = call.failover_if(|name| name != "db-1").timeout(4 * SECOND);
            let began = Instant::now();
            let (reply, ()) = join!(call, async {
                sleep(2 * SECOND).await;
                if does_first_resume {
                    cluster.resume(&site.servers[0].0);
                }
                cluster.resume(&site.servers[1].0);
            });
            assert_eq!(reply.as_deref(), Ok("db-1"), "{does_first_resume}");
            assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        });
    }
}

/// Sends more to `db-0` than its lane and the transport can buffer.
fn fill_lane(site: &Site) {
    for _ in 0..400 {
        let reports = site.reports.clone();
        tokio::spawn(async move { reports.read(0, vec![0; 30_000]).to("db-0").await });
    }
}

#[test]
fn call_that_waits_for_the_full_lane_of_an_unresponsive_node_goes_to_another() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        cluster.pause(&site.servers[0].0);
        fill_lane(&site);
        sleep(ms(50)).await;
        let (began, order) = (Instant::now(), ["db-0", "db-1"]);
        let (read, write, numbers) = join!(
            site.reports.read(0, Vec::new()).among(order),
            site.reports.write(0).among(order),
            site.reports.count(0).among(order),
        );
        assert_eq!([read.as_deref(), write.as_deref()], [Ok("db-1"); 2]);
        assert_eq!(numbers.unwrap().next().await, Some(Ok(0)));
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn call_keeps_waiting_for_the_full_lane_of_a_responsive_node() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        cluster.link(&site.web, &site.servers[0].0).bandwidth(4_000_000);
        fill_lane(&site);
        sleep(ms(50)).await;
        let began = Instant::now();
        let reply = site.reports.write(0).among(["db-0", "db-1"]).timeout(60 * SECOND).await;
        assert_eq!(reply.unwrap(), "db-0");
        assert!(began.elapsed() > SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn panic_of_a_rival_is_the_error_unless_the_stalled_attempt_replies() {
    for resumes in [true, false] {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, Caller::Member).await;
            cluster.pause(&site.servers[0].0);
            let call = site.reports.narrow(0, true).among(["db-0", "db-1", "db-2"]);
            let (reply, ()) = join!(call.timeout(60 * SECOND), async {
                sleep(2 * SECOND).await;
                if resumes {
                    cluster.resume(&site.servers[0].0);
                }
            });
            assert_eq!(reply.is_ok(), resumes, "{reply:?}");
            assert_matches!(reply, Ok(_) | Err(CallError::Panicked { .. }));
            assert_eq!(site.servers[2].1.started(), 0);
        });
    }
}

#[test]
fn closure_picks_a_node_again_that_did_not_answer_its_ping() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        cluster.kill(&site.servers[0].0);
        cluster.pause(&site.servers[1].0);
        cluster.kill(&site.servers[2].0);
        let first =
            |nodes: nebula::nodes::Nodes| nodes.iter().min_by_key(|it| it.name().to_owned());
        let (reply, ()) = join!(site.reports.read(0, Vec::new()).pick(first), async {
            sleep(ms(1500)).await;
            cluster.resume(&site.servers[1].0);
        });
        assert_eq!(reply.unwrap(), "db-1");
    });
}

#[test]
fn graceful_shutdowns_do_not_count_as_crashes() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let rollout = async {
                let mut server = site.next_server().await;
                for _ in 0..2 {
                    // The handler outlasts the grace period.
                    (server, _) = join!(biased; site.next_server(), cluster.shutdown(server));
                }
            };
            let call = site.reports.read(60_000, Vec::new()).timeout(3600 * SECOND);
            let ((), reply) = join!(biased; rollout, call);
            assert!(reply.is_ok(), "{caller:?}: {reply:?}");
            assert_eq!(site.started(), 3, "{caller:?}");
        });
    }
}

#[test]
fn call_gives_up_after_two_crashes_and_says_so() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        let crashes = async {
            for _ in 0..2 {
                cluster.kill(site.next_server().await);
            }
        };
        let ((), reply) =
            join!(biased; crashes, site.reports.read(100, Vec::new()).timeout(60 * SECOND));
        let error = reply.unwrap_err().to_string();
        assert!(error.contains("not retried because two nodes crashed"), "{error}");
        assert_eq!(site.started(), 2);
    });
}

#[test]
fn call_without_a_responsive_node_says_so_at_its_deadline() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        site.partition_caller(&cluster);
        let error = site.reports.read(0, Vec::new()).timeout(2 * SECOND).await.unwrap_err();
        assert_matches!(error, CallError::Deadline(_), "{error}");
        assert!(error.to_string().contains("unresponsive, and no other could take it"), "{error}");
        assert_eq!(error.attempts().len(), 1);
    });
}

#[test]
fn rival_keeps_its_head_start_when_the_first_node_recovers() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        cluster.pause(&site.servers[0].0);

        // The first node gets the request only when it resumes, which is too late.
        let call = site.reports.read(8500, Vec::new()).among(["db-0", "db-1"]);
        let (reply, ()) = join!(call.timeout(10 * SECOND), async {
            sleep(2 * SECOND).await;
            cluster.resume(&site.servers[0].0);
        });
        assert_eq!((reply.as_deref(), site.started()), (Ok("db-1"), 2));
    });
}

#[test]
fn rival_runs_until_the_recovered_node_replies() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let servers = || site.servers.iter().map(|(node, _)| node);
            let serving = || servers().map(|node| node.mesh().serving()).sum::<usize>();
            let idle = serving();
            let running = || serving().saturating_sub(idle);
            let stall = async {
                let server = site.next_server().await;
                cluster.pause(server);
                sleep(ms(900)).await;
                cluster.resume(server);
                sleep(10 * SECOND).await;
                assert_eq!((site.started(), running()), (2, 2), "{caller:?}");
                server.name().to_owned()
            };

            let call = site.reports.read(20_000, Vec::new()).timeout(60 * SECOND);
            let (first, reply) = join!(biased; stall, call);
            sleep(ms(100)).await;
            assert_eq!((reply, running()), (Ok(first), 0), "{caller:?}");
        });
    }
}

#[test]
fn picked_rival_answers_if_the_first_node_recovers_and_declines() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        let call = site.reports.read(3000, Vec::new()).timeout(60 * SECOND);
        let call = call
            .failover_if(|name| name != "db-1")
            .pick(|nodes| nodes.into_iter().min_by_key(|it| it.name().to_owned()));
        let ((), reply) = join!(biased;
            async {
                let server = site.next_server().await;
                cluster.pause(server);
                sleep(ms(1200)).await;
                cluster.resume(server);
            },
            call
        );
        assert_eq!(reply.unwrap(), "db-1");
    });
}

#[test]
fn rival_answers_if_the_first_node_recovers_and_then_crashes() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let stall = async {
                let server = site.next_server().await;
                cluster.pause(server);
                sleep(ms(900)).await;
                cluster.resume(server);

                // A rival that started only after this crash would miss the default timeout.
                sleep(2 * SECOND).await;
                cluster.kill(server);
            };
            let ((), reply) = join!(biased; stall, site.reports.read(3500, Vec::new()));
            assert_eq!((reply.err(), site.started()), (None, 2), "{caller:?}");
        });
    }
}

#[test]
fn node_that_stalls_repeatedly_costs_a_call_only_one_rival() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let stalls = async {
                let server = site.next_server().await;
                for _ in 0..5 {
                    cluster.pause(server);
                    sleep(ms(900)).await;
                    cluster.resume(server);
                    sleep(ms(500)).await;
                }
            };
            let call = site.reports.read(10_000, Vec::new()).timeout(60 * SECOND);
            let ((), reply) = join!(biased; stalls, call);
            assert_eq!((reply.err(), site.started()), (None, 2), "{caller:?}");
        });
    }
}

#[test]
fn rival_that_reads_the_upload_continues_when_the_first_node_recovers() {
    for caller in CALLERS {
        run(1, async |mut cluster| {
            let site = Site::start(&mut cluster, caller).await;
            let items = futures_util::stream::unfold(0, async |number| {
                sleep(ms(100)).await;
                (number < 30).then_some((number, number + 1))
            });
            let stall = async {
                let server = site.next_server().await;
                cluster.pause(server);
                sleep(ms(900)).await;
                cluster.resume(server);
            };
            let upload = site.reports.import(300, items).timeout(60 * SECOND);
            let ((), count) = join!(biased; stall, upload);
            assert_eq!((count, site.started()), (Ok(30), 2), "{caller:?}");
        });
    }
}

#[test]
fn call_pays_for_one_rival_if_its_node_recovers_and_then_crashes() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        let first = &site.servers[0].0;
        let reports =
            site.reports.with(|options| options.prefer("@db-0".parse::<Selector>().unwrap()));
        let read = || reports.read(10_000, Vec::new()).timeout(60 * SECOND).into_future();
        let faults = async {
            sleep(ms(100)).await;
            cluster.pause(first);
            sleep(ms(900)).await;
            cluster.resume(first);
            sleep(SECOND).await;
            cluster.kill(first);
        };

        // More than half of what the retry budget allows.
        let (replies, ()) = join!(join_all((0..700).map(|_| read())), faults);
        assert_eq!(replies.iter().find_map(|reply| reply.as_ref().err()), None);
    });
}

#[test]
fn node_that_only_sends_is_unresponsive() {
    run(1, async |mut cluster| {
        let site = Site::start(&mut cluster, Caller::Member).await;
        let numbers = site.reports.count(0).to("db-0").await.unwrap();
        tokio::spawn(futures_util::StreamExt::count(numbers));
        sleep(SECOND).await;

        cluster.cut(&site.web, &site.servers[0].0);
        let call = site.reports.read(0, Vec::new()).among(["db-0", "db-1"]);
        assert_eq!(call.timeout(ms(2500)).await.as_deref(), Ok("db-1"));

        cluster.heal();
        sleep(2 * SECOND).await;
        assert!(!site.web.mesh().peer(&site.servers[0].0.id()).suspect);
    });
}
