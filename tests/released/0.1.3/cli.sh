#!/usr/bin/env bash
# What the CLI of 0.1.3 has added, as scripts use it: commands, options, variables, exit statuses and JSON keys.
#
#   tests/released/0.1.3/cli.sh FOLDER          with the programs `nebula` and `depots`, which ../all builds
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
cp -R "$here/stored-bc74c0e6/." .
mkdir run
for name in ops web till-1; do cp policy.toml "certs/$name"; done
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

"$programs/depots" >depots.log 2>&1 &
depots=$!

# Commands that need no cluster.
status 0 policy check --strict
json 'out["fingerprint"] == json.load(open("policy.json"))["fingerprint"]'
printf '%s\n' 'mode = "deny"' 'services.Stock.call = ["allow *", "deny &web"]' >shadowed.toml
status 0 policy check shadowed.toml
status 1 policy check --strict shadowed.toml
status 0 cert token certs/till-1 --seed hubs.example.com:443 --table
cmp -s out seeded.token || fail "\`cert token\` has printed another token for the same files"
status 0 doctor --list-ids
json 'has(out[0], "description") and set(open("doctor-ids").read().split()) <= set(column("id"))'
status 0 bridge --outer-require-policy --help
status 0 gateway --multiplex-events --mcp-sessions --help
MACULA_REQUIRE_POLICY=1 status 3 --certs certs/hub relay --name hub-9 --listen 127.0.0.1:0

for ((tries = 0; tries < 1800; tries++)); do
  if grep -qs '^at .*[0-9]$' depots.log || ! kill -0 "$depots" 2>/dev/null; then break; fi
  sleep 0.1
done
export MACULA_CERTS=certs/ops MACULA_SEEDS
MACULA_SEEDS=$(sed -n 's/^at //p' depots.log)
if [ -z "$MACULA_SEEDS" ]; then
  fail "the cluster does not start: $(cat depots.log)"
  exit 1
fi

# A denial has its own status only under the behaviour version. The CLI of `guest` has no policy.
for denied in 'web call Stock.purge' 'guest call Stock.count' 'web resume db-1'; do
  read -ra words <<<"certs/$denied"
  status 4 --certs "${words[@]}"
  NEBULA_DEFAULTS=0.1.3 status 77 --certs "${words[@]}"
done
NEBULA_DEFAULTS=0.1.2 status 4 --certs certs/web call Stock.purge
NEBULA_DEFAULTS=0.1.3 status 4 resume db-9

# Only the cluster knows that this method is misspelled.
sed 's/web: purge/web: prge/' policy.toml >misspelled.toml
status 0 policy check --strict misspelled.toml
status 1 policy check --strict --live misspelled.toml
status 0 policy check --strict --live

# Two of three replicas of `Stock` run, and `Control` has no replica count.
eventually 'row("service", "Stock")["quorum"]["live"] == 2' services
json '[row("service", "Stock")["quorum"][key] for key in ("members", "required", "tolerance")] == [3, 2, 0]'
NEBULA_DEFAULTS=0.1.3 status 0 call Stock.count --quorum majority
status 0 call Control.billed --quorum majority
NEBULA_DEFAULTS=0.1.3 status 4 call Control.billed --quorum majority
status 4 drain db-2
status 0 drain db-2 --force
status 4 call Stock.count --quorum majority
eventually 'row("service", "Stock")["quorum"]["tolerance"] == -1' services
status 0 resume db-2

# A revocation without effect, and lost output.
status 4 revoke spiffe://example.org/offline --yes
found=0
"$programs/nebula" nodes >/dev/full 2>err || found=$?
[ "$found" = 5 ] || fail "\`nebula nodes\` exited with $found although its output was lost"

kill -INT "$depots"
wait "$depots" || fail "the cluster did not shut down cleanly: $(cat depots.log)"

[ "$failures" = 0 ] || exit 1
echo "the CLI is compatible with that of 0.1.3"
