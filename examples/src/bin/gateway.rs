//! A web page that calls a service and follows events, through a gateway. Run it beside the example `shop`:
//! `cargo run -p examples --bin gateway`, and open http://127.0.0.1:8080. With `-- 8081` a second process serves port
//! 8081. Behind a load balancer, each of the two can be restarted without losing a request.

use axum::response::Html;
use axum::routing::get;
use nebula::prelude::*;
use nebula_gateway::{Gateway, probes, serve};
use tokio::net::TcpListener;

const PAGE: &str = r##"<!doctype html>
<meta charset="utf-8">
<title>Shop</title>
<form><label>Customer <input name="id" type="number" value="1"></label> <button>Find</button></form>
<p id="customer"></p>
<ul id="messages"></ul>
<script>
  document.querySelector("form").onsubmit = async (event) => {
    event.preventDefault();
    const id = Number(event.target.id.value);
    const answer = await fetch("/Users/find", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ id }),
    });
    const body = await answer.json();
    document.querySelector("#customer").textContent = answer.ok ? (body ? body.name : "nobody") : body.message;
  };
  new EventSource("/events/Message?key=lobby").onmessage = (event) => {
    const { from, text } = JSON.parse(event.data);
    const line = document.createElement("li");
    line.textContent = `${from}: ${text}`;
    document.querySelector("#messages").prepend(line);
  };
</script>
"##;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let port = std::env::args().nth(1).unwrap_or_else(|| "8080".into());
    let Ok(port) = port.parse::<u16>() else {
        eprintln!("{port:?} is no port: write a number, such as 8081");
        std::process::exit(2);
    };
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let address = listener.local_addr()?;

    let node = Node::builder(format!("gateway-{}", address.port())).realm("shop").start().await?;
    let gateway = Gateway::new(&node).expose("Users", ["find"]).expose_events("Message");
    let app = gateway.router().route("/", get(Html(PAGE))).merge(probes(&node));
    println!("open http://{address}; Ctrl-C ends it");
    // The requests that run at the end need the node, so it is shut down after them.
    serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}
