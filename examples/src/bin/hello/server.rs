//! A server for `hello_client` in another terminal: `cargo run -p examples --bin hello_server`.
//! Stop it with Ctrl-C.
//!
//! To use two machines, set the same cluster secret in `MACULA_COOKIE` on both, give the server a
//! listen address (`hello_server 0.0.0.0:9443`), and give the client the server's address
//! (`hello_client Ada 10.0.0.1:9443`).

use examples::greeter::{Greeter, REALM};
use nebula::prelude::*;

struct English;

impl Greeter for English {
    async fn hello(&self, name: String) -> String {
        format!("Hello, {name}! This is process {}.", std::process::id())
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut server = Node::builder("server").realm(REALM).serve(English);
    if let Some(address) = std::env::args().nth(1) {
        let Ok(address) = address.parse() else {
            eprintln!("invalid listen address `{address}`; use IP:PORT, such as 0.0.0.0:9443");
            std::process::exit(2);
        };
        server = server.listen(address);
    }
    let server = server.start().await?;
    println!("serving at {}; press Ctrl-C to stop", server.local_addr());
    server.run_until_signal().await?;
    println!("shut down gracefully");
    Ok(())
}
