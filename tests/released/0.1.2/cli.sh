#!/usr/bin/env bash
# What the CLI of 93d7a749 has added, as scripts use it: commands, options, variables, exit statuses and JSON keys.
#
#   tests/released/93d7a749/cli.sh FOLDER          with the programs `nebula` and `stores`, which ../all builds
#
# Later releases may add commands, options and keys, and reword messages. Needs python3.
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
cp -R "$here/stored-93d7a749/." .
mkdir run
for name in ops web hub mapped-uri; do cp policy.toml "certs/$name"; done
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

nebula() { timeout 60 "$programs/nebula" "$@" <"${input:-/dev/null}" >out 2>err; }

# Runs `nebula`, and expects an exit status that matches this pattern.
status() {
  local found=0
  nebula "${@:2}" || found=$?
  [[ $found == $1 ]] || fail "\`nebula ${*:2}\` exited with $found instead of $1: $(head -c 500 err)"
}

# Evaluates a Python expression on the last output: `lines` has the JSON value of each line, and `out` the first.
holds() {
  "$python" - "$1" <<'PYTHON'
import json, sys

lines = [json.loads(line) for line in open('out', encoding='utf-8') if line.strip()]
out = lines[0]
has = lambda value, keys: all(key in value for key in keys.split())
column = lambda key, rows=out: sorted(row[key] for row in rows)
row = lambda key, value, rows=out: next(it for it in rows if it[key] == value)
sys.exit(not eval(sys.argv[1]))
PYTHON
}

json() { holds "$1" || fail "not true: $1, of $(head -c 500 out)"; }

# Repeats `nebula` until it succeeds and the expression holds: `eventually EXPRESSION ARGUMENT…`.
eventually() {
  local deadline=$((SECONDS + 60))
  until nebula "${@:2}" && holds "$1" 2>err; do
    if ((SECONDS > deadline)); then
      fail "never true after \`nebula ${*:2}\`: $1, of $(head -c 500 out err)"
      return
    fi
    sleep 0.2
  done
}

# Prints a string of the last output.
field() { "$python" -c "import json; print(json.load(open('out'))['$1'])"; }

"$programs/stores" >stores.log 2>&1 &
stores=$!

# Commands that need no cluster.
status 0 policy check
json 'out["mode"] == "deny" and out["fingerprint"] == json.load(open("policy.json"))["fingerprint"]'
echo 'mode = "sometimes"' >invalid.toml
status 1 policy check invalid.toml
status 0 cert token certs/till-1 --seed hubs.example.com:443 --seed 192.0.2.1:9443 --table
cmp -s out seeded.token || fail "\`cert token\` has printed another token for the same files"
status 0 cert show certs/mapped-uri
json 'out["name"] == "web-" and out["foreign_names"] == ["spiffe://mesh.example/ns/shop/sa/web"] and not out["warnings"]'
status 0 cert new db-5 --tag db --csr request.csr
key=$(field key)
[ ! -e db-5/tls.key ] || fail "\`cert new --csr\` has written a key"
status 0 cert renew db-5 --csr request.csr
status 0 cert show db-5 --no-key
json "out['key'] == '$key' and out['key'].startswith('sha256:')"
cp request.key db-5/tls.key
status 0 cert show db-5
status 0 jobs migration --online
grep -q concurrently out || fail "\`jobs migration --online\` has printed no online script"
status 0 bridge --no-overload-protection --help
status 0 gateway --no-trace-ids --help

for ((tries = 0; tries < 1800; tries++)); do
  if grep -qs '^at .*[0-9]$' stores.log || ! kill -0 "$stores" 2>/dev/null; then break; fi
  sleep 0.1
done
export MACULA_CERTS=certs/ops MACULA_SEEDS
MACULA_SEEDS=$(sed -n 's/^at //p' stores.log)
if [ -z "$MACULA_SEEDS" ]; then
  fail "the cluster does not start: $(cat stores.log)"
  exit 1
fi

