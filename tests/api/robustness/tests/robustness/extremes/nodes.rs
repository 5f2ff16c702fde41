//! Settings of nodes, in code and in files, and faults of the simulated network.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt as _;
use macula::Faults;
use macula::rpc::admission::{Admission, Flow, Gate, hold_time};
use macula::rpc::{CallControl, CallCounts, DeadlineBudget, StartInput};
use nebula::extend::NodeExt as _;
use nebula::nodes::RelayLimits;
use nebula::testing::ms;
use nebula::{Limits, NodeBuilder, Service};
use test_support::TestCa;
use tokio::time::{Instant, sleep};

use super::{Case, Extreme, Outcome, WORKS, row};
use crate::world::{MINUTE, SECOND, ShopClient, Store, World};

const STILL_IN_FLIGHT: &str = "stopped with unfinished work";

/// Starts a node, which makes and serves calls, and then shuts down during a stream.
async fn run_node(w: &mut World, builder: NodeBuilder) -> Outcome {
    let node = w.keep(builder.serve(Service::new(Store::default()).name("own")).start().await?);
    ShopClient::new(&node).work(1).wait_for_provider().await?;
    // A new peer is admitted by this node.
    let peer = w.lone_builder("testing", 2).seed(node.local_addr().to_string());
    let peer = w.keep(peer.start().await?);
    let own = ShopClient::named(&peer, "own")?;
    own.work(1).wait_for_provider().await?;
    let mut numbers = own.count(10).await?;
    numbers.next().await.unwrap()?;
    let (stopped, _) = tokio::join!(node.shutdown(), numbers.count());
    Ok(stopped?)
}

async fn with_limits(w: &mut World, set: impl FnOnce(&mut Limits)) -> Outcome {
    let mut limits = Limits::default();
    set(&mut limits);
    run_node(w, w.builder(1).limits(limits)).await
}

/// Sets each of these keys in a configuration file. The environment shares its parser.
async fn with_file(w: &mut World, keys: &[&str], value: &str) -> Outcome {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, String::from_iter(keys.iter().map(|key| format!("{key} = {value}\n"))))?;
    run_node(w, w.builder(1).config_file(file.path())).await
}

fn file_time(x: Extreme) -> String {
    format!("'{}s {}ms'", x.u64() / 1000, x.u64() % 1000)
}

