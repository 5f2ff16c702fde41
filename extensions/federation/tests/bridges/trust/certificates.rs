//! What a cluster learns of its bridge's outer certificate, and which grants close a bridge.

use std::path::PathBuf;
use std::time::SystemTime;

use macula::IncidentKind;
use nebula::prelude::*;
use nebula::{NodeBuilder, event};
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::{TestCa, write_private};
use tokio::time::{sleep, timeout};

use crate::fixture::{OUTER, SECOND, Shelf, StockClient, World};

const OUTER_ID: &str = "member/out/cluster.hq";

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Exported;

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Imported;

#[service(global)]
trait Till {
    #[api(idempotent)]
    async fn open(&self);
}

struct Drawer;

impl Till for Drawer {
    async fn open(&self) {}
}

/// A CA, and a certificate directory for each node.
struct Files(TestCa, TempDir);

impl Files {
    fn new() -> Self {
        Self(TestCa::new(), tempfile::tempdir().unwrap())
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.1.path().join(name)
    }

    fn issue(&self, name: &str, id: &str) {
        self.0.issue(&self.dir(name), id);
    }

    fn node(&self, world: &mut World, realm: &str, name: &str) -> NodeBuilder {
        world.node(realm, name).certs(self.dir(name)).allow_cookie(false)
    }

    /// Starts a bridge that exports `Stock`, with the outer certificate in the directory `out`.
    async fn start_exporter(&self, world: &mut World) -> Bridge {
        world.stock("hq", "far").await;
        let (inner, outer) = (world.node("hq", "in"), self.node(world, OUTER, "out"));
        Bridge::builder("hq", inner, outer.tag("cluster.hq"))
            .export(["Stock"])
            .start()
            .await
            .unwrap()
    }
}

/// The warnings of the inner node, once it has had the time to notice a change.
async fn settled_warnings(bridge: &Bridge) -> Vec<(IncidentKind, String)> {
    sleep(10 * SECOND).await;
    let incidents = bridge.inner().mesh().incidents().into_iter();
    let ongoing =
        incidents.filter(|incident| incident.kind.is_warning() && incident.last <= SECOND);
    let mut warnings = Vec::from_iter(ongoing.map(|incident| (incident.kind, incident.subject)));
    warnings.sort();
    warnings
}

#[tokio::test(start_paused = true)]
async fn inner_node_reports_the_outer_certificate_until_it_is_renewed() {
    let (mut world, files, now) = (World::new(), Files::new(), SystemTime::now());
    let id = format!("{OUTER}/{OUTER_ID}");
    files.0.issue_between(&files.dir("out"), &id, now - 600 * SECOND, now + 60 * SECOND);
    let bridge = files.start_exporter(&mut world).await;

    let expiring = (IncidentKind::CertificateExpiring, "out (outer realm)".to_owned());
    assert_eq!(settled_warnings(&bridge).await, std::slice::from_ref(&expiring));

    sleep(60 * SECOND).await;
    let export_is_down = (IncidentKind::MissingImport, "Stock".to_owned());
    assert_eq!(settled_warnings(&bridge).await, [export_is_down, expiring]);

    files.issue("out", &id);
    assert_eq!(settled_warnings(&bridge).await, []);

    write_private(&files.dir("out").join("tls.crt"), "half a file");
    let invalid = (IncidentKind::ReloadFailed, "certificates (outer realm)".to_owned());
    assert_eq!(settled_warnings(&bridge).await, [invalid]);
}

#[tokio::test(start_paused = true)]
async fn inner_node_reports_its_exports_when_the_outer_certificate_is_revoked() {
    let (mut world, files) = (World::new(), Files::new());
    files.issue("ops", &format!("{OUTER}/admin/ops"));
    files.issue("out", &format!("{OUTER}/{OUTER_ID}"));
    let admin = files.node(&mut world, OUTER, "ops").start().await.unwrap();
    let bridge = files.start_exporter(&mut world).await;
    assert_eq!(settled_warnings(&bridge).await, []);

    admin.mesh().revoke("out", SystemTime::now()).unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(settled_warnings(&bridge).await, [(IncidentKind::MissingImport, "Stock".into())]);
}

/// The manual's table of denials says this.
#[tokio::test(start_paused = true)]
async fn bridge_is_closed_by_its_grants_for_services_and_events_but_not_by_bridges() {
    let (mut world, files) = (World::new(), Files::new());
    let set_policy = |bridges: &str, others: &str| {
        let policy = format!(
            "mode = 'deny'\nbridges = [{bridges}]\n\
             [services.'*']\nserve = [{others}]\ncall = [{others}]\n\
             [events.'*']\npublish = [{others}]\nsubscribe = [{others}]"
        );
        for name in ["app", "in"] {
            write_private(&files.dir(name).join("policy.toml"), &policy);
        }
    };
    files.issue("app", "hq/member/app");
    files.issue("in", "hq/member/in");
    set_policy("'allow *'", "'allow *'");

    let app = files.node(&mut world, "hq", "app").serve(Shelf::new("app")).start().await.unwrap();
    let till = world.node("shop", "till").serve(Drawer).start().await.unwrap();
    let hq = Bridge::builder("hq", files.node(&mut world, "hq", "in"), world.node(OUTER, "out"));
    let hq = hq.export_events(["Exported"]).import_events(["Imported@shop"]);
    let _hq = hq.export(["Stock"]).import(["Till@shop"]).start().await.unwrap();
    let shop = world.bridge("shop", "shop").export(["Till"]).import(["Stock@hq"]);
    let shop = shop.export_events(["Imported"]).import_events(["Exported@hq"]);
    let _shop = shop.start().await.unwrap();

    let mut exported = till.subscribe::<Exported>().await.unwrap();
    let mut imported = app.subscribe::<Imported>().await.unwrap();
    let mut what_crosses = async || {
        sleep(10 * SECOND).await;
        app.publish(Exported).await.unwrap();
        till.publish(Imported).await.unwrap();
        let named = TillClient::named(&app, "Till@shop").unwrap();
        let results = [
            ("exported call", StockClient::new(&till).left(0).await.is_ok()),
            ("call to the cluster", named.open().await.is_ok()),
            ("call to any cluster", TillClient::new(&app).open().await.is_ok()),
            ("exported event", matches!(timeout(SECOND, exported.next()).await, Ok(Some(Ok(_))))),
            ("imported event", matches!(timeout(SECOND, imported.next()).await, Ok(Some(Ok(_))))),
        ];
        Vec::from_iter(results.into_iter().filter_map(|(what, crosses)| crosses.then_some(what)))
    };
    assert_eq!(what_crosses().await.len(), 5);

    set_policy("", "'allow *'");
    let still_open = ["exported call", "call to the cluster", "exported event", "imported event"];
    assert_eq!(what_crosses().await, still_open);

    set_policy("", "'allow @app'");
    assert_eq!(what_crosses().await, [""; 0]);
}
