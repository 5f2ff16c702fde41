use std::collections::HashMap;
use std::sync::Mutex;

use nebula::prelude::*;

#[service(global)]
trait Store {
    #[api(idempotent)]
    async fn put(&self, key: String, value: String);

    #[api(idempotent)]
    async fn get(&self, key: String) -> Option<String>;
}

#[derive(Default)]
struct Memory(Mutex<HashMap<String, String>>);

impl Store for Memory {
    async fn put(&self, key: String, value: String) {
        self.0.lock().unwrap().insert(key, value);
    }

    async fn get(&self, key: String) -> Option<String> {
        self.0.lock().unwrap().get(&key).cloned()
    }
}

fn builder(name: &str) -> nebula::NodeBuilder {
    Node::builder(name).realm("tutorial").config_env("NODE")
}

async fn serve(name: &str) -> nebula::Result<()> {
    let node = builder(name).serve(Memory::default()).start().await?;
    println!("{name} is serving");
    node.run_until_signal().await
}

async fn command(node: &Node, args: &[&str]) -> nebula::Result<()> {
    let store = StoreClient::new(node);
    match *args {
        ["put", key, value] => store.put(key.into(), value.into()).await?,
        ["get", key] => println!("{:?}", store.get(key.into()).await?),
        ["watch", key] => {
            let mut seen = std::collections::HashSet::new();
            loop {
                let reply = store.get(key.into()).policy(Policy::RoundRobin).reply().await?;
                let line = format!("{} has {:?}", reply.node.name, reply.value);
                if seen.insert(line.clone()) {
                    println!("{line}");
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        }
        ["get", key, selector] => {
            let reply = store.get(key.into()).on(selector.parse::<Selector>()?).reply().await?;
            println!("{} has {:?}", reply.node.name, reply.value);
        }
        ["pick", key] => {
            let servers = || node.nodes().matching(&sel!(&eu | &us));
            // This client has only just joined, so it waits for the metrics of our three servers.
            while servers().filter(|info| info.runtime().is_some()).count() < 3 {
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            }
            for info in servers() {
                println!("{} uses {}/1000 of its memory", info.name(), info.memory_permille());
            }
            let reply = store
                .get(key.into())
                .pick_with_failover(|nodes| nodes.iter().min_by_key(|info| info.memory_permille()))
                .reply()
                .await?;
            println!("{} has {:?}", reply.node.name, reply.value);
        }
        _ => return Err(nebula::Error::msg("unknown command")),
    }
    Ok(())
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if let ["serve", name] = args[..] {
        return serve(name).await;
    }
    let node = builder(&format!("client-{}", std::process::id())).start().await?;
    let result = command(&node, &args).await;
    node.shutdown().await?;
    result
}
