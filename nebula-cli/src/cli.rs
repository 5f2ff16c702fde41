//! The commands and their options.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, Parser, Subcommand, ValueHint};
use clap_complete::{ArgValueCandidates as Names, Shell};
use macula::identity::{Cookie, Realm};

use crate::complete;
use crate::jobs::JobsCommand;

const MORE_HELP: &str = "\
Variables:
  MACULA_COOKIE  the secret of the realm, unless a context, a file or a node on this machine has it
  MACULA_SEEDS   addresses of nodes, like `--seed`
  NO_COLOR       no colours

Exit status:
  0  done
  1  the method returned an error of its own, `doctor` or `voters` found a problem, `drain` has left work, or
     `jobs` has not found or changed a job
  2  wrong usage
  3  no node was found
  4  the command failed or was interrupted, and no method has run
  5  the call failed or was interrupted, and the method ran or may have run
 75  `lock`: somebody else holds it";

/// Looks at a nebula cluster and calls its services.
#[derive(Debug, Parser)]
#[command(name = "nebula", version, after_help = MORE_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) cluster: ClusterOptions,
    /// Print JSON, as without a terminal
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print for people, as on a terminal
    #[arg(long, global = true, conflicts_with = "json")]
    pub(crate) table: bool,
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// Where the cluster is.
#[derive(Args, Debug)]
pub(crate) struct ClusterOptions {
    /// The realm of the cluster; not needed if all nodes on this machine have the same one
    #[arg(long, global = true, env = "NEBULA_REALM", value_parser = realm)]
    pub(crate) realm: Option<String>,
    /// An address of a node, if none runs on this machine
    #[arg(long = "seed", global = true, value_name = "HOST:PORT", value_parser = seed)]
    pub(crate) seeds: Vec<String>,
    /// The name of a cluster that `nebula context` keeps
    #[arg(long, global = true, env = "NEBULA_CONTEXT", value_name = "NAME")]
    #[arg(add = Names::new(complete::contexts))]
    pub(crate) context: Option<String>,
    /// The time to look for nodes: seconds, or minutes as in `2m`
    #[arg(long, global = true, value_name = "TIME", default_value = "5", value_parser = wait)]
    pub(crate) wait: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Lists the nodes, also those that were lost
    ///
    /// CPU is that of the whole machine, and the calls are those that other nodes have made in the last second. The
    /// address of a node behind a NAT is marked `(relayed)`. A lost node stays in the list for a day.
    ///
    /// A narrow terminal gets fewer columns, and long names are cut in the middle. `--json` has everything.
    Nodes {
        /// Also those that have left in order
        #[arg(long, short)]
        all: bool,
        /// Only nodes that are in the cluster now, without the lost ones; `--all` overrides it
        #[arg(long, env = "NEBULA_LIVE", value_parser = FalseyValueParser::new())]
        live: bool,
    },
    /// Lists the services and the nodes that serve them
    ///
    /// A service whose last node was lost stays in the list for a day.
    Services {
        /// Also those whose last node has left in order
        #[arg(long, short)]
        all: bool,
        /// Only services that a node serves now; `--all` overrides it
        #[arg(long, env = "NEBULA_LIVE", value_parser = FalseyValueParser::new())]
        live: bool,
    },
    /// Shows which node serves which method
    ///
    /// With more than 16 nodes, it lists the nodes of each service instead of drawing a map.
    Routes {
        /// Show changes as they happen
        #[arg(long, short)]
        watch: bool,
    },
    /// Shows the methods of a service with their arguments
    Describe {
        /// The name of the service
        #[arg(add = Names::new(complete::services))]
        service: String,
    },
    /// Shows which nodes a call would go to, and why not to the others
    Why {
        /// The service and the method, such as `Users.find`
        #[arg(value_parser = method, add = Names::new(complete::methods))]
        method: MethodName,
        /// Exit with 0 instead of 4 if no node serves the method
        #[arg(long, env = "NEBULA_WHY_EXIT_ZERO", value_parser = FalseyValueParser::new())]
        exit_zero: bool,
    },
    /// Calls a method
    ///
    /// Each argument is JSON or text. A stream is printed as a line for each item. The program of the node that answers
    /// needs the Cargo feature `json`.
    Call(CallCommand),
    /// Follows events, or lists their types
    Events {
        /// The name of the type, such as `Message`
        #[arg(add = Names::new(complete::events))]
        name: Option<String>,
        /// Only events with this key, or whose key matches this pattern, such as `sensors.*`
        #[arg(long, requires = "name")]
        key: Option<String>,
    },
    /// Counts the stored jobs, or lists, repeats, holds and deletes them
    ///
    /// It asks a node that runs them, and needs no access to their database.
    Jobs(JobsCommand),
    /// Lists the busiest objects of a keyed service, and their nodes
    ///
    /// The calls are those of the last 10 to 20 seconds. LOAD is the number of calls that run or wait now.
    Keys(KeysCommand),
    /// Lists the locks and singletons with the nodes that hold them
    Leaders,
    /// Shows the load, the calls and the errors of all nodes, refreshed each second
    ///
    /// Arrow keys choose a node and the column to sort by. Enter shows the busiest methods and objects of the node and its last
    /// failed calls.
    Top,
    /// Looks for problems, and says how to solve them
    Doctor,
    /// Lists what has happened: nodes that came and went, singletons that moved, refusals, overloads
    History {
        /// Only what is about this node or service
        #[arg(add = Names::new(complete::nodes))]
        about: Option<String>,
        /// Only the last seconds, or minutes or hours as in `15m` and `2h`
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = time)]
        since: Duration,
    },
    /// Shows the voters that grant the locks, or changes them
    Voters {
        #[command(subcommand)]
        command: Option<VotersCommand>,
    },
    /// Runs a command while it holds a lock, and ends with its status
    Lock(LockCommand),
    /// Takes a node out of use: its calls and singletons go to other nodes
    Drain(DrainCommand),
    /// Puts a drained node back into use
    Resume {
        /// The name or the id of the node
        #[arg(add = Names::new(complete::nodes))]
        node: String,
    },
    /// Says that lost nodes are not expected back
    Forget {
        /// Their names
        #[arg(required = true, add = Names::new(complete::lost_nodes))]
        nodes: Vec<String>,
    },
    /// Keeps realm, seeds and cookie of clusters by name
    Context {
        #[command(subcommand)]
        command: Option<ContextCommand>,
    },
    /// Serves a page with the state of the cluster
    ///
    /// At the top are the problems that `doctor` finds. Charts show failed calls, calls, p99, CPU and the number of nodes
    /// for up to four hours, also from before the page was opened; a dashed line marks a lost node. Below them are what
    /// has happened, nodes, services (those with a problem first), failed calls by cause, voters, busy methods, locks and
    /// events. A red bar says when the figures are old.
    ///
    /// A click on a node, a service or a type of events opens its page, whose address, such as `#/service/Users`, can be
    /// passed on. `/` searches everything, also addresses and machines, and Escape goes back.
    ///
    /// By default only this machine reaches the page, as `127.0.0.1` or `localhost`.
    Dashboard(DashboardCommand),
    /// Offers methods and events over HTTP
    Gateway(GatewayCommand),
    /// Runs a relay for nodes behind NATs and firewalls
    Relay(RelayCommand),
    /// Runs a bridge to other clusters
    ///
    /// It joins this cluster, and an outer realm that only bridges join. The cookie of that realm is in
    /// NEBULA_OUTER_COOKIE or `--outer-cookie-file`. Nothing crosses that is not named.
    Bridge(Box<crate::bridge::BridgeCommand>),
    /// Manages cookies, the secrets that the nodes of a realm share
    Cookie {
        #[command(subcommand)]
        command: CookieCommand,
    },
    /// Prints a completion script for a shell
    ///
    /// It completes commands, services, methods and nodes. In bash, run `source <(nebula completions bash)`.
    Completions {
        /// The shell
        shell: Shell,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CallCommand {
    /// The service and the method, such as `Users.find`
    #[arg(value_parser = method, add = Names::new(complete::methods))]
    pub(crate) method: MethodName,
    /// The arguments: `id=42` by name, `42` by position, or all of them as JSON
    pub(crate) arguments: Vec<String>,
    /// The timeout, in seconds
    #[arg(long, value_name = "SECONDS")]
    pub(crate) timeout: Option<f64>,
    /// Call only nodes that match this selector, such as `&db`
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) on: Option<nebula::Selector>,
    /// The key of the object, if the service is keyed
    #[arg(long, conflicts_with = "on")]
    pub(crate) key: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct KeysCommand {
    /// The name of the service
    #[arg(add = Names::new(complete::services))]
    pub(crate) service: String,
    /// Only the object of this key
    pub(crate) key: Option<String>,
    /// The number of objects to list, up to 1000
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) most: u32,
}

