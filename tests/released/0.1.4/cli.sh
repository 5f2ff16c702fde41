#!/usr/bin/env bash
# What the CLI of 0.1.4 has added, as scripts use it: commands, options, variables, exit statuses and JSON keys.
#
#   tests/released/0.1.4/cli.sh FOLDER          with the programs `nebula` and `branches`, which ../all builds
#
# Later releases may add commands, options and keys, and reword messages. Needs python3.
set -euo pipefail

programs=$(cd "${1:?missing argument: the folder with the programs}" && pwd)

tmp=$(mktemp -d)
clean() {
  local pid
  for pid in $(jobs -pr); do kill "$pid"; done
  wait
  rm -rf "$tmp"
}
trap clean EXIT
# None of the user's nodes, files or variables is used.
cd "$tmp"
mkdir -m 700 run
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

"$programs/branches" >branches.log 2>&1 &
branches=$!

status 0 doctor --list-ids
json '{"colocated-majority", "sync-overdue"} <= set(column("id"))'

for ((tries = 0; tries < 1800; tries++)); do
  if grep -qs '^at .*[0-9]$' branches.log || ! kill -0 "$branches" 2>/dev/null; then break; fi
  sleep 0.1
done
export NEBULA_REALM=released-branches MACULA_COOKIE='the secret of released-branches' MACULA_SEEDS
MACULA_SEEDS=$(sed -n 's/^at //p' branches.log)
if [ -z "$MACULA_SEEDS" ]; then
  fail "the cluster does not start: $(cat branches.log)"
  exit 1
fi

eventually 'row("name", "server")["behavior_version"] == "0.1.4"' nodes
status 0 doctor --table --verbose
status 0 doctor --table -v
status 0 why Control.visits
json 'out["failing"] == {}'

# Each replica group has two replicas, of which one of `y` is missing.
for name in x-1 x-2 y-1; do
  role='{"Replica": {"group": "'${name%-*}'", "count": 2}}'
  status 0 call Control.start '{"realm": "'$NEBULA_REALM'", "name": "'$name'", "seeds": ["'"$MACULA_SEEDS"'"], "role": '"$role"'}'
done
export NEBULA_DEFAULTS=0.1.4
eventually 'len(lines) == 3' call Catalog.host --all
status 4 call Catalog.host --all --require-all
status 0 call Catalog.host --all --require-all --on '&x'
status 0 call Catalog.host --quorum majority --on '&x'
status 4 call Catalog.host --quorum majority --on '&y'
status 4 call Catalog.host --quorum majority

kill -INT "$branches"
wait "$branches" || fail "the cluster did not shut down cleanly: $(cat branches.log)"

[ "$failures" = 0 ] || exit 1
echo "the CLI is compatible with that of 0.1.4"
