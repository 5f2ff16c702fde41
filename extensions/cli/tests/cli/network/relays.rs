//! Relays, ingresses and proxies as real processes on the machines of `tests/support/wide-network`.

use test_support::{require, wide_network};

const GUIDE: &str = include_str!("../../../../../docs/operations/networks.md");

/// Gives the machine `r` the guide's address and name, and leaves the machine `a` only TCP port 443.
const NETWORK: &str = r#"
cd "$DIR"
on r ip addr add 203.0.113.7/32 dev wan
for nat in na nb; do on $nat ip route add 203.0.113.7 via 10.99.0.1; done
on r ip route add default dev wan
on na nft add rule ip filter cut iifname lan tcp dport 443 accept
on na nft add rule ip filter cut iifname lan drop
echo '203.0.113.7 relay.example.org' >hosts
echo 'nameserver 127.0.0.1' >resolv.conf
for file in hosts resolv.conf; do mount --bind $file /etc/$file; done

# Runs a command as a user of that machine, who finds no nodes of other machines on disk.
at() { MACULA_RUNTIME_DIR=$DIR/$1 on "$@"; }
# Repeats a command until its output matches.
expect() {
  local pattern=$1 until=$((SECONDS + 90))
  shift
  until "$@" >output 2>&1 || true; grep -qE -- "$pattern" output; do
    [ $SECONDS -lt $until ] || { echo "no /$pattern/ from $*"; tail output ./*.log; exit 1; }
    sleep 0.2
  done
}
"#;

/// Starts nginx with the file `site.conf`, and a certificate where the guide expects it.
const NGINX: &str = r#"
mount -t tmpfs none /etc/nginx
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=relay.example.org \
  -keyout /etc/nginx/relay.key -out /etc/nginx/relay.crt 2>/dev/null
export CURL_CA_BUNDLE=/etc/nginx/relay.crt
cat >nginx.conf <<CONF
daemon off; master_process off; pid pid; events {} http { access_log access.log; include $DIR/site.conf; }
CONF
on r nginx -e nginx.log -p "$DIR" -c nginx.conf &
"#;

/// Runs a script in a directory with these files.
fn run(files: &[(&str, &str)], script: &str) {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_nebula")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = wide_network(["hard", "hard"], &format!("{NETWORK}{script}"));
    command.env_clear().env("PATH", path).env("DIR", dir.path()).env("HOME", dir.path());
    let output = command.env("NO_COLOR", "1").output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

/// The guide's code block that starts with this comment.
fn block(comment: &str) -> &'static str {
    let mut blocks = GUIDE.split("```").skip(1).step_by(2);
    let found = blocks.find_map(|it| it.split_once('\n').filter(|it| it.1.starts_with(comment)));
    found.unwrap_or_else(|| panic!("the guide has no block `{comment}`")).1
}

/// Runs the guide's setup with this nginx site, followed by `script`.
fn run_guide(site: &str, script: &str) {
    for program in ["nginx", "openssl", "curl"] {
        require(program);
    }
    let files = [
        ("once.sh", block("# Once")),
        ("relay.sh", block("# On the relay")),
        ("site.conf", site),
        ("node.sh", block("# On each")),
        ("check.sh", block("# From any")),
        // Any node will do.
        ("your-program", "#!/bin/sh\nexec nebula gateway --realm shop --name $NAME --events Sold"),
    ];
    let setup = r#"
        chmod +x your-program
        bash -e once.sh
        at r bash -e relay.sh 2>relay.log &
        NAME=till at a bash -e node.sh 2>till.log &
        NAME=van at b bash -e node.sh 2>van.log &
        expect 'using TCP' cat till.log
        for part in 'This is a relay' till van; do expect "$part" at a bash -e check.sh; done
        export MACULA_COOKIE=$(cat shop.cookie) NEBULA_REALM=shop MACULA_SEEDS=relay.example.org:9443
        # The report of one node crosses the ingress twice, and the report of the other once.
        for node in till van; do expect '"uptime' at a nebula --json nodes $node; done
    "#;
    run(&files, &format!("{NGINX}{setup}{script}"));
}

#[test]
#[ignore = "needs root, iproute2, nftables, nginx, openssl and curl"]
fn setup_of_the_guide_runs_as_written() {
    let health = r#"expect '^200$' on r curl -s -w '%{http_code}' http://127.0.0.1:8080/healthz"#;
    run_guide(block("# /etc/nginx"), health);
}

#[test]
#[ignore = "needs root, iproute2, nftables, nginx, openssl and curl"]
fn node_joins_through_an_ingress_that_allows_only_websocket_and_tls_1_2() {
    let only_websocket = r#"location = /macula { if ($http_upgrade ~ macula) { return 400; }"#;
    let site = block("# /etc/nginx").replace("location = /macula {", only_websocket);
    assert!(site.contains(only_websocket) && site.contains(" TLSv1.3"));
    let restart = r#"
        expect 'GET /macula HTTP/1.1" 400' cat access.log
        kill -9 "$(cat pid)"
        on r nginx -e nginx.log -p "$DIR" -c nginx.conf &
        expect 'GET /macula HTTP/1.1" 101' cat access.log
        expect '"uptime' at b nebula --json nodes till
    "#;
    run_guide(&site.replace(" TLSv1.3", ""), restart);
}

const RELAY: &str = r#"
export MACULA_COOKIE='the secret of this test' NEBULA_REALM=shop
at r nebula relay --advertise 203.0.113.7:9443 --tcp 0.0.0.0:443 2>relay.log &
expect relaying cat relay.log
"#;

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn failing_proxy_is_bypassed_and_named_in_the_log_in_doctor_and_in_the_error() {
    let script = r#"
        export MACULA_SEEDS=relay.example.org:9443
        # The firewall drops packets to this proxy.
        proxy=http://user:hunter2@10.99.0.2:3128
        https_proxy=$proxy at a nebula gateway --name till --events Sold 2>till.log &
        expect 'using TCP' cat till.log
        expect 'cannot connect through the HTTP proxy.*10.99.0.2:3128' cat till.log
        expect 'proxy 10.99.0.2:3128 of till failed' at b nebula --table doctor
        if grep hunter2 till.log output; then exit 1; fi

        on na nft insert rule ip filter cut drop
        fail() { MACULA_RUNTIME_DIR=$DIR/other https_proxy=$1 on a nebula nodes; }
        expect 'cannot use the proxy 10.99.0.2:3128: timed out' fail $proxy
    "#;
    run(&[], &format!("{RELAY}{script}"));
}

#[test]
#[ignore = "needs root, iproute2, nftables and nginx"]
fn proxy_is_asked_while_the_name_server_is_unresponsive() {
    require("nginx");
    // nginx is no forward proxy, so it logs the request and rejects it.
    let config = "daemon off; master_process off; pid pid; events {} \
        http { access_log access.log; server { listen 127.0.0.1:3128; } }";
    let script = r#"
        export MACULA_COOKIE='the secret of this test'
        on a nft 'add table ip t; add chain ip t c { type filter hook input priority 0; udp dport 53 drop; }'
        echo 'options timeout:30' >>resolv.conf
        on a nginx -e nginx.log -p "$DIR" -c nginx.conf &
        # The lookup takes 5 s to time out.
        nodes() {
          https_proxy=http://127.0.0.1:3128 at a timeout 4 nebula nodes --realm shop --seed relay.invalid:9443 || true
          cat access.log
        }
        expect 'CONNECT relay.invalid:443' nodes
    "#;
    run(&[("nginx.conf", config)], script);
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn bridge_and_gateway_that_start_before_their_cluster_are_reachable_from_other_machines() {
    let script = r#"
        export MACULA_COOKIE='the secret of this test' NEBULA_REALM=hq
        NEBULA_OUTER_COOKIE='the secret of the bridges' \
          at r2 nebula bridge hq --outer-realm world --export Stock 2>bridge.log &
        NEBULA_REALM=web at r2 nebula gateway --events Sold 2>gateway.log &
        expect 'the bridge of' cat bridge.log
        expect 'the gateway is at' cat gateway.log
        at r2 nebula relay --listen 10.99.0.2:7000 2>hq.log &
        NEBULA_REALM=web at r2 nebula relay --listen 10.99.0.2:7001 2>web.log &
        expect 'bridge .*10\.99\.0\.2:' at r nebula --table nodes --seed 10.99.0.2:7000
        NEBULA_REALM=web expect 'gateway .*10\.99\.0\.2:' at r nebula --table nodes --seed 10.99.0.2:7001
    "#;
    run(&[], script);
}
