use std::sync::mpsc;

use nebula::prelude::*;

pub trait AsyncRead {}

#[service]
pub trait Logs {
    #[api]
    async fn tail(&self) -> mpsc::Receiver<String>;
    #[api]
    async fn follow(&self, lines: mpsc::Sender<String>);
}

#[service]
pub trait Files {
    #[api]
    async fn write(&self, body: impl AsyncRead + Send);
    #[api]
    async fn read(&self) -> impl AsyncRead;
}

fn main() {}
