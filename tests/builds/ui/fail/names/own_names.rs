//! Types of the user that have the names of nebula's.

#[derive(serde::Deserialize, serde::Serialize)]
pub struct Context(String);

#[derive(serde::Deserialize, serde::Serialize)]
pub struct Incoming<T>(T);

#[nebula::service]
trait Mail {
    #[api]
    async fn count(&self, context: &Context) -> u64;
    #[api]
    async fn deliver(&self, mail: Incoming<String>);
}

fn main() {}
