#!/usr/bin/env bash
# What the command line of be3309f1 has added, as scripts use it: commands, options, exit statuses and keys of the JSON.
#
#   tests/released/be3309f1/cli.sh [FOLDER]          of the programs `nebula` and `shop`; built unless said
#
# What a later release adds breaks nothing here: other commands, options, keys and words. Needs python3, and Postgres
# for `nebula jobs`.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
if [ $# -gt 0 ]; then
  programs=$(cd "$1" && pwd)
else
  export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$here/../../../target}
  cargo build --manifest-path "$here/../../../Cargo.toml" -p nebula-cli
  cargo build --manifest-path "$here/Cargo.toml" --bin shop
  programs=$CARGO_TARGET_DIR/debug
fi

tmp=$(mktemp -d)
clean() {
  local pid
  for pid in $(jobs -pr); do kill "$pid"; done
  wait
  rm -rf "$tmp"
}
trap clean EXIT
mkdir -m 700 "$tmp/run" "$tmp/config"
# None of the user's own nodes, files or variables.
export MACULA_CONFIG_DIR=$tmp/config MACULA_RUNTIME_DIR=$tmp/run NEBULA_MACHINE=h1
unset MACULA_SEEDS MACULA_COOKIE NEBULA_REALM NEBULA_TOKEN NEBULA_CONTEXT NEBULA_OUTER_COOKIE
cookie=the-cookie-of-this-test-and-of-nothing-else

failures=0
fail() {
  echo "cli.sh: $*" >&2
  failures=$((failures + 1))
}

# Runs `nebula` with these arguments, and expects this exit status.
status() {
  local expected=$1 found=0
  shift
  timeout 60 "$programs/nebula" "$@" >"$tmp/out" 2>"$tmp/err" || found=$?
  [ "$found" = "$expected" ] ||
    fail "\`nebula $*\` ended with $found and not with $expected: $(head -c 500 "$tmp/err")"
}

# Expects that this is true of the JSON `out` that the last command has printed, with a value on each line.
json() {
  python3 - "$1" "$tmp/out" <<'PYTHON' || fail "not true: $1, of $(head -c 500 "$tmp/out")"
import json, sys

lines = [json.loads(line) for line in open(sys.argv[2], encoding='utf-8') if line.strip()]
out = lines[0]


def has(value, keys):
    return all(key in value for key in keys.split())


def one(key, value):
    return next(row for row in out if row[key] == value)


sys.exit(not eval(sys.argv[1]))
PYTHON
}

# Expects this text in what the last command has printed.
text() { grep -qF -- "$1" "$tmp/out" || fail "\`$1\` is missing in: $(head -c 500 "$tmp/out")"; }

# Starts a command that stays, waits until it has printed this, and sets `address` to the first one that it names.
begin() {
  local said=$1 tries
  shift
  stays=$(mktemp "$tmp/stays.XXXXXX")
  "$programs/nebula" "$@" >"$stays" 2>&1 &
  pid=$!
  for ((tries = 0; tries < 600; tries++)); do
    # The line is written in pieces, so its end must be there too.
    if [[ $(cat "$stays" && echo .) == *"$said"*$'\n'* ]]; then
      address=$(grep -F "$said" "$stays" | grep -om1 '127\.0\.0\.1:[0-9]*' | sed -n 1p) || true
      return
    fi
    sleep 0.1
  done
  fail "\`nebula $*\` did not say \`$said\`: $(cat "$stays")"
}

# Ends it, as a service manager does.
finish() {
  kill -TERM "$pid"
  wait "$pid" || fail "it did not end in good order: $(cat "$stays")"
}

# Runs `nebula` until it ends well, for what takes a moment to be so.
soon() {
  local tries
  for ((tries = 0; tries < 20; tries++)); do
    if timeout 60 "$programs/nebula" "$@" >"$tmp/out" 2>"$tmp/err"; then return; fi
    sleep 1
  done
  fail "\`nebula $*\` never ended well: $(head -c 500 "$tmp/err")"
}

# Sends a request as a browser does, with cookies: `http ADDRESS [JSON]`.
http() {
  python3 - "$@" >"$tmp/out" 2>"$tmp/err" <<'PYTHON' || fail "$1: $(tail -1 "$tmp/err")"
import sys, urllib.request as web

request = web.Request(sys.argv[1], data=sys.argv[2].encode() if len(sys.argv) > 2 else None)
request.add_header('content-type', 'application/json')
browser = web.build_opener(web.ProxyHandler({}), web.HTTPCookieProcessor())
print(browser.open(request, timeout=30).read().decode())
PYTHON
}