/// Makes a call over the faulty network, and one after the faults are gone.
async fn survives_faults(w: &World) -> Outcome {
    let _ = w.shop.work(1).timeout(SECOND).await;
    w.cluster.repair();
    w.cluster.settle().await;
    w.shop.work(1).timeout(MINUTE).wait_for_provider().await?;
    Ok(())
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("NodeBuilder::grace", [STILL_IN_FLIGHT, WORKS], async |w, x| {
            run_node(w, w.builder(1).grace(x.time())).await
        }),
        row("NodeBuilder::lease_duration", ["lease_duration"; 2], async |w, x| {
            run_node(w, w.builder(1).lease_duration(x.time())).await
        }),
        row("CacheBuilder::capacity", ["capacity"; 2], async |w, x| {
            Ok(w.db
                .cache("flags", async |id: u32| Ok::<_, String>(id))
                .capacity(x.size())
                .await
                .map(drop)?)
        }),
        row("CacheBuilder::max_age", [WORKS; 2], async |w, x| {
            let cache =
                w.db.cache("flags", async |id: u32| Ok::<_, String>(id)).max_age(x.time()).await?;
            assert_eq!([cache.get(&7).await, cache.get(&7).await], [Ok(7), Ok(7)]);
            Ok(())
        }),
        row("NodeBuilder::bootstrap_timeout", [WORKS; 2], async |w, x| {
            run_node(w, w.builder(1).bootstrap_timeout(x.time())).await
        }),
        row("NodeBuilder::join_timeout NodeBuilder::max_extensions", [WORKS; 2], async |w, x| {
            run_node(w, w.builder(1).join_timeout(x.time()).max_extensions(x.u32())).await
        }),
        row("NodeBuilder::default_timeout", ["greater than zero", "24 hours"], async |w, x| {
            run_node(w, w.builder(1).default_timeout(x.time())).await
        }),
        row("Limits::max_body", ["too large", WORKS], async |w, x| {
            with_limits(w, |limits| limits.max_body = x.size()).await
        }),
        row("Limits::admission_timeout", [WORKS; 2], async |w, x| {
            with_limits(w, |limits| limits.admission_timeout = x.time()).await
        }),
        row("Limits::dial_timeout", [WORKS; 2], async |w, x| {
            with_limits(w, |limits| limits.dial_timeout = x.time()).await
        }),
        row("Limits::max_members", [WORKS; 2], async |w, x| {
            with_limits(w, |limits| limits.max_members = x.size()).await
        }),
        row("Limits::max_admissions", ["timed out", WORKS], async |w, x| {
            with_limits(w, |limits| limits.max_admissions = x.size()).await
        }),
        row("Limits::max_calls_per_peer", ["overloaded", WORKS], async |w, x| {
            with_limits(w, |limits| limits.max_calls_per_peer = x.size()).await
        }),
        row(
            "Limits::idle_timeout Limits::kept_connections Limits::unused_connection_time",
            [WORKS; 2],
            async |w, x| {
                let mut limits = Limits::default();
                limits.idle_timeout = x.time();
                limits.kept_connections = x.size();
                limits.unused_connection_time = x.time();
                let node = w.keep(w.builder(1).limits(limits).start().await?);
                // Long enough for the periodic upkeep of connections.
                sleep(10 * SECOND).await;
                ShopClient::new(&node).work(1).await?;
                Ok(())
            },
        ),
        row("Limits::acceptable_pause", [WORKS; 2], async |w, x| {
            with_limits(w, |limits| limits.acceptable_pause = x.time()).await
        }),
        row("RelayLimits::bytes_per_second", [WORKS; 2], async |w, x| {
            let mut limits = RelayLimits::default();
            limits.bytes_per_second = x.u64();
            run_node(w, w.builder(1).relay(limits)).await
        }),
        row("[durations in a file]", [STILL_IN_FLIGHT, WORKS], async |w, x| {
            let keys = [
                "grace",
                "join_timeout",
                "limits.idle_timeout",
                "limits.acceptable_pause",
                "limits.unused_connection_time",
            ];
            with_file(w, &keys, &file_time(x)).await
        }),
        row("[timeouts in a file]", [WORKS; 2], async |w, x| {
            with_file(w, &["limits.admission_timeout", "limits.dial_timeout"], &file_time(x)).await
        }),
        row("[default_timeout in a file]", ["greater than zero", "24 hours"], async |w, x| {
            with_file(w, &["default_timeout"], &file_time(x)).await
        }),
        row("[overflow in a file]", [STILL_IN_FLIGHT, "invalid duration"], async |w, x| {
            with_file(w, &["grace"], &format!("'{}h'", x.u64())).await
        }),
        row("[sizes in a file]", ["limit of 0 bytes", WORKS], async |w, x| {
            let keys = [
                "limits.max_body",
                "limits.max_admissions",
                "limits.kept_connections",
                "limits.max_calls_per_peer",
                "limits.max_members",
            ];
            with_file(w, &keys, &x.pick(0, i64::MAX).to_string()).await
        }),
        row(
            "Mesh::answering Mesh::first_to_answer Mesh::labels_changed_since Mesh::refresh \
             Mesh::limit_wait_for_lost_peers Mesh::shutdown Mesh::was_denied",
            [WORKS; 2],
            async |w, x| {
                let mut settings = w.mesh_settings(1);
                settings.join_timeout = x.time();
                let mesh = macula::Mesh::start(settings, Vec::new()).await?;
                assert_eq!(mesh.refresh(x.time()).await.is_empty(), x == Extreme::Max);
                assert_eq!(mesh.answering(&[w.db.id()], x.time()).await.len(), x.pick(0, 1));
                let winner = mesh.first_to_answer(&[w.db.id()], x.time()).await;
                assert_eq!(winner, x.pick(None, Some(w.db.id())));
                assert!(!mesh.was_denied(macula::trust::access::Permission::Vote, x.time()));
                let _label = mesh.label("model", "llama").unwrap();
                mesh.labels_changed_since(x.pick(0, u64::MAX)).await;
                mesh.limit_wait_for_lost_peers(x.time());
                assert_eq!(mesh.waits_for_lost_peers(), x == Extreme::Max);
                mesh.shutdown(x.time()).await;
                Ok(())
            },
        ),
        row(
            "ClusterHandle::refresh ClusterHandle::refresh_nodes Diagnostics::figures \
             ClusterHandle::objects ClusterHandle::drain Node::wait_for_services",
            [WORKS; 2],
            async |w, x| {
                w.db.serve(crate::world::pages()).await?;
                w.web.wait_for_services(["Shop"], x.time()).await?;
                for node in [&w.web, &w.db] {
                    let cluster = node.cluster();
                    cluster.refresh(x.time()).await;
                    cluster.refresh_nodes(x.time()).await;
                    node.diagnostics().figures(w.db.id(), x.time()).await?;
                    cluster.objects(w.db.id(), "Visits", None, x.u32()).await?;
                    cluster.drain(w.db.id(), x.time()).await?;
                }
                Ok(())
            },
        ),
        row(
            "Mesh::revoke Trust::revoke Certificate::is_due_for_renewal Certificate::expiring_in_chain",
            [WORKS, "expire"],
            async |w, x| {
                let certs = tempfile::tempdir()?;
                TestCa::new().issue(certs.path(), "shop/admin/extra-1");
                let admin = w.lone_builder("shop", 1).certs(certs.path()).allow_cookie(false);
                let admin = w.keep(admin.start().await?);
                let certificate = admin.mesh().certificate(&admin.id()).unwrap();
                assert_eq!(certificate.is_due_for_renewal(x.date()), x == Extreme::Max);
                assert_eq!(certificate.expiring_in_chain(x.date()).is_empty(), x != Extreme::Max);
                Ok(admin.trust().revoke("till-7", x.date())?)
            },
        ),
        row("Node::wait_for_nodes", [WORKS, "only 2 of"], async |w, x| {
            w.web.wait_for_nodes(2, x.time()).await?;
            Ok(w.web.wait_for_nodes(x.size(), SECOND).await?)
        }),
        row("Gate::new Gate::within Gate::adaptive", [WORKS; 2], async |_, x| {
            let outer = Gate::new(x.size(), x.size());
            for gate in
                [Gate::within(&outer, x.size(), x.size()), Gate::adaptive(x.size(), x.size())]
            {
                let first = gate.admit(|| (Flow::default(), Duration::ZERO));
                assert_matches!(first, Admission::Admitted(_));
                assert_eq!(
                    matches!(
                        gate.admit(|| (Flow::default(), Duration::ZERO)),
                        Admission::Admitted(_)
                    ),
                    x == Extreme::Max
                );
            }
            Ok(())
        }),
        row("CallInput::limit_reply", ["deadline", "still waiting"], async |w, x| {
            // The handler reads no input, so its node would otherwise reply at the first deadline.
            let term = DeadlineBudget::fixed(Instant::now() + MINUTE);
            let request = macula::rpc::Request { term, ..w.serve_untyped(Gate::new(1, 0)) };
            let (sender, input) = tokio::sync::oneshot::channel();
            let start: StartInput = Box::new(|input| drop(sender.send(input)));
            let limit = async {
                let input = input.await.unwrap();
                input.begin();
                input.limit_reply(x.time());
                sleep(2 * SECOND).await;
            };
            tokio::select! {
                response = w.web.mesh().open_vectored(w.db.id(), request, Vec::new(), Some(start)) => {
                    Ok(response.result.map(drop)?)
                }
                () = limit => Err("still waiting".into()),
            }
        }),
        row(
            "DeadlineBudget::new DeadlineBudget::extend CallControl::extend",
            ["at least one microsecond", WORKS],
            async |_, x| {
                let mut budget = DeadlineBudget::new(Instant::now() + SECOND, x.time(), x.u32());
                let control = CallControl::new(budget);
                let extended = control.extend(x.time());
                assert_eq!(budget.extend(x.time(), Instant::now()), extended);
                Ok(extended.map(drop)?)
            },
        ),
        row("CallCounts::record MeanHoldTime::add fits", [WORKS; 2], async |_, x| {
            let (mut counts, mean) = (CallCounts::default(), hold_time::MeanHoldTime::default());
            counts.record(x.time(), 1);
            mean.add(x.time());
            assert_eq!(counts.percentile(u8::MAX) > SECOND, x == Extreme::Max);
            assert!(mean.mean().is_some() && hold_time::fits(x.time(), x.time(), x.time()));
            Ok(())
        }),
        row(
            "Faults::delay Links::delay MemoryNetwork::delay MemoryNetwork::link_delay",
            [WORKS; 2],
            async |w, x| {
                w.cluster.network().delay(x.time());
                w.cluster.network().link_delay(w.web.local_addr(), w.db.local_addr(), x.time());
                w.cluster.everywhere().delay(x.time());
                survives_faults(w).await
            },
        ),
        row(
            "Faults::jitter Links::jitter Faults::reorder Links::reorder Faults::duplicate \
             Links::duplicate Faults::bandwidth Links::bandwidth",
            [WORKS; 2],
            async |w, x| {
                let links =
                    w.cluster.everywhere().jitter(x.time()).reorder(x.probability(), x.time());
                links.duplicate(x.probability()).bandwidth(x.u64());
                survives_faults(w).await
            },
        ),
        row("Faults::outages Links::outages", [WORKS; 2], async |w, x| {
            assert_eq!(
                Faults::none().outages(x.probability(), x.time()).is_total(),
                x == Extreme::Max
            );
            w.cluster.everywhere().outages(0.5, x.time());
            survives_faults(w).await
        }),
        row(
            "Faults::loss Links::loss Faults::burst_loss MemoryNetwork::loss \
             MemoryNetwork::link_loss",
            [WORKS; 2],
            async |w, x| {
                w.cluster.network().loss(x.probability());
                w.cluster.network().link_loss(
                    w.web.local_addr(),
                    w.db.local_addr(),
                    x.probability(),
                );
                w.cluster
                    .everywhere()
                    .loss(x.probability())
                    .each(|faults| faults.burst_loss(x.probability(), x.probability()));
                survives_faults(w).await
            },
        ),
        row("Cluster::clock_ahead Cluster::clock_behind ms", [WORKS; 2], async |w, x| {
            assert_eq!(ms(x.u64()), Duration::from_millis(x.u64()));
            let mut node = w.cluster.node("skewed").start().await;
            w.cluster.clock_behind(&node, x.time());
            node = w.cluster.restart(&node).await;
            w.cluster.clock_ahead(&node, x.time());
            node = w.cluster.restart(&node).await;
            ShopClient::new(&w.keep(node)).work(1).wait_for_provider().await?;
            Ok(())
        }),
    ]
}
