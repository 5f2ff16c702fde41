//! Generates the gRPC clients and servers from a description in Rust, so that no `protoc` is needed.

use tonic_build::manual::{Builder, Method, MethodBuilder, Service};

fn method(name: &str, message: &str) -> MethodBuilder {
    let message = format!("crate::messages::{message}");
    Method::builder()
        .name(name.to_lowercase())
        .route_name(name)
        .input_type(&message)
        .output_type(&message)
        .codec_path("tonic_prost::ProstCodec")
}

fn main() {
    let service = |package, name| Service::builder().package(package).name(name);
    let echo = ["Item", "Items", "File", "Embeddings", "Series", "Labels", "Order", "Raw"]
        .into_iter()
        .fold(service("bench", "Echo"), |echo, name| echo.method(method(name, name).build()))
        .method(method("Json", "Raw").build())
        .method(method("Query", "Item").build())
        .method(method("Download", "Raw").server_streaming().build())
        .method(method("Produce", "Item").server_streaming().build())
        .method(method("Consume", "Item").client_streaming().build());
    let worker = service("bench", "Worker").method(method("Work", "Raw").build());
    Builder::new().compile(&[echo.build(), worker.build()]);
    println!("cargo::rerun-if-changed=build.rs");
}