# Replica sets and rollouts. The topology declares db-3, which is absent.
status 0 call Stock.count --among db-3,db-1,db-2
json 'out == 7'
status 0 call Stock.count --among db-1,db-2,db-3 --quorum majority
status 4 call Stock.count --all --require-all
status 0 call Stock.count --among db-1,db-2 --all --require-all
json 'column("node", lines) == ["db-1", "db-2"]'
status 0 call Stock.purge --among db-1,db-2 --batch 50% --pause 10ms --health-check Stock.count --health-timeout 20s
json 'column("ok", lines) == [True, True]'
status 6 call Stock.purge --among db-1,db-2 --batch 1 --health-check Stock.reorder --health-timeout 100ms

# Leaves.
status 0 nodes --leaves --on '&till'
json 'has(out[0], "id tags services attached_seconds round_trip_us")'
json '[(it["name"], it["state"], it["hub"]) for it in out] == [("till-1", "up", "hub-1")]'
status 0 describe Till
status 0 call Till.number --on @till-1
json 'out == 1'
status 4 call Till.number --leaves=false
printf '# name\ntill-1\n\n"till-9"\n' >tills.txt
status 6 call Till.number --leaves --all --among-file tills.txt
json 'row("node", "till-1", lines)["value"] == 1 and row("node", "till-9", lines)["executed"] == "no"'
input=tills.txt status 0 call Till.update 0 --leaves --among-file -
echo till-1,eu >columns.txt
status 2 call Till.number --among-file columns.txt

# The DHT.
status 0 lookup server/1
json 'out["complete"] and not out["truncated"] and has(out["providers"][0], "id")'
json '[(it["name"], it["metadata"], it["metadata_hex"]) for it in out["providers"]] == [("db-1", "ssd", "737364")]'
status 1 lookup nothing

# Work and traces.
status 1 call Stock.reorder --among db-1 --trace
status 0 trace "$(grep -om 1 '7ec07ded[0-9a-f]\{24\}' err)"
json 'has(out, "trace_id is_truncated missing") and out["is_recorded"] and row("name", "Stock.reorder", out["units"])["has_failed"]'
json 'has(out["units"][0], "node kind trace_id key outcome error age_ms queued_us duration_us depth offset_us")'
status 1 trace 0123456789abcdef0123456789abcdef
eventually 'has(out, "missing truncated") and row("name", "Stock.count", out["work"])["kind"] == "call"' work
json 'has(out["work"][0], "state conditions nodes per_second failed_per_second success_rate causes p50_us p99_us running backlog")'
eventually 'has(out, "work missing") and out["samples"][0]["has_failed"]' work Stock.reorder

# The policy: the CLI of `guest` has none, so the providers deny its call.
status 4 --certs certs/guest call Stock.count
status 0 --certs certs/mapped-uri call Stock.count --among db-1
status 4 --certs certs/web call Stock.purge

# Findings keep their ids. Later releases may find further problems.
status '[01]' doctor --ignore "$(paste -sd , doctor-ids)"
json 'row("id", "single-hub")["is_ignored"]'
NEBULA_DOCTOR_IGNORE=no-such-finding status 2 doctor
status 0 services
json 'has(row("service", "Stock"), "causes")'

# The revocation of a key, and its typed cause.
status 0 cert show certs/stolen
status 0 revoke "$(field key)" --yes
json 'has(out, "disconnected_hidden") and out["not_enforced"] == [] and "db-1" in out["confirmed"]'
MACULA_CONFIG_DIR=$tmp/thief status 3 --certs certs/stolen --connect-timeout 1s nodes
eventually 'row("cause", "certificate_revoked")["kind"]' history

# A second hub takes the leaf of the first.
MACULA_CERTS=certs/hub "$programs/nebula" relay --hub --max-leaves 10 --name hub-2 --listen 127.0.0.1:0 >hub.log 2>&1 &
hub=$!
eventually '"hub-2" in column("name")' nodes
status 0 call Control.stop_hub
eventually 'column("hub") == ["hub-2"]' nodes --leaves
kill -INT "$stores"
wait "$stores" || fail "the cluster did not shut down cleanly: $(cat stores.log)"
{ kill -TERM "$hub" && wait "$hub"; } || fail "the hub failed: $(cat hub.log)"

[ "$failures" = 0 ] || exit 1
echo "the CLI is compatible with that of 93d7a749"
