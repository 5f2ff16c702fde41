# One image with `shop-server`, `shop-web` and the command line `nebula`. README.md says how to build and run it.
FROM rust:1.100-slim-bookworm AS build
# The context `nebula` is a checkout of nebula.
COPY --from=nebula . /nebula
RUN cargo install --locked --path /nebula/extensions/cli --root /out
WORKDIR /shop
COPY . .
# In here, the checkout has another path than on your machine.
RUN sed -i -E 's#path = "[^"]*/(nebula|nebula-[a-z]+)"#path = "/nebula/\1"#' Cargo.toml
RUN cargo build --release --locked && cp target/release/shop-server target/release/shop-web /out/bin/
# The next image has no `mkdir`.
RUN mkdir /state

# It has the libraries of C and no shell. Its user is not root, but 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /out/bin/ /usr/local/bin/
COPY --from=build --chown=65532:65532 /state /var/lib/shop
# `[::]` is IPv6 and IPv4. On a kernel without IPv6, set these two addresses to `0.0.0.0`.
ENV DATABASE=/var/lib/shop/shop.db PROBES=[::]:8081 HTTP=[::]:8080
# `nebula` finds the node of its container by the first two.
ENV NODE__REALM=shop NODE__LISTEN=[::]:9443 NODE__LOCAL_DISCOVERY=false
EXPOSE 9443/udp 9443/tcp 8080 8081
CMD ["shop-server"]
