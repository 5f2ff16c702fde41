//! A terminal chat. Run this in two or three terminals on one machine, each with a different name:
//! `cargo run -p examples --bin chat -- ada lobby`. Leave with Ctrl-C or EOF.

use std::io::BufRead;

use nebula::event;
use nebula::extend::util::text::Safe;
use nebula::prelude::*;
use nebula::pubsub::{Received, Subscription};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

/// The event. Its type is the topic, and the room is the key by which subscribers filter.
#[event(key = room)]
#[derive(Deserialize, Serialize)]
struct Message {
    room: String,
    text: String,
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, room] = args.as_slice() else {
        eprintln!("usage: chat NAME ROOM\nexample: cargo run -p examples --bin chat -- ada lobby");
        std::process::exit(2);
    };
    // Nodes of the same realm on this machine discover each other.
    let node = Node::builder(name).realm("chat").start().await?;
    let messages = node.subscribe::<Message>().key(room).from_others().await?;
    tokio::spawn(print_messages(messages));
    tokio::spawn(print_people(node.clone()));

    let mut lines = typed_lines();
    let publish_lines = async {
        while let Some(text) = lines.recv().await {
            if let Err(error) = node.publish(Message { room: room.clone(), text }).await {
                println!("({error})");
            }
        }
        // Flushes pending events and leaves the cluster.
        node.shutdown().await
    };
    tokio::select! {
        ended = publish_lines => ended,
        ended = node.run_until_signal() => ended,
    }
}

/// Prints messages from other users.
async fn print_messages(mut messages: Subscription<Message>) {
    while let Some(message) = messages.next().await {
        match message {
            // `Safe` escapes control characters, which could manipulate the terminal.
            Ok(message) => println!("{}: {}", Received::publisher(&message), Safe(&message.text)),
            // Reports how many messages were lost at this point, and why.
            Err(missed) => println!("({missed})"),
        }
    }
}

/// Prints who is in the chat, in any room, whenever that changes.
async fn print_people(node: Node) {
    let mut changes = node.cluster().watch(|cluster| cluster.subscribers::<Message>());
    while let Some(people) = changes.changed().await {
        let names: Vec<_> = people.iter().map(ToString::to_string).collect();
        println!("(in the chat: {})", names.join(", "));
    }
}

/// The lines of standard input, read on a separate thread because reading blocks.
fn typed_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if !line.is_empty() && sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}
