//! Serves the shapes at a free port. Below `/private`, it requires the token `1234` and announces an
//! OAuth issuer.

use axum::http::request::Parts;
use nebula::{Headers, Node, Status};
use nebula_gateway::{Login, serve};
use shapes::{Mirror, gateway};
use tokio::net::TcpListener;

async fn check_token(request: Parts) -> Result<Headers, Status> {
    let is_valid = request.headers.get("authorization").is_some_and(|it| it == "Bearer 1234");
    is_valid.then(Headers::new).ok_or_else(|| Status::unauthorized("log in first"))
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let node = Node::builder("shapes").realm("shapes").serve(Mirror).start().await?;
    let login = Login::oauth(&format!("{url}/issuer"), &format!("{url}/private"), ["shapes"])?;
    let private = gateway(&node).caller(check_token).login(login).router();
    // Two scenarios of the conformance suite need a session.
    let app = gateway(&node).mcp_sessions(true).origins([&url]).router().nest("/private", private);
    println!("the tools are at {url}/mcp");
    serve(listener, app, node.until_signal()).await?;
    node.shutdown().await
}
