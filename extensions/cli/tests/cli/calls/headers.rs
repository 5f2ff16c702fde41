//! `nebula call --header`.

use nebula::prelude::*;

use crate::common::TestCluster;
use crate::{assert_output, run};

#[service(global)]
trait Tenants {
    #[api]
    async fn whoami(&self, cx: &Context) -> String;
    #[api]
    async fn is_healthy(&self, cx: &Context) -> bool;
}

struct Directory;

impl Tenants for Directory {
    async fn whoami(&self, cx: &Context) -> String {
        ["tenant", "authorization"].map(|key| cx.header(key).unwrap_or("none")).join(" with ")
    }

    async fn is_healthy(&self, cx: &Context) -> bool {
        cx.header("tenant").is_some()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_reach_the_method_and_its_health_check() {
    let cluster = TestCluster::start(&format!("headers-{}", std::process::id())).await;
    cluster.node.serve(Directory).await.unwrap();
    let call = ["call", "Tenants.whoami", "--header", "tenant=acme"];
    let call = [&call[..], &["--header", "Authorization=Bearer YQ=="]].concat();

    let rollout = ["--batch", "1", "--health-check", "Tenants.is_healthy"];
    for options in [&[][..], &["--all"], &rollout] {
        let output = run(&cluster, &[&call[..], options].concat()).await;
        assert_output(&output, 0, "acme with Bearer YQ==");
    }

    for (header, error) in [("tenant: acme", "expected NAME=VALUE"), ("=acme", "invalid value")] {
        assert_output(
            &run(&cluster, &["call", "Tenants.whoami", "--header", header]).await,
            2,
            error,
        );
    }
}
