//! The fourth dimension: what a user configures. A run draws a few options, instead of multiplying
//! the cells by all of them.

mod coverage;
mod inventory;
pub(crate) mod plugins;
mod table;

use std::time::Duration;

use nebula::{Limits, NodeBuilder, Options, Service};
use nebula_federation::BridgeBuilder;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use self::table::GROUPS;
use crate::cells::{Cell, part_matches};
use crate::history::{History, ProviderId};
use crate::operations::annotated::Method;
use crate::workload::{Caller, Provider, Ticket, Workload};

/// A value for one of the product's options, or for a few that belong together.
pub(crate) struct DrawnOption {
    pub(crate) name: &'static str,
    /// The product's options, as the [`inventory`] names them, separated by spaces.
    sets: &'static str,
    effects: &'static [Effect],
    /// The parts of a [pattern](Cell::matches) for the cells in which the option has an effect,
    /// and in which its [`Effect::Promise`] is right.
    cells: [&'static str; 3],
    /// Whether no request may fare worse than without the option.
    pub(crate) gives_more: bool,
}

pub(crate) enum Effect {
    /// Applies to every node, once for each workload.
    Node(fn(NodeBuilder, &Workload) -> NodeBuilder),
    Provider(fn(NodeBuilder, ProviderId) -> NodeBuilder),
    Limits(fn(&mut Limits)),
    Bridge(fn(BridgeBuilder) -> BridgeBuilder),
    Service(fn(Service, &Provider) -> Service),
    /// Applies to the client of each request.
    Client(fn(Options, &Caller, Ticket) -> Options),
    /// Applies to the node of each provider, when it begins to serve.
    Serving(fn(&nebula::Node, ProviderId)),
    HedgeAfter(Duration),
    MaxInFlight(usize),
    /// Selects the method that has these attributes.
    Method(Method),
    /// Tells the checker what the option changes about the guarantees.
    Promise(fn(&mut History)),
}

impl DrawnOption {
    pub(crate) fn applies(&self, cell: Cell) -> bool {
        self.cells.iter().zip(cell.names()).all(|(part, name)| part_matches(part, name))
    }
}

pub(crate) fn all() -> impl Iterator<Item = &'static DrawnOption> + Clone {
    GROUPS.iter().copied().flatten()
}

/// Adds options that apply to all these cells, until there are `count`. Each is of another group.
pub(crate) fn draw(
    drawn: &mut Vec<&'static DrawnOption>,
    count: usize,
    cells: &[Cell],
    rng: &mut StdRng,
) {
    let mut groups = GROUPS.to_vec();
    groups.retain(|group| group.iter().all(|it| drawn.iter().all(|other| other.name != it.name)));
    groups.shuffle(rng);

    for group in groups {
        let applies = |option: &&DrawnOption| cells.iter().all(|cell| option.applies(*cell));
        let candidates = Vec::from_iter(group.iter().filter(applies));
        drawn.extend(candidates.choose(rng).copied());
    }
    drawn.truncate(count);
}

impl Workload {
    pub(crate) fn effects(&self) -> impl Iterator<Item = &'static Effect> {
        self.options.iter().flat_map(|option| option.effects)
    }
}

impl Provider {
    pub(crate) fn prepare(&self, node: &nebula::Node) {
        for effect in self.workload.effects() {
            if let Effect::Serving(apply) = effect {
                apply(node, self.id);
            }
        }
    }

    /// Applies the options of the run to the operation's service.
    pub(crate) fn configure(&self, service: Service) -> Service {
        self.workload.effects().fold(service, |service, effect| match effect {
            Effect::Service(apply) => apply(service, self),
            _ => service,
        })
    }
}

impl Caller {
    /// Applies the options of the run to the client of a request.
    pub(crate) fn configure(&self, options: Options, ticket: Ticket) -> Options {
        self.workload.effects().fold(options, |options, effect| match effect {
            Effect::Client(apply) => apply(options, self, ticket),
            _ => options,
        })
    }
}

#[test]
fn each_option_has_a_valid_pattern() {
    all().for_each(|option| crate::cells::validate(&option.cells.join("/")));
}