# The contexts that the release has stored, in the mode that they had: git keeps none. Nobody dials `production`.
cp -R "$here/stored-be3309f1/contexts" "$tmp/config/"
chmod -R go= "$tmp/config"
status 0 context list
json 'all(has(row, "name in_use realm has_cookie seeds") for row in out) and len(out) == 2'
json 'one("name", "shop")["in_use"] and one("name", "shop")["has_cookie"]'
json 'one("name", "shop")["realm"] == "released-shop"'
json 'one("name", "production")["seeds"] == ["h1.example:9443", "h2.example:9443"]'
json 'not one("name", "production")["in_use"] and not one("name", "production")["has_cookie"]'
status 0 context remove production
status 2 context use production
status 2 --context production nodes

# Without a cluster.
status 2 --realm 'no realm' nodes
status 2 jobs list --state asleep
status 2 jobs repeat
status 2 lock backup
status 2 bridge shop --outer-realm released-world
status 3 lock backup --wait 1 -- true
for command in history voters drain resume forget lock context jobs keys bridge; do
  status 0 "$command" --help
done

MACULA_COOKIE=$cookie "$programs/shop" >"$tmp/shop" 2>&1 &
for ((tries = 0; tries < 1800; tries++)); do
  if grep -qs 'is open at .*:[0-9]' "$tmp/shop" || ! kill -0 $! 2>/dev/null; then break; fi
  sleep 0.1
done
if ! grep -qs 'is open at' "$tmp/shop"; then
  fail "the cluster does not start: $(cat "$tmp/shop")"
  exit 1
fi
# Its first figures come within two seconds.
sleep 2
seed=$(sed -n 's/^the shop is open at //p' "$tmp/shop")

# From here on, realm and cookie are those of the stored context.
status 0 nodes
json 'all(has(row, "address machine reach roles gone_seconds") for row in out)'
json 'one("name", "old-1")["state"] == "lost"'
json 'one("name", "db-1")["roles"] == ["voter"] and one("name", "db-1")["reach"] == "direct"'
json 'one("name", "web-1")["machine"] == "h1"'
status 0 services
json 'has(one("service", "Mail"), "problem calls_per_second failed_per_second")'
json 'one("service", "Mail")["state"] == "ok"'
status 0 history old-1 --since 15m
json 'has(one("kind", "lost"), "subject text nodes first_ms last_ms count is_warning")'
json 'one("kind", "lost")["subject"] == "old-1"'
status 1 doctor
json 'one("check", "lost")["is_problem"]'
status 4 forget db-1
status 0 forget old-1
json 'has(out, "name state") and (out["name"], out["state"]) == ("old-1", "forgotten")'

# A context with a seed needs nothing of this machine.
echo "$cookie" >"$tmp/cookie"
status 0 context add far --realm released-shop --seed "$seed" --cookie-file "$tmp/cookie"
mkdir -m 700 "$tmp/elsewhere"
MACULA_RUNTIME_DIR=$tmp/elsewhere status 0 --context far nodes
MACULA_RUNTIME_DIR=$tmp/elsewhere NEBULA_CONTEXT=far status 0 why Mail.send
json 'out["can_be_asked"] == ["web-1"] and has(out, "overloaded")'
status 0 context use far
status 0 context
json 'one("name", "far")["in_use"] and not one("name", "shop")["in_use"]'
status 0 context use shop
status 4 why Nobody.find --json

status 0 call --key ada Cart.add tea
json 'out == 1'
status 2 call Cart.add tea
status 0 keys Cart --most 5
json 'has(out, "nodes objects silent") and all(has(row, "node objects max_objects") for row in out["nodes"])'
json 'has(out["objects"][0], "service key node per_second load idle_ms") and out["objects"][0]["key"] == "ada"'
status 0 keys Cart bob
json 'out["objects"] == []'
status 4 keys Mail
status 0 describe Mail
json 'has(out["definitions"], "Letter Post") and not out["keyed"] and has(out["methods"][0], "idle")'
json 'has(out["methods"][0]["schemas"], "arguments returns error statuses gaps")'

status 0 drain db-2 --timeout 10
json '(out["name"], out["state"]) == ("db-2", "drained")'
status 0 nodes
json 'one("name", "db-2")["state"] == "drained"'
status 0 resume db-2
json '(out["name"], out["state"]) == ("db-2", "up")'
status 4 drain web-1
status 0 drain web-1 --force
status 0 resume web-1
status 4 drain db-9

