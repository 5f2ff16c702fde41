#!/usr/bin/env bash
# What the CLI of c0a4ff2c has added, as scripts use it: commands, options, variables, exit statuses and JSON keys. It also
# opens the files that this CLI stored.
#
#   tests/released/c0a4ff2c/cli.sh FOLDER          with the programs `nebula` and `fleet`, which ../all builds
#
# Later releases may add commands, options and keys, and reword messages. Needs python3 and Postgres.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
programs=$(cd "${1:?missing argument: the folder with the programs}" && pwd)

tmp=$(mktemp -d)
clean() {
  local pid
  for pid in $(jobs -pr); do kill "$pid"; done
  wait
  rm -rf "$tmp"
}
trap clean EXIT
# The stored files are the configuration directory, so none of the user's nodes, files or variables is used.
cd "$tmp"
cp -R "$here/stored-c0a4ff2c/." .
mkdir run
chmod -R go= .
unset "${!MACULA_@}" "${!NEBULA_@}"
export MACULA_CONFIG_DIR=$tmp MACULA_RUNTIME_DIR=$tmp/run

# Bypasses the shims of version managers, which take longer than a check.
python=$(python3 -c 'import sys; print(sys.executable)')

failures=0
fail() {
  echo "cli.sh: $*" >&2
  failures=$((failures + 1))
}

nebula() { timeout 60 "$programs/nebula" "$@" </dev/null >out 2>err; }

# Runs `nebula`, and expects this exit status.
status() {
  local found=0
  nebula "${@:2}" || found=$?
  [ "$found" = "$1" ] || fail "\`nebula ${*:2}\` exited with $found instead of $1: $(head -c 500 err)"
}

# Evaluates a Python expression on the last output: `lines` has the JSON value of each line, and `out` the first.
holds() {
  "$python" - "$1" <<'PYTHON'
import json, sys

lines = [json.loads(line) for line in open('out', encoding='utf-8') if line.strip()]
out = lines[0]
has = lambda value, keys: all(key in value for key in keys.split())
column = lambda key, rows=out: sorted(row[key] for row in rows)
sys.exit(not eval(sys.argv[1]))
PYTHON
}

json() { holds "$1" || fail "not true: $1, of $(head -c 500 out)"; }

# Repeats a command until it succeeds and the expression holds: `eventually EXPRESSION COMMAND…`.
eventually() {
  local deadline=$((SECONDS + 60))
  until "${@:2}" && holds "$1" 2>err; do
    if ((SECONDS > deadline)); then
      fail "never true after \`${*:2}\`: $1, of $(head -c 500 out err)"
      return
    fi
    sleep 0.2
  done
}

# Starts a server command. `stop` expects that it shuts down gracefully.
start() {
  "$programs/nebula" "$@" >server.log 2>&1 &
  server=$!
}

stop() { { kill -TERM "$server" && wait "$server"; } || fail "a server command failed: $(cat server.log)"; }

# Sends a request that accepts gzip, without decompressing the response: `http URL [JSON]`.
http() {
  "$python" - "$@" >out 2>err <<'PYTHON'
import sys, urllib.request as web

headers = {'content-type': 'application/json', 'accept-encoding': 'gzip'}
request = web.Request(sys.argv[1], sys.argv[2].encode() if len(sys.argv) > 2 else None, headers)
print(web.build_opener(web.ProxyHandler({})).open(request, timeout=30).read().decode())
PYTHON
}

"$programs/fleet" >fleet.log 2>&1 &
fleet=$!

# The stored CA issues and renews certificates.
status 0 cert show certs/app
json 'has(out, "directory id realm name role tags issued expires ca") and out["expires"] is None'
json '(out["realm"], out["name"], out["role"], out["tags"]) == ("released-fleet", "app-", "member", ["app", "eu"])'
status 0 cert new web-1 --tag web --tag eu --valid 30d
json 'out["id"] == "spiffe://fleet.example/nebula/released-fleet/member/web-1/eu/web" and out["expires"]'
status 4 cert new web-1
status 2 cert new web-2 --role root
status 0 cert renew certs/till --valid forever
json 'out["role"] == "leaf"'
status 4 ca new --realm released-fleet
status 0 ca new --realm released-fleet --trust-domain fleet.example --ca next
status 4 cert renew web-1 --ca next
status 0 cert new ops --role admin --ca next --out next-ops
cmp -s next/ca.crt next-ops/ca.crt || fail "\`cert new\` has not copied the CA"
for file in released-hq.cookie released-hq.accepted-cookie; do
  status 0 cookie fingerprint "$file"
  cat out >>new-fingerprints
