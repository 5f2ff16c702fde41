//! A keyed service: one shopping cart actor per user, with a file as its database.
//!
//! Run `cargo run -p examples --bin carts -- web-1` in three terminals on one machine, each with a
//! different name. Then fill carts with `nebula call --key ada Cart.add tea`, and see where they
//! are active with `nebula keys Cart`. Stop or kill a cart's node, and the cart is reactivated on
//! another node with its items.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;

use macula::text::Safe;
use nebula::keyed::{Key, LeaveReason};
use nebula::prelude::*;
use nebula::{Service, Status};
use tokio::task::spawn_blocking;

#[service(global, keyed)]
trait Cart {
    /// Returns the number of items.
    #[api]
    async fn add(&mut self, item: String) -> Result<usize, Status>;
    #[api(idempotent)]
    async fn items(&self) -> Vec<String>;
}

struct ShoppingCart {
    user: Key,
    items: Vec<String>,
}

impl ShoppingCart {
    async fn load(user: Key) -> io::Result<Self> {
        let file = CartFile::for_user(&user);
        let items = spawn_blocking(move || file.read()).await??;
        Ok(Self { user, items })
    }
}

impl Cart for ShoppingCart {
    async fn add(&mut self, item: String) -> Result<usize, Status> {
        if item.contains('\n') {
            return Err(Status::bad_request("an item must not contain a line break"));
        }
        let (file, version, line) =
            (CartFile::for_user(&self.user), self.items.len(), item.clone());
        let saved = spawn_blocking(move || file.append(version, &line)).await;
        if let Err(error) = saved.map_err(io::Error::from).flatten() {
            // The file may be ahead of this actor's state. The next call reloads it.
            self.user.discard();
            return Err(Status::service_not_available(error.to_string()));
        }
        self.items.push(item);
        Ok(self.items.len())
    }

    async fn items(&self) -> Vec<String> {
        self.items.clone()
    }

    async fn on_leave(&mut self, reason: LeaveReason) {
        println!("deactivating the cart of {}: {reason:?}", Safe(self.user.as_str()));
    }
}

/// The database of one cart: one line per item. The line count is the cart's version.
struct CartFile(PathBuf);

impl CartFile {
    fn folder() -> PathBuf {
        std::env::temp_dir().join("nebula-example").join("carts")
    }

    /// The actor key is untrusted caller input, so it is not used as a path.
    fn for_user(user: &Key) -> Self {
        Self(Self::folder().join(blake3::hash(user.as_str().as_bytes()).to_hex()))
    }

    fn read(&self) -> io::Result<Vec<String>> {
        Ok(self.open()?.1)
    }

    /// Appends an item, unless another actor for this cart has saved since this actor was loaded.
    fn append(&self, version: usize, item: &str) -> io::Result<()> {
        let (mut file, items) = self.open()?;
        if items.len() != version {
            return Err(io::Error::other("the cart was modified on another node; try again"));
        }
        file.write_all(format!("{item}\n").as_bytes())?;
        file.sync_data()
    }

    /// Locks and reads the file. Removes a torn line left by a crash or a full disk.
    fn open(&self) -> io::Result<(File, Vec<String>)> {
        let mut file = File::options().read(true).append(true).create(true).open(&self.0)?;
        file.lock()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        if whole < bytes.len() {
            file.set_len(whole as u64)?;
        }
        let text = String::from_utf8_lossy(&bytes[..whole]);
        Ok((file, text.split_terminator('\n').map(str::to_owned).collect()))
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let name = std::env::args().nth(1).unwrap_or_else(|| "web-1".to_owned());
    fs::create_dir_all(CartFile::folder())?;
    let carts = Service::keyed(ShoppingCart::load);
    let node = Node::builder(&name).realm("carts").serve(carts).start().await?;
    println!("{name} is running; stop it with Ctrl-C or `kill -9 {}`", std::process::id());
    node.run_until_signal().await
}
