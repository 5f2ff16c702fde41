use nebula::prelude::*;

#[service(global)]
trait NotKeyed {
    #[api]
    async fn add(&mut self, item: String);
}

#[service(global, keyed, singleton, policy = "random")]
trait Options {
    #[api(on = "&db")]
    async fn add(&mut self, item: String);
}

#[service(global, keyed, transparent)]
trait Transparent {
    #[api]
    async fn add(&mut self, item: String) -> Result<(), String>;
}

#[service(global, keyed)]
trait Methods {
    #[api]
    async fn key(&self) -> String;
    #[api]
    async fn close(self: Box<Self>);
    async fn on_leave(&mut self);
}

fn main() {}
