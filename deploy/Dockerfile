# An image with the examples `server`, `store` and `cache`, and the command line tool `nebula`:
#
#     docker build -f deploy/Dockerfile -t shop .
#     export MACULA_COOKIE="$(docker run --rm shop nebula cookie new)"
#     docker run -d --name shop-1 --hostname shop-1 --stop-timeout 30 -e MACULA_COOKIE \
#       -e NODE__IDENTITY=/var/lib/shop/node.key -p 127.0.0.1:8081:8081 shop
#     docker exec shop-1 nebula doctor
#     curl http://127.0.0.1:8081/metrics
#
# With nodes on several hosts, publish the node's port and advertise the host's address:
#
#     -p 9443:9443/udp -p 9443:9443/tcp -e NODE__ADVERTISE=10.0.0.1:9443
#
# A voter also needs the host names of all voters, and a volume of its own:
#
#     -e VOTERS=shop-1,shop-2,shop-3 -v shop-1:/var/lib/shop
#
# For your own program, replace `server` by its name. For a project outside this checkout, see
# `examples/first-service/Dockerfile`.
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p examples --bin server --bin store -p cache --bin cache -p nebula-cli --bin nebula
# The next image has no `mkdir`.
RUN mkdir -p /state/votes

# It has the libraries of C and no shell. Its user is not root, but 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /src/target/release/server /src/target/release/store /src/target/release/cache /src/target/release/nebula /usr/local/bin/
# For votes, and for the key of a node that should keep its id (`NODE__IDENTITY=/var/lib/shop/node.key`). Other nodes
# write no files if they get the cookie as a variable. A new named volume takes its owner from this directory.
COPY --from=build --chown=65532:65532 /state /var/lib/shop
ENV VOTES=/var/lib/shop/votes DATA=/var/lib/shop/data
# `nebula` finds the node of its container by the first two.
ENV NODE__REALM=shop NODE__LISTEN=[::]:9443 NODE__LOCAL_DISCOVERY=false
# `/live`, `/ready` and `/metrics`, without authentication.
# `[::]` is IPv6 and IPv4.
ENV PROBES=[::]:8081
EXPOSE 9443/udp 9443/tcp 8081
CMD ["server"]
