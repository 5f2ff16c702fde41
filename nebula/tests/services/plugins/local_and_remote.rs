//! A service with a local and a remote caller.

use std::time::Duration;

use nebula::nodes::NodeId;
use nebula::prelude::*;
use nebula::{Service, ServiceHandle};

use crate::services::fixture::{Notes, Plain, Site, SumsClient, until};

/// The service, its clients, and the log that its methods write to.
pub(crate) struct Fixture {
    pub(crate) service: ServiceHandle,
    /// Clients on the serving node and on another one.
    pub(crate) near: SumsClient,
    pub(crate) far: SumsClient,
    pub(crate) notes: Notes,
    /// The nodes of `near` and `far`, in that order.
    pub(crate) nodes: [Node; 2],
}

impl Fixture {
    /// Starts a service with these plugins.
    pub(crate) async fn start(plugins: impl FnOnce(Service) -> Service) -> Self {
        let mut site = Site::new();
        let server = site.node("server").await;
        let caller = site.builder("caller").tag("web").start().await.unwrap();
        let notes = Notes::default();
        let plain = Plain(notes.clone(), NodeId::from_bytes([0; 32]));
        let service = server.serve(plugins(Service::new(plain))).await.unwrap();
        let (near, far) = (SumsClient::new(&server), SumsClient::new(&caller));
        until("the service is discovered", || !far.add(1.0, 1.0).available_nodes().is_empty())
            .await;
        Self { service, near, far, notes, nodes: [server, caller] }
    }

    /// Returns both clients.
    pub(crate) fn each(&self) -> [&SumsClient; 2] {
        [&self.near, &self.far]
    }
}

/// Starts a service with these plugins, expects the start to fail, and returns the error.
pub(crate) async fn refused(plugins: impl FnOnce(Service) -> Service) -> String {
    let node = Site::new().node("server").await;
    node.serve(plugins(Service::new(Plain::new()))).await.unwrap_err().to_string()
}

/// Returns the `retry_after` of an overloaded call.
pub(crate) fn retry_after<T: std::fmt::Debug, E: std::fmt::Debug>(
    ended: Result<T, CallError<E>>,
) -> Duration {
    match ended {
        Err(CallError::Overloaded { retry_after, .. }) => retry_after,
        ended => panic!("expected `Overloaded`, got {ended:?}"),
    }
}
