# Three nodes on one host, which are also the Raft voters. In this folder:
#
#     docker build -f Dockerfile -t shop ..
#     (umask 077 && echo "MACULA_COOKIE=$(docker run --rm shop nebula cookie new)" > .env)
#     docker compose up -d
#     docker compose exec shop-1 nebula doctor
#     docker compose exec shop-1 nebula call Greeter.hello Ada --all
#     curl http://127.0.0.1:8081/ready
#
# After a change, `up` replaces all nodes together. To keep a majority, name one node at a time, as in
# `docker compose up -d shop-1`, and wait for its `/ready`.
#
# This file passes `docker compose config`, but its containers have not been run.
name: shop

x-node: &node
  # The image sets the realm and the ports.
  image: shop
  pull_policy: never
  restart: unless-stopped
  # A graceful shutdown can take 20 s, and the default is 10 s.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    MACULA_COOKIE: ${MACULA_COOKIE:?put the cluster secret into .env}
    # Set it in .env only while you rotate the secret.
    MACULA_ACCEPTED_COOKIE: ${MACULA_ACCEPTED_COOKIE:-}
    MACULA_SEEDS: shop-1:9443,shop-2:9443,shop-3:9443
    # The total of a majority.
    NODE__REPLICAS: "3"
    # A new container keeps the node id.
    NODE__IDENTITY: /var/lib/shop/node.key
    # Only locks and what builds on them need voters.
    VOTERS: shop-1,shop-2,shop-3

# Each node needs a stable name and its own volume, so add a service instead of using `--scale`.
# Port 8081 has probes and metrics without authentication, so it is published only on loopback.
services:
  shop-1:
    <<: *node
    hostname: shop-1
    ports: ["127.0.0.1:8081:8081"]
    volumes: ["shop-1:/var/lib/shop"]
  shop-2:
    <<: *node
    hostname: shop-2
    ports: ["127.0.0.1:8082:8081"]
    volumes: ["shop-2:/var/lib/shop"]
  shop-3:
    <<: *node
    hostname: shop-3
    ports: ["127.0.0.1:8083:8081"]
    volumes: ["shop-3:/var/lib/shop"]

volumes:
  shop-1:
  shop-2:
  shop-3:
