//! A node's configuration file, and the file of its replica count.

use nebula::prelude::*;
use nebula::testing::run;
use stored::shop::CatalogClient;
use stored::{SECOND, Samples};
use tokio::time::sleep;

use crate::fixture::start_replicas;

#[test]
fn configuration_declares_a_group_its_count_and_a_pause() {
    let files = Samples::copy("0.1.4");
    // The stored path is relative to another working directory.
    let count_file = format!("'{}'", files.path("replicas").display());
    let config = files.read("node.toml").replace("\"stored-70dcba00/replicas\"", &count_file);
    files.write("node.toml", config);

    run(1, async |mut cluster| {
        let config = files.path("node.toml");
        let nodes =
            start_replicas(&mut cluster, &["a-1", "a-2"], |node| node.config_file(&config)).await;
        let catalog = CatalogClient::new(&nodes[0]);
        assert_eq!(catalog.host().on(tag("shard-2")).quorum(majority()).await.unwrap().total(), 3);

        cluster.pause(&nodes[1]);
        sleep(20 * SECOND).await;
        assert!(nodes[0].nodes().by_name("a-2").is_some());
    });
}
