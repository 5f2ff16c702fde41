//! How errors without serde support appear to clients outside the cluster.

use nebula::prelude::*;
use nebula::{RemoteError, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::errors::cannot_save;
use super::pair;

#[derive(Debug, thiserror::Error, IntoStatus)]
#[error("No such user")]
#[status(code = 404, public)]
struct NoUser;

#[derive(Debug, Deserialize, Serialize)]
enum StoreError {
    Disk(RemoteError),
    Call(CallError),
}

fn disk() -> StoreError {
    StoreError::Disk(RemoteError::new(cannot_save()))
}

#[service(global)]
trait Secrets {
    #[api]
    async fn anyhow(&self) -> anyhow::Result<u8> {
        Err(cannot_save().into())
    }
    #[api]
    async fn variant(&self) -> Result<u8, StoreError> {
        Err(disk())
    }
    #[api]
    async fn nested_call(&self) -> Result<u8, StoreError> {
        let call = SecretsClient::local(Vault).panics().await;
        call.map_err(StoreError::Call)
    }
    #[api]
    async fn panics(&self) -> u8 {
        panic!("cannot save")
    }
    #[api]
    async fn items(&self) -> impl Stream<Item = anyhow::Result<u8>> {
        stream::iter([Err(cannot_save().into())])
    }
    #[api]
    async fn variant_items(&self) -> impl Stream<Item = Result<u8, StoreError>> {
        stream::iter([Err(disk())])
    }
    #[api]
    async fn public(&self) -> Result<u8, NoUser> {
        Err(NoUser)
    }
}

struct Vault;
impl Secrets for Vault {}

#[tokio::test(start_paused = true)]
async fn messages_of_foreign_errors_stay_in_the_cluster() {
    let nodes = pair(Vault).await;
    for node in [&nodes.server, &nodes.caller] {
        for method in ["anyhow", "variant", "nested_call", "items", "variant_items"] {
            let error = async |is_public| {
                let call = node.call_raw("Secrets", method, json!([]));
                let call = if is_public { call.public_errors() } else { call };
                let error = match call.stream().await {
                    Ok(mut items) => items.next().await.unwrap().unwrap_err(),
                    Err(error) => error,
                };
                error.split().unwrap().to_string()
            };
            let (internal, public) = (error(false).await, error(true).await);
            assert!(internal.contains("cannot save"), "{method}: {internal}");
            assert!(!public.contains("save") && !public.contains("disk is"), "{method}: {public}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn public_status_of_an_error_without_serde_is_kept() {
    let nodes = pair(Vault).await;
    let error = SecretsClient::new(&nodes.caller).public().await.unwrap_err();
    assert_eq!(error.public(), NoUser.public());
    let call = nodes.caller.call_raw("Secrets", "public", json!([])).public_errors();
    let public = call.await.unwrap_err().to_string();
    assert!(public.contains("no_user") && public.contains("404"), "{public}");
}
