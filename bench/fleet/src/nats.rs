//! The same fleet on core NATS with mutual TLS: request-reply, and scatter-gather.

use std::io::{Write, read_to_string};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use async_nats::{Client, ConnectOptions};
use futures_util::{StreamExt, stream};
use harness::Failure;
use harness::versions::locked;
use test_support::process::eventually;

use crate::roles::{Candidate, Drain, HOST, REPLY, SERVERS, Server, TIMEOUT, server_addr};

const ALL_DEVICES: &str = "tills";
const FIRST_ROUTE_PORT: u16 = 6000;
const FIRST_HTTP_PORT: u16 = 8000;
const TLS: &str = r#"tls {
    cert_file: "nats/tls.crt", key_file: "nats/tls.key", ca_file: "nats/ca.crt", verify: true, timeout: 10
}"#;

pub fn versions() -> Result<String, Failure> {
    let output = Command::new("nats-server").arg("--version").output();
    let output = output.map_err(|error| format!("cannot run nats-server: {error}"))?;
    let server = String::from_utf8(output.stdout)?.trim().replace(": v", " ");
    Ok(format!("{server}, {}", locked("async-nats")))
}

pub struct Nats(Client);

impl Candidate for Nats {
    const NAME: &str = "nats";
    type Server = NatsServer;
    type Device = ();

    async fn start_device(name: String) -> Result<(), Failure> {
        let servers = Vec::from_iter((0..SERVERS).map(url));
        let client = options(&name).connect(servers).await?;
        let mut requests =
            stream::select(client.subscribe(name).await?, client.subscribe(ALL_DEVICES).await?);
        tokio::spawn(async move {
            while let Some(inbox) = requests.next().await.and_then(|it| it.reply) {
                if let Err(error) = client.publish(inbox, REPLY.into()).await {
                    eprintln!("cannot reply: {error}");
                }
            }
        });
        Ok(())
    }

    async fn connect() -> Result<Self, Failure> {
        Ok(Self(options("caller").ignore_discovered_servers().connect(url(0)).await?))
    }

    async fn call(&self, device: &str) -> Result<(), Failure> {
        let reply = self.0.request(device.to_owned(), "".into()).await?;
        if reply.payload == REPLY { Ok(()) } else { Err("wrong reply".into()) }
    }

    /// NATS does not say how many replies to expect, so the caller is told.
    async fn call_all(&self, devices: usize) -> Result<usize, Failure> {
        let inbox = self.0.new_inbox();
        let replies = self.0.subscribe(inbox.clone()).await?;
        self.0.publish_with_reply(ALL_DEVICES, inbox, "".into()).await?;
        let replies = replies.take(devices).take_until(tokio::time::sleep(TIMEOUT));
        let replies: Vec<_> = replies.collect().await;
        Ok(replies.iter().filter(|it| it.payload == REPLY).count())
    }
}

fn url(index: u16) -> String {
    format!("tls://{}", server_addr(index))
}

fn options(name: &str) -> ConnectOptions {
    let dir = Path::new(name);
    ConnectOptions::new()
        .require_tls(true)
        .add_root_certificates(dir.join("ca.crt"))
        .add_client_certificate(dir.join("tls.crt"), dir.join("tls.key"))
        .request_timeout(Some(TIMEOUT))
}

pub struct NatsServer {
    child: Child,
    index: u16,
}

impl Server for NatsServer {
    /// Lame duck mode takes as long as it is configured to.
    const DRAIN: Option<Drain<Self>> = None;

    fn start(index: u16) -> Result<Self, Failure> {
        let route = |index| format!("{HOST}:{}", FIRST_ROUTE_PORT + index);
        let routes = Vec::from_iter((0..SERVERS).map(|it| format!("nats://{}", route(it))));
        let config = format!(
            "listen: {}\nhttp: 127.0.0.1:{}\n{TLS}\n\
             cluster {{\nname: bench\nlisten: {}\nroutes: {routes:?}\n{TLS}\n}}\n",
            server_addr(index),
            FIRST_HTTP_PORT + index,
            route(index),
        );
        let path = format!("nats-{index}.conf");
        std::fs::write(&path, config)?;
        let log = std::env::var_os("RUST_LOG").map_or_else(Stdio::null, |_| Stdio::inherit());
        let child = Command::new("nats-server").args(["--config", &path]).stderr(log).spawn()?;
        let server = Self { child, index };
        eventually("nats-server to listen", || TcpStream::connect(server_addr(index)).ok());
        Ok(server)
    }

    fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Counts subscriptions, because the server's count of connections includes handshakes.
    fn devices(&mut self) -> Result<usize, Failure> {
        let mut http = TcpStream::connect((Ipv4Addr::LOCALHOST, FIRST_HTTP_PORT + self.index))?;
        let request =
            format!("GET /subsz?subs=1&limit=1000000&test={ALL_DEVICES} HTTP/1.0\r\n\r\n");
        http.write_all(request.as_bytes())?;
        Ok(read_to_string(http)?.matches(&format!("\"{ALL_DEVICES}\"")).count())
    }
}

impl Drop for NatsServer {
    fn drop(&mut self) {
        // These fail only if the server has exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
