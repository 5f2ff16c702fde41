//! The examples on the help pages.

/// A description and a command line.
pub(super) type Example = (&'static str, &'static str);

/// The examples of the command at `path`, such as `nebula jobs list`.
pub(super) fn examples(path: &str) -> &'static [Example] {
    match path {
        "nebula" => &[
            ("Check a cluster on this machine", "nebula doctor"),
            (
                "List the nodes of a remote cluster",
                "nebula --realm shop --seed h1.example:9443 nodes",
            ),
            ("Call a method", "nebula call Users.find id=42"),
        ],
        "nebula nodes" => &[
            ("List live and lost nodes", "nebula nodes"),
            ("Show one node with its calls", "nebula nodes db-1"),
            ("List the leaves with the tag `eu`", "nebula nodes --leaves --on '&eu'"),
            ("Count the current members", "nebula nodes --live | jq length"),
        ],
        "nebula services" => &[
            ("List services and their providers", "nebula services"),
            ("Include services that were shut down", "nebula services --all"),
        ],
        "nebula routes" => &[
            ("Show the routing table", "nebula routes"),
            ("Watch it during a deployment", "nebula routes --watch"),
        ],
        "nebula describe" => {
            &[("Show the methods and types of a service", "nebula describe Users")]
        }
        "nebula why" => &[
            ("Show the eligible nodes, and why the others are excluded", "nebula why Users.find"),
            ("Show how one caller ranks the nodes", "nebula why Users.find --from web-1"),
        ],
        "nebula work" => &[
            ("List all work, unhealthy work first", "nebula work"),
            ("Show slow and failed calls of one method", "nebula work Users.find"),
        ],
        "nebula trace" => {
            &[("Follow one request", "nebula trace 7ec07ded16cd43dd8448eb211c80319c")]
        }
        "nebula calls" => &[
            ("List running and failed calls", "nebula calls"),
            ("Get the running calls of a service", "nebula calls Users --json | jq .running"),
        ],
        "nebula call" => &[
            ("Pass arguments by name", "nebula call Users.rename id=9 name=Eve"),
            (
                "Call a node with the tag `db`, with a timeout",
                "nebula call Users.find 42 --on '&db' --timeout 2s",
            ),
            ("Send a header", "nebula call Users.find 42 --header tenant=acme"),
            ("Compare the versions of all nodes", "nebula call Admin.version --all"),
            ("Reload two nodes at a time", "nebula call Admin.reload --batch 2"),
            ("Call an actor of a keyed service", "nebula call Cart.add tea --key ada"),
        ],
        "nebula events" => &[
            ("List event types", "nebula events"),
            (
                "Follow the events whose key matches a pattern",
                "nebula events Reading --key 'sensors.*'",
            ),
        ],
        "nebula jobs" => &[
            ("Count jobs by method and state", "nebula jobs"),
            ("List the failed jobs of one queue", "nebula jobs list --state failed --queue shop"),
        ],
        "nebula jobs list" => &[
            ("List failed jobs", "nebula jobs list --state failed"),
            ("Show the next page", "nebula jobs list --after 100 --limit 50"),
        ],
        "nebula jobs show" => &[("Show why a job failed", "nebula jobs show 17")],
        "nebula jobs retry" => &[
            ("Retry two jobs", "nebula jobs retry 17 18"),
            ("Preview a retry of all failed jobs", "nebula jobs retry --state failed --dry-run"),
        ],
        "nebula jobs hold" => {
            &[("Pause the existing jobs of a method", "nebula jobs hold --method Mail.send")]
        }
        "nebula jobs cancel" => &[("Stop a running job", "nebula jobs cancel 17")],
        "nebula jobs pause" => &[("Stop sending emails", "nebula jobs pause Mail.send")],
        "nebula jobs resume" => &[("Send emails again", "nebula jobs resume Mail.send")],
        "nebula jobs migration" => &[("Print the SQL for a review", "nebula jobs migration")],
        "nebula jobs delete" => &[
            ("Preview a bulk delete", "nebula jobs delete --method Mail.send --dry-run"),
            (
                "Delete all failed jobs without confirmation",
                "nebula jobs delete --state failed --yes",
            ),
        ],
        "nebula keys" => &[
            ("List the five busiest actors", "nebula keys Cart --limit 5"),
            ("Find the node of one actor", "nebula keys Cart ada"),
        ],
        "nebula locks" => &[("List holders, fencing tokens and waiters", "nebula locks")],
        "nebula top" => {
            &[("Open the live view", "nebula top"), ("Print one snapshot", "nebula top --json")]
        }
        "nebula doctor" => &[
            ("Check the cluster", "nebula doctor"),
            ("Show each check and each remedy", "nebula doctor --verbose"),
            ("Check the cluster of a saved context", "nebula doctor --context production"),
            ("Accept a backlog of jobs", "nebula doctor --ignore job-overdue"),
        ],
        "nebula history" => &[
            ("List the incidents of the last day", "nebula history"),
            ("List the recent incidents of one node", "nebula history db-1 --since 15m"),
        ],
        "nebula voters" => &[
            ("Show the state of each voter", "nebula voters"),
            ("Grow the Raft group", "nebula voters add db-4 db-5"),
        ],
        "nebula voters add" => &[("Add two voters", "nebula voters add db-4 db-5")],
        "nebula voters remove" => &[("Remove two voters", "nebula voters remove db-4 db-5")],
        "nebula voters replace" => &[
            ("Replace db-3 with db-4", "nebula voters replace db-3 db-4"),
            ("Readmit a voter that lost its data directory", "nebula voters replace db-3 db-3"),
        ],
        "nebula voters recover" => &[
            ("Show the consequences", "nebula voters recover"),
            ("Recover, after stopping the lost voters", "nebula voters recover --force"),
        ],
        "nebula lock" => &[
            (
                "Wait up to five minutes for the lock",
                "nebula lock migrate --timeout 5m -- ./migrate",
            ),
            (
                "Run a cron job on only one machine",
                "nebula lock backup --no-wait --at-least 1m -- ./backup",
            ),
        ],
        "nebula drain" => &[
            ("Drain a node before maintenance", "nebula drain db-2 --timeout 2m"),
            ("Drain a whole rack", "nebula drain --on '&rack-2'"),
        ],
        "nebula resume" => &[("Return a node to service after maintenance", "nebula resume db-2")],
        "nebula forget" => &[("Forget two decommissioned nodes", "nebula forget db-3 db-4")],
        "nebula lookup" => &[("List the nodes that have a file", "nebula lookup file/7")],
        "nebula reclaim" => &[("Stop shared state from growing after crashes", "nebula reclaim")],
        "nebula context" => &[
            ("List contexts", "nebula context"),
            ("Switch to another cluster", "nebula context use production"),
        ],
        "nebula context list" => &[("List contexts", "nebula context list")],
        "nebula context add" => &[
            (
                "Save a cluster, with the secret in MACULA_COOKIE",
                "nebula context add production --realm shop --seed h1.example:9443",
            ),
            (
                "Read the secret from a file",
                "nebula context add dev --realm shop --cookie-file shop.cookie",
            ),
        ],
        "nebula context use" => &[
            ("Set the current context", "nebula context use production"),
            ("Unset the current context", "nebula context use"),
        ],
        "nebula context remove" => &[("Remove a context", "nebula context remove staging")],
        "nebula dashboard" => &[
            ("Serve the dashboard to this machine", "nebula dashboard"),
            (
                "Serve it to other machines, with an access token",
                "nebula dashboard --listen 0.0.0.0:7070",
            ),
        ],
        "nebula gateway" => &[
            (
                "Expose a method and an event type",
                "nebula gateway --expose Users.find --events Message",
            ),
            ("Expose a method as an MCP tool", "nebula gateway --tool Users.find"),
        ],
        "nebula relay" => &[
            ("Run a relay that is also a hub for leaves", "nebula relay --hub --max-leaves 5000"),
            (
                "Run a relay behind a public address",
                "nebula relay --realm shop --advertise 203.0.113.7:9443",
            ),
            (
                "Add a TCP fallback and a rate limit",
                "nebula relay --tcp 0.0.0.0:443 --max-bytes-per-second 1000000",
            ),
        ],
        "nebula bridge" => &[
            (
                "Export a service from the cluster `hq`",
                "nebula bridge hq --outer-realm world --export Stock",
            ),
            (
                "Import it into the cluster `shop`",
                "nebula bridge shop --outer-realm world --outer-seed hq.example:9444 --import Stock@hq",
            ),
        ],
        "nebula policy" | "nebula policy check" => {
            &[("Validate a policy before you roll it out", "nebula policy check policy.toml")]
        }
        "nebula cookie" => &[("Generate a cluster secret", "nebula cookie new")],
        "nebula cookie new" => &[("Generate a cluster secret", "nebula cookie new")],
        "nebula cookie fingerprint" => &[(
            "Check which secret `doctor` means",
            "nebula cookie fingerprint shop.accepted-cookie",
        )],
        "nebula ca" | "nebula ca new" => &[
            ("Create the CA of a realm", "nebula ca new --realm shop"),
            ("Create its successor", "nebula ca new --realm shop --ca next-ca"),
        ],
        "nebula cert" | "nebula cert new" => &[
            ("Issue a certificate for a node with a tag", "nebula cert new db-1 --tag db"),
            ("Issue one for an operator", "nebula cert new ops --role admin"),
            ("Issue one for a device", "nebula cert new till-7 --role leaf --valid 365d"),
        ],
        "nebula cert renew" => &[
            ("Renew a certificate", "nebula cert renew db-1"),
            ("Move a node to another CA that it trusts", "nebula cert renew db-1 --ca next-ca"),
        ],
        "nebula cert token" => {
            &[("Provision a device", "nebula cert token till-7 --seed hubs.example.org:9443")]
        }
        "nebula cert show" => &[("Check the files of a node", "nebula cert show /etc/shop/certs")],
        "nebula revoke" => &[
            ("Disconnect a stolen device", "nebula revoke till-7 --certs ops"),
            (
                "Save the revocations",
                "nebula revoke --export --certs ops > new.pem && mv new.pem revoked.pem",
            ),
        ],
        "nebula completions" => &[(
            "Install completions for fish",
            "nebula completions fish > ~/.config/fish/completions/nebula.fish",
        )],
        _ => &[],
    }
}