# shellcheck disable=SC2016
status 0 lock backup --at-least 1 -- sh -c 'echo "$NEBULA_LOCK_TOKEN"'
json 'out > 0'
status 7 lock backup --timeout 30 -- sh -c 'exit 7'
status 75 lock invoices --no-wait -- true
status 75 lock -n invoices -- true
status 75 lock invoices --timeout 1 -- true
status 0 leaders
json 'one("lock", "invoices")["node"] == "web-1" and has(one("lock", "invoices"), "waiting_nodes")'

status 0 voters add db-3
json 'all(has(row, "name state behind file_bytes free_bytes problem") for row in out)'
soon voters
json 'sorted(row["state"] for row in out) == ["follows", "follows", "leads"]'
status 4 voters recover --force
status 0 voters remove db-3
json 'one("name", "db-3")["state"] == "no vote"'
status 4 voters remove db-9
status 4 voters replace db-9 db-8

status 0 jobs
json 'has(out[0], "error") and out[0]["queue"] == "shop" and out[0]["runners"] == ["web-1"]'
json 'all(has(row, "method state jobs late_ms") for row in out[0]["counts"])'
status 0 jobs list --queue shop
json '[row["state"] for row in out] == ["failed", "blocked", "scheduled"]'
json 'has(out[0], "id method priority key name period_ms attempts max_attempts added_ms due_ms runner error")'
status 0 jobs list --method Mail.send --key order-7 --after 1 --limit 1
json '[row["id"] for row in out] == [2]'
status 0 jobs show 1
json 'has(out, "job arguments headers trace log") and out["job"]["error"] == "nobody lives there"'
json 'has(out["log"][0], "at_ms attempt runner error") and out["log"][0]["outcome"] == "failed"'
status 0 jobs show 2
json 'out["blocked_by"] == 1'
status 1 doctor
json 'any(row["check"] == "jobs" and row["is_problem"] for row in out)'
status 0 jobs hold 2 3
json 'out["held"] == [2, 3]'
status 0 jobs delete --state failed
json 'out["deleted"] == [1]'
status 0 jobs repeat --key order-8
json 'out["repeated"] == [3]'
status 0 jobs retry 2
status 1 jobs show 1
status 1 jobs delete 1
status 4 jobs --queue other

begin 'its tools are at' gateway --tool Cart.items --origin https://shop.example --listen 127.0.0.1:0
http "http://$address/mcp" '{"jsonrpc": "2.0", "id": 1, "method": "tools/call",
  "params": {"name": "Cart_add", "arguments": {}}}'
json 'has(out, "error")'
http "http://$address/mcp" '{"jsonrpc": "2.0", "id": 2, "method": "tools/call",
  "params": {"name": "Cart_items", "arguments": {"nebula-key": "ada"}}}'
json 'out["result"]["structuredContent"] == {"result": ["tea"]}'
finish

# A bridge of the shop, and one that is the only node of another cluster.
echo "the-outer-$cookie" >"$tmp/outer"
outer=(--outer-realm released-world --outer-listen 127.0.0.1:0 --listen 127.0.0.1:0)
begin "the bridge of \`shop\` is at" bridge shop "${outer[@]}" --outer-cookie-file "$tmp/outer" --name bridge-1 \
  --export Cart,Mail --export-events Price --max-calls 16 --limit 1000000 --identity "$tmp/key"
first=("$pid" "$stays")
MACULA_COOKIE=another-$cookie status 0 context add branch --realm released-branch
NEBULA_OUTER_COOKIE=the-outer-$cookie begin "the bridge of \`branch\` is at" bridge branch --context branch \
  "${outer[@]}" --outer-seed "$address" --import Cart@shop --import-events Price@shop
soon --context branch call --key ada Cart@shop.items
json 'out == ["tea"]'
finish
pid=${first[0]} stays=${first[1]}
finish

free=127.0.0.1:$(python3 -c 'import socket
with socket.socket(type=socket.SOCK_DGRAM) as one: one.bind(("127.0.0.1", 0)); print(one.getsockname()[1])')
begin 'relaying at' relay --listen "$free" --advertise "$free" --tcp 127.0.0.1:0
port=$(sed -n 's/.*TCP port \([0-9]*\).*/\1/p' "$stays")
python3 - "$port" >"$tmp/out" <<'PYTHON' || fail "the relay has no TCP port"
import http.client, ssl, sys

# The relay signs its certificate itself.
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
relay = http.client.HTTPSConnection('127.0.0.1', int(sys.argv[1]), context=tls, timeout=30)
relay.request('GET', '/')
print(relay.getresponse().read().decode())
PYTHON
text 'This is a relay.'
finish

[ "$failures" = 0 ] || exit 1
echo "the command line is as that of be3309f1"
