//! Moves the repository of a monolith to another process, without changing its implementation or
//! its callers.
//!
//! - `cargo run -p examples --bin repository` is the monolith.
//! - `repository store` serves the repository until Ctrl-C.
//! - `repository app`, in another terminal, runs the same code against it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use async_trait::async_trait;
use nebula::call::available_majority;
use nebula::{Node, api, service};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

const REALM: &str = "repository";

#[derive(Clone, Debug, Deserialize, Serialize)]
struct User {
    email: String,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
enum Role {
    Member,
}

#[service(global, transparent)]
#[async_trait]
trait Users: Debug + Send + Sync {
    #[api(idempotent)]
    async fn find(&self, email: &str) -> anyhow::Result<Option<User>>;
    #[api]
    async fn save(&self, user: &User, roles: &[Role]) -> anyhow::Result<()>;
}

#[derive(Debug, Default)]
struct MemoryUsers(Mutex<BTreeMap<String, (User, Vec<Role>)>>);

#[async_trait]
impl Users for MemoryUsers {
    async fn find(&self, email: &str) -> anyhow::Result<Option<User>> {
        Ok(self.0.lock().await.get(email).map(|(user, _)| user.clone()))
    }

    async fn save(&self, user: &User, roles: &[Role]) -> anyhow::Result<()> {
        check_address(&user.email).with_context(|| format!("cannot save {}", user.email))?;
        self.0.lock().await.insert(user.email.clone(), (user.clone(), roles.to_vec()));
        Ok(())
    }
}

fn check_address(email: &str) -> anyhow::Result<()> {
    ensure!(email.contains('@'), "the address has no @");
    Ok(())
}

async fn sign_up(users: &dyn Users, email: &str) -> anyhow::Result<()> {
    ensure!(users.find(email).await?.is_none(), "{email} is taken");
    users.save(&User { email: email.to_owned() }, &[Role::Member]).await
}

/// The application, which does not know where its repository runs.
async fn run(users: Arc<dyn Users>) {
    for email in ["ada@example.com", "ada@example.com", "grace"] {
        match sign_up(&*users, email).await {
            Ok(()) => println!("{email} has signed up"),
            Err(error) => println!("error: {error:#}"),
        }
    }
}

/// The client itself can also call several stores.
async fn multicast(users: &UsersClient) -> anyhow::Result<()> {
    let alan = User { email: "alan@example.com".to_owned() };
    let votes = users.save(&alan, &[Role::Member]).quorum(available_majority()).await?;
    println!("quorum: saved on {}", votes.successes().len());
    println!("first: {:?}", users.find(&alan.email).first().await?.value);
    println!("all: {} replied", users.find(&alan.email).all().await?.len());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let memory: Arc<dyn Users> = Arc::new(MemoryUsers::default());
    match std::env::args().nth(1).as_deref() {
        None => run(memory).await,
        Some("store") => {
            let node = Node::builder("store").realm(REALM).serve(memory).start().await?;
            println!("serving at {}; press Ctrl-C to stop", node.local_addr());
            node.run_until_signal().await?;
        }
        Some("app") => {
            let node = Node::builder("app").realm(REALM).start().await?;
            run(Arc::new(UsersClient::new(&node))).await;
            let result = multicast(&UsersClient::new(&node)).await;
            node.shutdown().await?;
            result?;
        }
        Some(other) => bail!("invalid argument `{other}`; pass `store`, `app` or no argument"),
    }
    Ok(())
}
