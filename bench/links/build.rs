//! Generates the gRPC client and server from a description in Rust, so that no `protoc` is needed.

use tonic_build::manual::{Builder, Method, Service};

fn main() {
    let method = |name, route| {
        Method::builder()
            .name(name)
            .route_name(route)
            .input_type("crate::candidates::tonic::Body")
            .output_type("crate::candidates::tonic::Body")
            .codec_path("tonic_prost::ProstCodec")
    };
    let service = Service::builder()
        .name("Echoer")
        .package("links")
        .method(method("echo", "Echo").build())
        .method(method("repeat", "Repeat").server_streaming().build());
    Builder::new().compile(&[service.build()]);
    println!("cargo::rerun-if-changed=build.rs");
}
