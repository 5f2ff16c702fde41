//! Redis: a dedicated server on a free loopback port, without persistence, and two clients.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};

use harness::delays::{GAP, LIMIT, ROUND, now, since};
use harness::{Failure, orders};

const PROGRAM: &str = "redis-server";
/// The log message of a server that is ready.
const READY: &str = "Ready to accept connections";
/// Line counts of the reply to `SUBSCRIBE`, and of a message, whose last line is the payload.
const SUBSCRIBED_LINES: usize = 6;
const MESSAGE_LINES: usize = 7;

/// The server version, or `None` if Redis is not installed.
pub fn version() -> Option<String> {
    let output = Command::new(PROGRAM).arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.split_whitespace().find_map(|word| word.strip_prefix("v=")).map(str::to_owned)
}

/// `redis`: starts a server and two clients. The `change` command makes a round of changes, and
/// returns the delay until the subscriber received each change, in ms.
///
/// # Errors
/// The server fails to start, or stdout is closed.
pub fn run() -> Result<(), Failure> {
    let server = RedisServer::start()?;
    let delays = subscribe(server.addr)?;
    let mut publisher = Publisher::connect(server.addr)?;
    orders::ready(&server.addr.to_string(), &[server.process.id()])?;
    orders::carry_out(|order, _| match order {
        "change" => {
            let round = (0..ROUND).map(|_| {
                std::thread::sleep(GAP);
                publisher.change()?;
                Ok(delays.recv_timeout(LIMIT)?)
            });
            round.collect()
        }
        other => Err(format!("unknown command `{other}`").into()),
    })
}

/// A server process, terminated on drop.
struct RedisServer {
    process: Child,
    addr: SocketAddr,
}

impl RedisServer {
    fn start() -> Result<Self, Failure> {
        // The port is released before the server starts.
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let process = Command::new(PROGRAM)
            .args(["--bind", "127.0.0.1", "--port", &addr.port().to_string()])
            .args(["--save", "", "--appendonly", "no"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut server = Self { process, addr };
        let log = server.process.stdout.take().ok_or("cannot capture the server's stdout")?;
        let mut lines = BufReader::new(log).lines();
        while let Some(line) = lines.next().transpose()? {
            if line.contains(READY) {
                // The log must be drained for as long as the server runs.
                std::thread::spawn(move || lines.for_each(drop));
                return Ok(server);
            }
        }
        Err("the server exited before it was listening".into())
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The client that writes and publishes changes.
struct Publisher {
    connection: TcpStream,
    answers: BufReader<TcpStream>,
}

impl Publisher {
    fn connect(addr: SocketAddr) -> Result<Self, Failure> {
        let connection = TcpStream::connect(addr)?;
        connection.set_nodelay(true)?;
        connection.set_read_timeout(Some(LIMIT))?;
        Ok(Self { answers: BufReader::new(connection.try_clone()?), connection })
    }

    /// Adds a member to a set and publishes it, both in one packet. The member is the current
    /// timestamp.
    fn change(&mut self) -> Result<(), Failure> {
        let now = now()?;
        let commands = format!("SADD online {now}\r\nPUBLISH online {now}\r\n");
        self.connection.write_all(commands.as_bytes())?;
        for _ in ["SADD", "PUBLISH"] {
            let answer = line(&mut self.answers)?;
            if answer != ":1" {
                return Err(format!("unexpected reply `{answer}`").into());
            }
        }
        Ok(())
    }
}

/// Starts the subscriber. Returns a channel with the delay of each message.
fn subscribe(addr: SocketAddr) -> Result<Receiver<f64>, Failure> {
    let mut connection = TcpStream::connect(addr)?;
    connection.write_all(b"SUBSCRIBE online\r\n")?;
    let mut messages = BufReader::new(connection);
    last_of(&mut messages, SUBSCRIBED_LINES)?;
    let (sender, receiver) = channel();
    std::thread::spawn(move || receive_messages(messages, &sender));
    Ok(receiver)
}

/// Receives messages until the connection closes.
fn receive_messages(mut messages: impl BufRead, delays: &Sender<f64>) -> Result<(), Failure> {
    loop {
        let published = last_of(&mut messages, MESSAGE_LINES)?.parse()?;
        delays.send(since(published)?)?;
    }
}

/// Reads `lines` lines, and returns the last.
fn last_of(input: &mut impl BufRead, lines: usize) -> Result<String, Failure> {
    (1..lines).try_for_each(|_| line(input).map(drop))?;
    line(input)
}

fn line(input: &mut impl BufRead) -> Result<String, Failure> {
    let mut line = String::new();
    match input.read_line(&mut line)? {
        0 => Err("the server has closed the connection".into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}
