use nebula::prelude::*;

#[service]
trait Log {
    #[api(run_to_completion)]
    async fn append(&self, lines: Incoming<String>);
}

fn main() {}