done
cmp -s fingerprints new-fingerprints || fail "the fingerprints of the secrets have changed"
status 0 jobs migration
grep -q nebula_jobs out || fail "\`jobs migration\` has printed no script"

for ((tries = 0; tries < 1800; tries++)); do
  if grep -qs '^at {.*}$' fleet.log || ! kill -0 "$fleet" 2>/dev/null; then break; fi
  sleep 0.1
done
seed() { sed -n "s/^at .*\"$1\":\"\([^\"]*\)\".*/\1/p" fleet.log; }
if [ -z "$(seed hq)" ]; then
  fail "the cluster does not start: $(cat fleet.log)"
  exit 1
fi

# The cluster with certificates. Only the path and the port of the stored context are replaced.
sed -i "s|\"/.*/certs/ops\"|\"$tmp/certs/ops\"|; s|127.0.0.1:9443|$(seed certified)|" contexts/fleet.json
status 0 context list
json 'out[0]["certs"].endswith("/certs/ops") and out[0]["realm"] == "released-fleet"'
status 0 context add web --certs web-1 --seed "$(seed certified)"
status 0 --context web call Fleet.revision
MACULA_CERTS=certs/till status 0 --seed "$(seed certified)" call Fleet.revision
status 4 --certs certs/till --seed "$(seed certified)" call Tasks.export
status 4 --context web revoke till-7 --yes
status 2 --context fleet revoke web-1
status 0 --context fleet revoke web-1 --yes
json 'has(out, "name issued_until disconnected not_stored unconfirmed") and out["confirmed"] == ["app-3"]'
status 3 --context web --connect-timeout 1s nodes
status 6 --context fleet revoke app-9 -y --before 2020-01-01T00:00:00Z
status 0 --context fleet revoke --list
json 'column("name") == ["app-9", "web-1"] and column("signer") == ["ops", "ops"]'
json 'column("issued_until")[0] == "2020-01-01T00:00:00Z"'
status 0 --context fleet revoke --export
[ "$(grep -c 'BEGIN MACULA REVOCATION' out)" = 2 ] || fail "\`revoke --export\` has printed: $(cat out)"

# The main cluster, with the stored secret.
NEBULA_REALM=released-hq MACULA_SEEDS=$(seed hq)
export NEBULA_REALM MACULA_SEEDS
eventually 'column("name") == ["app-1", "app-2", "lost-1"] and out[0]["gauges"] == {"free": 9}' nebula nodes
status 0 nodes --live
json 'column("name") == ["app-1", "app-2"]'
NEBULA_LIVE=1 status 0 services
json '"Tasks" not in column("service")'
NEBULA_LIVE=1 status 0 services --all
json '"Tasks" in column("service")'
status 0 why Nobody.find --exit-zero
NEBULA_WHY_EXIT_ZERO=1 status 0 why Nobody.find
status 4 reclaim
status 0 forget lost-1
eventually 'out["reclaimed"] == 0' nebula reclaim
status 0 keys Room --limit 5
status 0 locks --help

