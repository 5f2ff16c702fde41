//! Supertraits, associated items, default bodies, names and conditional attributes.

use std::assert_matches;
use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;

use nebula::__private::Service as _;
use serde::{Deserialize, Serialize};

struct Db;

// The `api` attribute is not imported here, and a module has the same name.
mod api {}

trait Named {
    fn name(&self) -> &'static str {
        "db"
    }
}

impl Named for Db {}

#[nebula::service]
trait Members: Named
where
    Self: Sized,
{
    type Connection: Default;
    const PAGE: u64;

    #[api]
    fn count(&self) -> impl Future<Output = u64> + Send;
    #[api]
    fn page(&self) -> impl Future<Output = u64> {
        async { Self::PAGE }
    }
    #[api]
    async fn sorted(&self, #[allow(unused_variables)] unused: u8, mut ids: Vec<u64>) -> Vec<u64> {
        ids.sort_unstable();
        ids
    }
    #[api]
    async fn coerces(&self, early: bool) -> Result<Box<[u8]>, Box<dyn Error + Send + Sync>> {
        if early {
            return Ok(Box::new([1]));
        }
        Err(Box::new(std::fmt::Error))
    }
    #[api]
    async fn diverges(&self) -> u8 {
        panic!("{}", self.title(&Arc::from("no")).await)
    }
    async fn title<'t>(&self, text: &'t Arc<str>) -> &'t str {
        let _ = (self.name(), Self::Connection::default());
        text
    }
}

impl Members for Db {
    type Connection = ();
    const PAGE: u64 = 20;

    async fn count(&self) -> u64 {
        3
    }
}

#[tokio::test]
async fn ordinary_trait_items_and_default_bodies_work() {
    let members = MembersClient::local(Db);
    assert_eq!((members.count().await, members.page().await), (Ok(3), Ok(20)));
    assert_eq!(members.sorted(0, vec![2, 1]).await, Ok(vec![1, 2]));
    assert_eq!(*members.coerces(true).await.unwrap(), [1]);
    assert!(members.coerces(false).await.is_err());
    assert_matches!(members.diverges().await, Err(nebula::CallError::Panicked { .. }));
}

#[tokio::test]
async fn type_parameters_and_associated_types_are_fixed_by_an_option() {
    trait Entity {
        type Id: Sync;
    }
    impl Entity for String {
        type Id = u64;
    }
    #[nebula::service(transparent, types = "T = String, Error = std::io::Error")]
    trait Repository<T: Send + Entity>: Debug + Clone {
        type Error;
        #[api]
        fn get(&self, id: &T::Id) -> impl Future<Output = Result<T, Self::Error>>;
    }
    impl Repository<String> for () {
        type Error = std::io::Error;
        async fn get(&self, id: &u64) -> std::io::Result<String> {
            Ok(id.to_string())
        }
    }
    assert_eq!(Repository::get(&RepositoryClient::local(()), &7).await.unwrap(), "7");
}

#[tokio::test]
async fn api_may_be_conditional() {
    #[cfg_attr(all(), nebula::service)]
    trait Conditional {
        #[cfg_attr(all(), cfg_attr(test, doc = "Here.", api(name = "yes")))]
        #[cfg_attr(not(test), api(name = "no"))]
        async fn here(&self) -> u8 {
            self.local().await
        }
        #[cfg_attr(any(), api)]
        async fn gone(&self) -> Result<u8, String> {
            Ok(1)
        }
        async fn local(&self) -> u8 {
            self.gone().await.unwrap()
        }
    }
    impl Conditional for Db {}
    let names = ConditionalClient::INFO.methods().iter().map(|method| method.method_name());
    assert!(names.eq(["yes"]));
    assert_eq!(ConditionalClient::local(Db).here().await, Ok(1));
}

#[tokio::test]
async fn users_own_names_do_not_collide() {
    #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
    struct Context(u8);
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Result<T>(T);
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Streaming<T>(T);
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct LiveStream(u8);
    type RequestContext = Context;
    struct SearchClient;

    #[nebula::service(client = RemoteSearch)]
    trait Search {
        #[api]
        async fn best(&self, context: &RequestContext) -> Result<Streaming<u8>> {
            Result(Streaming(context.0))
        }
        #[api]
        async fn live(&self) -> LiveStream {
            LiveStream(2)
        }
    }
    impl Search for SearchClient {}
    let search = RemoteSearch::local(SearchClient);
    assert_eq!(search.best(&Context(1)).await, Ok(Result(Streaming(1))));
    assert_eq!(search.live().await, Ok(LiveStream(2)));
}
