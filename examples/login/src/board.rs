//! A message board is an actor, whose key starts with its tenant: `acme/general`.

use std::sync::Arc;
use std::time::Duration;

use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::{Error, Service, event};
use nebula_jobs::Jobs;
use serde::{Deserialize, Serialize};

use crate::store::{Failure, Store};
use crate::user::{TENANT_HEADER, USER_HEADER};

/// Words are counted once no post has arrived for this long.
const COUNT_DELAY: Duration = Duration::from_secs(1);

#[service(global, keyed)]
pub trait Board {
    /// Adds a post, unless the board has one with this id.
    #[api(idempotent, timeout = "30s")]
    async fn post(&mut self, cx: &Context, id: String, text: String) -> Result<(), Status>;

    #[api(idempotent, timeout = "30s")]
    async fn read(&self) -> Contents;

    /// A background job, which stands in for slow work such as indexing.
    #[api(idempotent)]
    async fn count_words(&mut self) -> Result<(), Status>;
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Contents {
    pub posts: Vec<Post>,
    pub words: i64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Post {
    /// The position on the board, from 0.
    pub number: i64,
    pub id: String,
    pub author: String,
    pub text: String,
}

#[event(key = board)]
#[derive(Debug, Deserialize, Serialize)]
pub struct BoardChanged {
    pub board: String,
    pub post: Option<Post>,
    pub words: i64,
}

/// Serves the boards, and runs their jobs.
pub async fn serve(node: &Node, database: &str) -> nebula::Result<()> {
    let store = Store::open(database).await;
    let store = Arc::new(store.map_err(|error| Error::msg(format!("DATABASE_URL: {error}")))?);
    // Tenants take turns, so that the backlog of one does not delay the others.
    let jobs = Jobs::connect(node, database).inherit_header(TENANT_HEADER);
    let jobs = jobs.fair_by_header(TENANT_HEADER).await?;
    let queue = jobs.clone();
    let load = move |key: Key| StoredBoard::load(key, Arc::clone(&store), queue.clone());
    node.serve(Service::keyed(load)).await?;
    jobs.run().await?;
    Ok(())
}

struct StoredBoard {
    key: Key,
    contents: Contents,
    store: Arc<Store>,
    jobs: Jobs,
}

impl Board for StoredBoard {
    async fn post(&mut self, cx: &Context, id: String, text: String) -> Result<(), Status> {
        if self.contents.posts.iter().any(|post| post.id == id) {
            return Ok(());
        }
        let author = cx.header(USER_HEADER).ok_or_else(|| Status::unauthorized("log in first"))?;
        let number = self.contents.posts.len() as i64;
        let post = Post { number, id, author: author.to_owned(), text };
        self.save(&post).await.map_err(|error| self.discard(&error))?;
        self.contents.posts.push(post.clone());
        self.publish(Some(post)).await
    }

    async fn read(&self) -> Contents {
        self.contents.clone()
    }

    async fn count_words(&mut self) -> Result<(), Status> {
        let words = self.contents.posts.iter().flat_map(|post| post.text.split_whitespace());
        self.contents.words = words.count() as i64;
        let saved = self.store.save_words(&self.key.to_string(), self.contents.words).await;
        saved.map_err(|error| self.discard(&error))?;
        self.publish(None).await
    }
}

impl StoredBoard {
    async fn load(key: Key, store: Arc<Store>, jobs: Jobs) -> nebula::Result<Self> {
        let contents = store.load(&key.to_string()).await;
        let contents = contents.map_err(|error| Error::msg(error.to_string()))?;
        Ok(Self { key, contents, store, jobs })
    }

    /// Commits the post together with its job.
    async fn save(&self, post: &Post) -> Result<(), Failure> {
        let mut db = self.store.connection().await?;
        let transaction = db.transaction().await?;
        Store::insert(&transaction, &self.key.to_string(), post).await?;
        let board = BoardClient::new(&self.node()?).key(&self.key);
        let job = self.jobs.add(board.count_words()).debounce("count", COUNT_DELAY);
        job.within(&transaction).await?;
        Ok(transaction.commit().await?)
    }

    /// After a failed write, this actor may be stale, so the next call loads the board again.
    fn discard(&self, error: &Failure) -> Status {
        self.key.discard();
        Status::internal_error(format!("cannot save the board: {error}"))
    }

    async fn publish(&self, post: Option<Post>) -> Result<(), Status> {
        let event = BoardChanged { board: self.key.to_string(), post, words: self.contents.words };
        self.node()?.publish(event).await?;
        Ok(())
    }

    fn node(&self) -> Result<Node, Status> {
        self.key.node().map_err(|error| Status::service_not_available(error.to_string()))
    }
}
