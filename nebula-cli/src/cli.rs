//! The commands and their options.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueHint};
use clap_complete::Shell;

const STATUSES: &str = "\
Exit status:
  0  done
  1  the method returned an error of its own, or `doctor` found a problem
  2  wrong usage
  3  no node was found
  4  the command failed or was interrupted, and no method has run
  5  the call failed or was interrupted, and the method ran or may have run";

/// Looks at a nebula cluster and calls its services.
#[derive(Debug, Parser)]
#[command(name = "nebula", version, after_help = STATUSES)]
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
    pub(crate) command: Command,
}

/// Where the cluster is.
#[derive(Args, Debug)]
pub(crate) struct ClusterOptions {
    /// The realm of the cluster; not needed if all nodes on this machine have the same one
    #[arg(long, global = true, env = "NEBULA_REALM")]
    pub(crate) realm: Option<String>,
    /// An address of a node, if none runs on this machine
    #[arg(long = "seed", global = true, value_name = "HOST:PORT")]
    pub(crate) seeds: Vec<String>,
    /// The time to look for nodes, in seconds
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 5)]
    pub(crate) wait: u64,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the nodes
    Nodes,
    /// Lists the services and the nodes that serve them
    Services,
    /// Shows which node serves which method
    Routes {
        /// Show changes as they happen
        #[arg(long, short)]
        watch: bool,
    },
    /// Shows the methods of a service with their arguments
    Describe {
        /// The name of the service
        service: String,
    },
    /// Shows which nodes a call would go to, and why not to the others
    Why {
        /// The service and the method, such as `Users.find`
        #[arg(value_parser = method)]
        method: MethodName,
    },
    /// Calls a method
    Call(Call),
    /// Follows events, or lists their types
    Events {
        /// The name of the type, such as `Message`
        name: Option<String>,
        /// Only events with this key, or whose key matches this pattern, such as `sensors.*`
        #[arg(long, requires = "name")]
        key: Option<String>,
    },
    /// Lists the locks and singletons with the nodes that hold them
    Leaders,
    /// Shows the load, the calls and the errors of all nodes, refreshed each second
    Top,
    /// Looks for problems, and says how to solve them
    Doctor,
    /// Serves a page with the state of the cluster
    Dashboard(Dashboard),
    /// Offers methods and events over HTTP
    Gateway(Gateway),
    /// Runs a relay for nodes behind NATs and firewalls
    Relay(Relay),
    /// Manages cookies, the secrets that the nodes of a realm share
    Cookie {
        #[command(subcommand)]
        command: CookieCommand,
    },
    /// Prints a completion script for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Call {
    /// The service and the method, such as `Users.find`
    #[arg(value_parser = method)]
    pub(crate) method: MethodName,
    /// The arguments: `id=42` by name, `42` by position, or all of them as JSON
    pub(crate) arguments: Vec<String>,
    /// The timeout, in seconds
    #[arg(long, value_name = "SECONDS")]
    pub(crate) timeout: Option<f64>,
    /// Call only nodes that match this selector, such as `&db`
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) on: Option<nebula::Selector>,
}

#[derive(Args, Debug)]
pub(crate) struct Dashboard {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7070")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// The token that browsers need if they may be on other machines; a random one unless set
    #[arg(long, env = "NEBULA_TOKEN", hide_env_values = true, value_parser = token)]
    pub(crate) token: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Gateway {
    /// The address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8080")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// A method to offer, such as `Users.find`
    #[arg(long, value_name = "SERVICE.METHOD", value_parser = method)]
    pub(crate) expose: Vec<MethodName>,
    /// A type of events to offer, such as `Message`
    #[arg(long, value_name = "NAME")]
    pub(crate) events: Vec<String>,
    /// A site whose pages may use the gateway, such as `https://shop.example`
    #[arg(long, value_name = "URL")]
    pub(crate) origin: Vec<String>,
    /// Let everybody who reaches the address call these methods. Needed unless it is of this machine only
    #[arg(long)]
    pub(crate) public: bool,
    #[command(flatten)]
    pub(crate) node: NodeOptions,
}

#[derive(Args, Debug)]
pub(crate) struct Relay {
    /// The UDP address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:9443")]
    #[arg(value_parser = macula::parse_listen)]
    pub(crate) listen: SocketAddr,
    /// The address at which all nodes reach it, if that is another one
    #[arg(long, value_name = "IP:PORT", value_parser = macula::parse_advertise)]
    pub(crate) advertise: Option<SocketAddr>,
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

/// The names of a service and of its method.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MethodName {
    pub(crate) service: String,
    pub(crate) method: String,
}

/// A token that needs no encoding in an address or a cookie.
fn token(text: &str) -> Result<String, &'static str> {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)) {
        true => Ok(text.to_owned()),
        false => Err("a token has letters, digits and `-._~` only"),
    }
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn options_are_consistent() {
        Cli::command().debug_assert();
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
}
