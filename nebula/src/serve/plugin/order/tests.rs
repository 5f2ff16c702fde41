use std::borrow::Cow;

use proptest::prelude::*;

use super::*;

/// Converts names to indexes. Each line has a name, and the names that it depends on.
fn numbered(lines: &[(&str, &str)]) -> Vec<Vec<usize>> {
    let at = |name: &str| lines.iter().position(|(own, _)| *own == name).unwrap();
    lines.iter().map(|(_, below)| below.split_whitespace().map(at).collect()).collect()
}

/// ORD-1: a plugin is placed before its dependencies, does not depend on itself, and occurs once.
#[test]
fn sort_places_each_plugin_before_its_dependencies() {
    let libraries = [
        ("des_system_lib", "std synopsys std_cell_lib des_system_lib dw02 dw01 ramlib ieee"),
        ("dw01", "ieee dw01 dware gtech"),
        ("dw02", "ieee dw02 dware"),
        ("dw03", "std synopsys dware dw03 dw02 dw01 ieee gtech"),
        ("dw04", "dw04 ieee dw01 dware gtech"),
        ("dw05", "dw05 ieee dware"),
        ("dw06", "dw06 ieee dware"),
        ("dw07", "ieee dware"),
        ("dware", "ieee dware"),
        ("gtech", "ieee gtech"),
        ("ramlib", "std ieee"),
        ("std_cell_lib", "ieee std_cell_lib"),
        ("synopsys", ""),
        ("ieee", ""),
        ("std", ""),
    ];
    let below = numbered(&libraries);
    let sorted = sort(&below).unwrap();
    let place = |at: usize| sorted.iter().position(|other| *other == at).unwrap();
    assert_eq!(sorted.len(), libraries.len());
    for (at, needs) in below.iter().enumerate() {
        for need in needs.iter().filter(|need| **need != at) {
            assert!(
                place(at) < place(*need),
                "{} is below {}",
                libraries[at].0,
                libraries[*need].0
            );
        }
    }
}

/// ORD-2 and ORD-16: the error contains the members of the cycle, and no others.
#[test]
fn sort_reports_the_path_of_the_shortest_cycle() {
    let below = numbered(&[("a", "b"), ("b", "c d"), ("c", "b"), ("d", "")]);
    assert_eq!(sort(&below), Err(vec![1, 2, 1]));
    let below = numbered(&[("a", "b"), ("b", "c"), ("c", "a x"), ("x", "y"), ("y", "x")]);
    assert_eq!(sort(&below), Err(vec![3, 4, 3]), "the shorter of two cycles");
}

#[test]
fn sort_keeps_the_listed_order_of_independent_plugins() {
    assert_eq!(sort(&vec![vec![]; 5]), Ok(vec![0, 1, 2, 3, 4]));
    // Plugin 1 depends on plugin 0. The independent plugin 2 stays last.
    assert_eq!(sort(&[vec![], vec![0], vec![]]), Ok(vec![1, 0, 2]));
}

proptest! {
    #[test]
    fn sort_respects_every_dependency_or_reports_a_cycle(
        size in 1..24_usize,
        edges in prop::collection::vec((0..24_usize, 0..24_usize), 0..60),
    ) {
        let mut below = vec![Vec::new(); size];
        for (from, to) in edges {
            below[from % size].push(to % size);
        }
        match sort(&below) {
            Ok(sorted) => {
                let mut all = sorted.clone();
                all.sort_unstable();
                prop_assert_eq!(all, (0..size).collect::<Vec<_>>());
                for (place, at) in sorted.iter().enumerate() {
                    let earlier = &sorted[..place];
                    prop_assert!(below[*at].iter().all(|need| need == at || !earlier.contains(need)));
                }
                prop_assert_eq!(Ok(sorted), sort(&below));
            }
            Err(path) => {
                prop_assert!(path.len() > 2 && path.first() == path.last());
                prop_assert!(path.windows(2).all(|step| below[step[0]].contains(&step[1])));
            }
        }
    }
}

