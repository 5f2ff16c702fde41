//! What happens to the queued calls and the implementation of a stopped service.

use std::sync::Arc;
use std::time::Duration;

use nebula::Service;
use nebula::call::Executed;
use nebula::prelude::*;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);

mod other {
    use super::*;

    /// Another contract of the same name, whose methods have the same numbers.
    #[service(global, name = "Vault")]
    pub(super) trait Shredder {
        #[api]
        async fn erase(&self, id: u32) -> u32;
    }

    pub(super) struct Shred(pub(super) Notes);

    impl Shredder for Shred {
        async fn erase(&self, id: u32) -> u32 {
            self.0.note(format!("erase {id}"));
            id
        }
    }
}

#[service(global)]
trait Vault {
    #[api(max_concurrent = 1)]
    async fn get(&self, id: u32) -> u32;
}

struct Slow {
    notes: Notes,
    ends: Arc<Semaphore>,
}

impl Vault for Slow {
    async fn get(&self, id: u32) -> u32 {
        self.notes.note(format!("get {id}"));
        self.ends.acquire().await.unwrap().forget();
        id
    }
}

/// A call that is queued when its service stops is rejected as not executed. The next service of
/// the same name must not run it.
#[tokio::test(start_paused = true)]
async fn queued_call_does_not_run_on_the_next_service() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let notes = Notes::default();
    let slow = Slow { notes: notes.clone(), ends: Arc::new(Semaphore::new(0)) };
    let ends = Arc::clone(&slow.ends);
    let service = server.serve(Service::new(slow).grace(SECOND)).await.unwrap();
    let client = VaultClient::new(&caller);
    until("the service is announced", || !client.get(0).available_nodes().is_empty()).await;
    let get = |id| {
        let client = client.clone();
        tokio::spawn(async move { client.get(id).timeout(60 * SECOND).await })
    };
    let first = get(1);
    sleep(SECOND).await;
    let second = get(2);
    sleep(SECOND).await;
    assert_eq!(notes.take(), ["get 1"]);
    service.stop().await.unwrap();
    server.serve(other::Shred(notes.clone())).await.unwrap();
    assert!(!first.is_finished() && !second.is_finished());
    ends.add_permits(2);
    assert_eq!(first.await.unwrap(), Ok(1));
    let error = second.await.unwrap().unwrap_err();
    assert_eq!(error.executed(), Executed::No, "{error:?}");
    assert_eq!(notes.take(), [""; 0]);
}

/// A stopped service is dropped although handles and clients still exist. Only calls that outlast
/// its grace period keep it alive.
#[tokio::test(start_paused = true)]
async fn stopped_service_is_dropped_while_handles_and_clients_exist() {
    let mut site = Site::new();
    let slow = || {
        let ends = Arc::new(Semaphore::new(0));
        (Slow { notes: Notes::default(), ends: Arc::clone(&ends) }, ends)
    };
    let ((first, ends), (second, later)) = (slow(), slow());
    let node = site.builder("server").grace(SECOND).serve(first).start().await.unwrap();
    let client = VaultClient::new(&node);
    let get = |id| {
        let client = client.clone();
        tokio::spawn(async move { client.get(id).timeout(60 * SECOND).await })
    };
    let call = get(1);
    sleep(SECOND).await;
    let service = node.service("Vault").unwrap();
    service.stop().await.unwrap();
    assert_eq!(Arc::strong_count(&ends), 2, "the running call keeps the service alive");
    ends.add_permits(1);
    assert_eq!(call.await.unwrap(), Ok(1));
    assert_eq!(Arc::strong_count(&ends), 1);

    let service = node.serve(second).await.unwrap();
    later.add_permits(1);
    assert_eq!(get(2).await.unwrap(), Ok(2));
    service.stop().await.unwrap();
    assert_eq!(Arc::strong_count(&later), 1);
    let error = get(3).await.unwrap().unwrap_err();
    assert_eq!(error.executed(), Executed::No, "{error:?}");
}

/// Panics on drop, without printing a message.
struct Bad<const KIND: u8>(Notes);

impl<const KIND: u8> Drop for Bad<KIND> {
    fn drop(&mut self) {
        self.0.note(format!("{KIND} goes"));
        std::panic::resume_unwind(Box::new("oh"));
    }
}

impl Vault for Bad<0> {
    async fn get(&self, id: u32) -> u32 {
        id
    }
}

/// All parts of a service are dropped and its name is released, even if their destructors panic.
#[tokio::test(start_paused = true)]
async fn name_is_free_when_destructors_of_the_service_panic() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let notes = Notes::default();
    let client = VaultClient::new(&caller);
    let is_offered = || !client.get(0).available_nodes().is_empty();
    let service = server.serve(Bad::<0>(notes.clone())).await.unwrap();
    service.extensions().insert(Bad::<1>(notes.clone()));
    service.extensions().insert(Bad::<2>(notes.clone()));
    until("the service is announced", is_offered).await;
    service.stop().await.unwrap();
    let mut gone = notes.take();
    gone.sort();
    assert_eq!(gone, ["0 goes", "1 goes", "2 goes"]);
    until("the service is withdrawn", || !is_offered()).await;
    server.serve(other::Shred(notes.clone())).await.unwrap();
}