#[derive(Debug, Subcommand)]
pub(crate) enum VotersCommand {
    /// Gives a vote to nodes on which a voter was started
    Add {
        /// Their names
        #[arg(required = true, add = Names::new(complete::voters))]
        nodes: Vec<String>,
    },
    /// Takes the vote from nodes
    Remove {
        /// Their names
        #[arg(required = true, add = Names::new(complete::voters))]
        nodes: Vec<String>,
    },
    /// Lets one node vote in the place of another
    Replace {
        /// The voter that goes
        #[arg(add = Names::new(complete::voters))]
        old: String,
        /// The node on which a voter was started; the same name if a voter has lost its directory
        #[arg(add = Names::new(complete::voters))]
        new: String,
    },
    /// Goes on with the voters that are left, when most are lost for good
    Recover {
        /// Do it; without this, it only says what would happen
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct LockCommand {
    /// The name of the lock
    pub(crate) name: String,
    /// Do not wait if somebody holds it
    #[arg(long, short, conflicts_with = "timeout")]
    pub(crate) no_wait: bool,
    /// Wait no longer than these seconds, or minutes or hours as in `15m` and `2h`
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) timeout: Option<Duration>,
    /// Hold it for this time even if the command ends sooner, so that a machine whose cron is late does not run it again
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) at_least: Option<Duration>,
    /// The command; it finds the fencing token in NEBULA_LOCK_TOKEN
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct DrainCommand {
    /// The name or the id of the node
    #[arg(add = Names::new(complete::nodes))]
    pub(crate) node: String,
    /// The timeout for running calls: seconds, or minutes as in `15m`
    #[arg(long, value_name = "TIME", default_value = "30", value_parser = time)]
    pub(crate) timeout: Duration,
    /// Also if no other node serves one of its services
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Lists the contexts
    List,
    /// Keeps `--realm`, `--seed` and MACULA_COOKIE under a name, or replaces what it has
    Add {
        /// The name, such as `production`
        #[arg(value_parser = context_name)]
        name: String,
        /// A file with the cookie, in place of MACULA_COOKIE
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        cookie_file: Option<PathBuf>,
    },
    /// Chooses the context for commands that name no cluster
    Use {
        /// Its name; without one, commands look for nodes on this machine again
        #[arg(add = Names::new(complete::contexts))]
        name: Option<String>,
    },
    /// Removes a context with its cookie
    Remove {
        /// Its name
        #[arg(add = Names::new(complete::contexts))]
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct DashboardCommand {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7070")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// The token that browsers need if they may be on other machines; a random one unless set
    #[arg(long, env = "NEBULA_TOKEN", hide_env_values = true, value_parser = token)]
    pub(crate) token: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct GatewayCommand {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// A method to offer, such as `Users.find`
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    #[arg(add = Names::new(complete::methods))]
    pub(crate) expose: Vec<MethodName>,
    /// A type of events to offer, such as `Message`
    #[arg(long, value_name = "NAME")]
    pub(crate) events: Vec<String>,
    /// A method to offer to AI agents, as a tool of MCP at `/mcp`
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    #[arg(add = Names::new(complete::methods))]
    pub(crate) tool: Vec<MethodName>,
    /// A site whose pages may use the gateway, such as `https://shop.example`
    #[arg(long, value_name = "URL")]
    pub(crate) origin: Vec<String>,
    /// Do not compress responses with gzip
    #[arg(long, env = "NEBULA_NO_COMPRESSION", value_parser = FalseyValueParser::new())]
    pub(crate) no_compression: bool,
    /// Let everybody who reaches the address call these methods. Needed unless it is of this machine only
    #[arg(long)]
    pub(crate) public: bool,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

#[derive(Args, Debug)]
pub(crate) struct RelayCommand {
    /// The UDP address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:9443")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// The address at which all nodes reach it, if that is another one
    #[arg(long, value_name = "IP:PORT", value_parser = macula::parse_advertise)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Also listen for TCP at this address, such as 0.0.0.0:443, for nodes in networks without UDP
    #[arg(long, value_name = "IP:PORT", value_parser = macula::parse_listen)]
    pub(crate) tcp: Option<SocketAddr>,
    /// The most bytes per second that it passes on for one node
    #[arg(long, value_name = "BYTES")]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

/// The node of a command that stays in the cluster.
#[derive(Args, Debug)]
pub(crate) struct NodeOptions {
    /// The name of the node
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The file with the key of the node, which is created if it does not exist
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) identity: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CookieCommand {
    /// Prints a new random cookie
    New,
}

/// Maximum duration that an option accepts.
const MAX_TIME: Duration = Duration::from_secs(366 * 24 * 3600);

/// The names of a service and of its method.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MethodName {
    pub(crate) service: String,
    pub(crate) method: String,
}

fn method(text: &str) -> Result<MethodName, &'static str> {
    // The name of a service may contain dots.
    match text.rsplit_once('.') {
        Some((service, method)) if !service.is_empty() && !method.is_empty() => {
            Ok(MethodName { service: service.to_owned(), method: method.to_owned() })
        }
        _ => Err("write the service and the method, such as `Users.find`"),
    }
}

/// Parses a token, which must need no encoding in a URL or an HTTP cookie.
fn token(text: &str) -> Result<String, &'static str> {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
        true => Ok(text.to_owned()),
        false => Err("a token has letters, digits and `-._~` only"),
    }
}

pub(crate) fn realm(text: &str) -> Result<String, String> {
    Realm::new(text, Cookie::generate()).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

pub(crate) fn seed(text: &str) -> Result<String, String> {
    macula::check_seed(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Validates a context name, which is also used as a file name.
pub(crate) fn context_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let begins_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    match begins_well && text.len() <= 64 && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(
            "the name of a context has up to 64 letters, digits and `-_.`, and begins with a letter or digit",
        ),
    }
}

/// Like [`time`], but accepts any whole number of seconds, as 0.1.0-beta did.
fn wait(text: &str) -> Result<Duration, &'static str> {
    text.parse().map(Duration::from_secs).or_else(|_| time(text))
}

/// Parses seconds, or a number with a unit.
fn time(text: &str) -> Result<Duration, &'static str> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let seconds = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        _ => f64::NAN,
    };
    let time =
        number.trim().parse().map(|number: f64| Duration::try_from_secs_f64(number * seconds));
    let time = time.ok().and_then(Result::ok).filter(|time| *time <= MAX_TIME);
    time.ok_or("write seconds, or a time up to a year such as `15m` or `2h`")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn options_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn address_is_refused_with_a_remedy_when_it_has_no_ip() {
        for (command, flag, text, remedy) in [
            ("relay", "--listen", ":7100", "`0.0.0.0:7100`"),
            ("relay", "--advertise", "relay.example.net:7100", "names are not looked up"),
            ("gateway", "--listen", "8000", "`127.0.0.1:8000`"),
            ("dashboard", "--listen", "localhost:3000", "`127.0.0.1:3000`"),
        ] {
            let error = Cli::command().try_get_matches_from(["nebula", command, flag, text]);
            let error = error.unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn method_is_what_follows_the_last_dot() {
        let find = |service: &str| MethodName { service: service.into(), method: "find".into() };
        assert_eq!(method("Users.find"), Ok(find("Users")));
        assert_eq!(method("shop.Users.find"), Ok(find("shop.Users")));
        assert!(token("a-B.7_~").is_ok() && token("a&b").is_err() && token("é").is_err());
        assert!(method("find").is_err() && method("Users.").is_err() && method(".find").is_err());
    }

    #[test]
    fn time_has_seconds_unless_it_has_a_unit() {
        let times = ["90", "1.5m", "90 s", "90000ms"].map(time);
        assert_eq!(times, [Ok(Duration::from_secs(90)); 4]);
        assert!(
            ["", "-1", "m", "1e3", "inf", "5 weeks", "999d"].iter().all(|text| time(text).is_err())
        );
    }

    #[test]
    fn context_name_cannot_name_another_directory() {
        assert!(context_name("prod-eu.1").is_ok());
        assert!(
            ["", "..", "../a", "a/b", ".a", "-a"].iter().all(|name| context_name(name).is_err())
        );
    }
}