macro_rules! plugins {
    ($($name:ident: $order:expr;)*) => {$(
        #[derive(Default)]
        struct $name;
        impl Plugin for $name {
            fn order(&self) -> Order {
                $order
            }
        }
    )*};
}

plugins! {
    Lowest: Order::new();
    Left: Order::new().after::<Lowest>();
    Right: Order::new().after::<Lowest>();
    Top: Order::new().after::<Left>().after::<Right>();
    Maybe: Order::new().after_optional::<Alone>();
    Alone: Order::new();
    Strict: Order::new().after_listed::<Alone>();
    First: Order::new().group("g");
    Second: Order::new().group("g");
    Third: Order::new().group("g");
    Yin: Order::new().after::<Yang>();
    Yang: Order::new().after::<Yin>();
}

fn names(listed: &[Arc<dyn ErasedPlugin>]) -> Result<Vec<String>, OrderError> {
    let resolved = resolve(listed, &[])?;
    Ok(resolved.iter().map(|plugin| plugin.name().into_owned()).collect())
}

fn ok(listed: &[Arc<dyn ErasedPlugin>]) -> Vec<String> {
    names(listed).unwrap()
}

/// ORD-4, ORD-6 and ORD-13: transitive dependencies are added once, after all plugins that need
/// them.
#[test]
fn resolve_adds_transitive_dependencies_once() {
    assert_eq!(ok(&[Arc::new(Top)]), ["Top", "Left", "Right", "Lowest"]);
    assert_eq!(ok(&[Arc::new(Lowest), Arc::new(Right)]), ["Right", "Lowest"]);
}

/// ORD-7 to ORD-9: an optional dependency is not added, but is respected if it is listed.
#[test]
fn resolve_orders_optional_dependencies_without_adding_them() {
    assert_eq!(ok(&[Arc::new(Maybe)]), ["Maybe"]);
    assert_eq!(ok(&[Arc::new(Alone), Arc::new(Maybe)]), ["Maybe", "Alone"]);
}

/// ORD-10: the error names the plugin and its missing dependency.
#[test]
fn resolve_rejects_a_missing_required_plugin() {
    let refused = names(&[Arc::new(Strict)]).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "plugin `Strict` depends on `Alone`, which the service does not have; add it with \
         `.plugin(..)`"
    );
    assert_eq!(ok(&[Arc::new(Alone), Arc::new(Strict)]), ["Strict", "Alone"]);
}

/// The last listed plugin of a group is the outermost, regardless of the plugins between them.
#[test]
fn resolve_reverses_the_listed_order_within_a_group() {
    let listed: [Arc<dyn ErasedPlugin>; 4] =
        [Arc::new(First), Arc::new(Alone), Arc::new(Second), Arc::new(Third)];
    assert_eq!(ok(&listed), ["Alone", "Third", "Second", "First"]);
}

#[test]
fn resolve_rejects_cycles_duplicates_and_too_many_plugins() {
    let circle = names(&[Arc::new(Yin)]).unwrap_err().to_string();
    assert_eq!(circle, "plugin dependency cycle: Yin -> Yang -> Yin");
    let twice = names(&[Arc::new(Alone), Arc::new(Alone)]).unwrap_err();
    assert_eq!(twice, OrderError::Twice("Alone".into()));
    struct Numbered(usize);
    impl Plugin for Numbered {
        fn name(&self) -> Cow<'static, str> {
            self.0.to_string().into()
        }
    }
    let many = |count| -> Vec<Arc<dyn ErasedPlugin>> {
        (0..count).map(|at| Arc::new(Numbered(at)) as _).collect()
    };
    assert_eq!(ok(&many(MAX_PLUGINS)).len(), MAX_PLUGINS);
    assert_eq!(names(&many(MAX_PLUGINS + 1)), Err(OrderError::TooMany(MAX_PLUGINS + 1)));
}