status 0 call Fleet.revision --all --timeout 30s
json 'has(out, "node id ok executed elapsed_ms") and column("value", lines) == [0, 7]'
status 6 call Fleet.reload --all
status 1 call Fleet.reload --all --on '&canary'
json '(out["ok"], out["error"], out["executed"]) == (False, "too old", "yes")'
status 4 call Fleet.reload --all --on '&moon'
status 0 call Fleet.reload --first
for quorum in majority available-majority 2; do status 0 call Fleet.revision --quorum "$quorum"; done
status 6 call Fleet.reload --batch 1 --max-failures 1
status 0 call Fleet.reload --batch 1 --dry-run
json 'has(out, "id") and column("node", lines) == ["app-1", "app-2"]'
status 2 call Fleet.reload --first --all
status 0 drain --on '&canary'
json '(out["name"], out["state"]) == ("app-2", "drained")'
status 0 resume --on '&canary'
eventually 'out["can_be_asked"] == ["app-2"]' nebula why Fleet.revision --on '&canary'
status 0 why Fleet.revision --from app-1
json 'has(out, "method from others") and column("node", out["order"]) == ["app-1", "app-2"]'
json 'has(out["order"][0], "load in_flight round_trip_us is_unreachable is_ejected is_shedding calls errors failed")'
status 0 nodes app-1
json 'has(out, "error services methods outgoing failed") and out["node"]["name"] == "app-1"'
status 4 nodes app-9
status 0 calls Fleet
json 'has(out, "running failed")'

status 0 jobs pause Tasks.run
json 'out["method"] == "Tasks.run" and out["paused"] and out["changed"]'
status 0 jobs
json 'out[0]["paused"] == ["Tasks.run"] and out[0]["counts"][0]["is_paused"] and out[0]["counts"][0]["failing"] == 0'
status 0 jobs resume Tasks.run
json 'not out["paused"]'
status 0 jobs cancel 1
json 'out["cancelled"] == [1]'
status 0 jobs retry --state failed --dry-run
json 'out["repeated"] == [1] and out["dry_run"]'
status 0 jobs list
json 'has(out[0], "cron time_zone") and out[0]["state"] == "failed"'
status 0 jobs delete --state failed --yes
json 'out["deleted"] == [1]'

# A free port of this kind on loopback.
free() {
  "$python" -c "import socket
with socket.socket(type=socket.SOCK_$1) as one: one.bind(('127.0.0.1', 0)); print('%s:%d' % one.getsockname())"
}

# Expects that the node at this address admits the CLI with this secret.
admits() { MACULA_SEEDS=$1 MACULA_COOKIE=$2 eventually 'len(out) > 0' nebula nodes; }

web=$(free STREAM) node=$(free DGRAM)
NEBULA_NO_COMPRESSION=1 start gateway --listen "$web" --node-listen "$node" --expose Fleet.item \
  --read-only-tool Fleet.revision --title Fleet --api-version 1.4.0 --no-adapt-schemas --no-check-tool-arguments
eventually 'out["info"]["title"] == "Fleet" and out["info"]["version"] == "1.4.0" and has(out["paths"], "/Fleet/item")' \
  http "http://$web/openapi.json"
eventually 'out["result"]["tools"][0]["annotations"]["readOnlyHint"]' \
  http "http://$web/mcp" '{"jsonrpc": "2.0", "id": 1, "method": "tools/list"}'
admits "$node" "$(cat released-hq.accepted-cookie)"
stop
status 0 gateway --no-compression --help

# Nodes that migrate to certificates while they rotate their secret.
first=the-first-secret-of-this-test second=the-second-secret-of-this-test node=$(free DGRAM)
NEBULA_OUTER_COOKIE=$first NEBULA_OUTER_ACCEPTED_COOKIE=$second start bridge hq --listen 127.0.0.1:0 \
  --outer-realm released-fleet --outer-listen "$node" --outer-seed "$(seed world)" --outer-certs certs/hq \
  --outer-allow-cookie --export-to 'sh*=Fleet' --export-events-to shop=Level --full-mesh --max-bytes-per-second 1000000
NEBULA_REALM=released-shop MACULA_SEEDS=$(seed shop) MACULA_COOKIE='the secret of the shop' \
  eventually 'len(lines) == 1 and out["ok"]' nebula call 'Fleet@*.revision' --all
NEBULA_REALM=released-fleet MACULA_SEEDS=
admits "$node" "$second"
stop

node=$(free DGRAM)
MACULA_CERTS=certs/app MACULA_ALLOW_COOKIE=1 MACULA_COOKIE=$first MACULA_ACCEPTED_COOKIE=$second \
  start relay --listen "$node" --advertise "$node" --max-bytes-per-second 1000000
admits "$node" "$second"
status 0 --certs certs/ops --seed "$node" nodes
stop

[ "$failures" = 0 ] || exit 1
echo "the CLI is compatible with that of c0a4ff2c"
