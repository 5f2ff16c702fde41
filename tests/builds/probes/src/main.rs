//! Sends valid values of types that panic on all others. The program prints nothing and exits with
//! 0. `tests/probes.rs` runs it with unwinding, and `.ci/run abort` with `panic = "abort"`.

use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{Service, codec};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Panics in a conversion.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(from = "String", into = "String")]
struct Mount(String);

impl From<String> for Mount {
    fn from(path: String) -> Self {
        assert_eq!(path, "~/data");
        Self(path)
    }
}

impl From<Mount> for String {
    fn from(mount: Mount) -> Self {
        mount.0
    }
}

fn mount() -> Mount {
    Mount("~/data".into())
}

/// Panics if the deserializer fails.
#[derive(Debug, PartialEq, Serialize)]
struct Label(String);

impl<'de> Deserialize<'de> for Label {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self(String::deserialize(from).unwrap()))
    }
}

/// Panics when an invented value is serialized.
#[derive(Debug, Deserialize, PartialEq)]
struct Port(u16);

impl Serialize for Port {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        assert!(self.0 >= 8000);
        self.0.serialize(to)
    }
}

#[nebula::event(key = mount)]
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Mounted {
    mount: Mount,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Usage {
    files: u64,
    owner: String,
}

#[service(global)]
trait Disks {
    #[api]
    async fn mount(&self, mount: Mount) -> Result<(), Vec<Mount>>;
    #[api]
    async fn label(&self, label: Label) -> Label;
    #[api]
    async fn port(&self) -> Port;
    #[api]
    async fn usage(&self) -> Usage;
}

struct Disk;

impl Disks for Disk {
    async fn mount(&self, mount: Mount) -> Result<(), Vec<Mount>> {
        Err(vec![mount])
    }

    async fn label(&self, label: Label) -> Label {
        label
    }

    async fn port(&self) -> Port {
        Port(8080)
    }

    async fn usage(&self) -> Usage {
        Usage { files: 1, owner: "root".into() }
    }
}

/// A caller with other types, which panic only on the sample replies of the server.
mod other_release {
    use super::*;

    #[derive(Deserialize, Serialize)]
    pub(super) struct Usage {
        #[serde(deserialize_with = "named_owner")]
        pub(super) owner: String,
    }

    fn named_owner<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
        let has_names = from.is_human_readable();
        String::deserialize(from).inspect(|owner| assert!(!has_names || owner == "root"))
    }

    #[service(global)]
    pub(super) trait Disks {
        #[api]
        async fn usage(&self) -> Usage;
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").start().await;
    let client = cluster.node("client").start().await;
    // Replaces the hook that the first probe has installed.
    let is_probing = std::env::var_os("NEBULA_PROBING").is_none();
    assert_eq!(codec::type_key::<Usage>().is_some(), is_probing);
    std::panic::set_hook(Box::new(|panic| eprintln!("application's hook: {panic}")));

    let config = Mounted { mount: mount() };
    server.serve(Service::new(Disk).config(config)).await.unwrap();
    let disks = DisksClient::new(&client);
    let mounted = disks.mount(mount()).wait_for_provider().await;
    assert_eq!(mounted, Err(CallError::App(vec![mount()])));
    assert_eq!(disks.label(Label("a".into())).await, Ok(Label("a".into())));
    assert_eq!(disks.port().await, Ok(Port(8080)));
    let other = cluster.node("other").start().await;
    assert_eq!(other_release::DisksClient::new(&other).usage().await.unwrap().owner, "root");

    let mut events = client.subscribe::<Mounted>().key(mount()).await.unwrap();
    server.publish(Mounted { mount: mount() }).await.unwrap();
    assert_eq!(events.next().await.unwrap().unwrap().mount, mount());

    // The other types keep their schemas.
    let description = client.cluster().describe("Disks").await.unwrap();
    assert!(description.methods.last().unwrap().schemas.is_some());
    assert!(codec::json_schema::<Mounted>().is_object());

    assert!(std::env::args().len() == 1, "unexpected argument");
}
