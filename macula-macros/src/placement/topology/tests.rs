use macula_selector::{closest, suggestion};

use super::*;

const TWO: &str = "db-1@h1 db eu\nweb@h2 web\n";

fn module_of(compact: &str) -> (String, String) {
    let declared = syn::parse_str("pub(super) mod cluster = \"n.toml\"").unwrap();
    let mut errors = CompileErrors::default();
    let known = decode_nodes(compact);
    let module = module(&quote!(::nebula), &declared, Some(&known), &mut errors);
    let file = syn::parse2(module.clone()).unwrap_or_else(|error| panic!("{error}: {module}"));
    (prettyplease::unparse(&file), errors.into_tokens().to_string())
}

#[test]
fn the_module_has_the_names_of_the_file() {
    let (text, errors) = module_of(TWO);
    assert_eq!(errors, "");
    for line in [
        "/// The nodes declared in `n.toml`, loaded at compile time.",
        "pub(super) mod cluster {",
        "/// The tag `db`, set on `db-1@h1`.",
        "pub const DB: ::nebula::nodes::Tag = ::nebula::nodes::Tag::new(\"db\");",
        "/// The node `db-1@h1`, with the tags `db`, `eu`.",
        "pub const DB_1: ::nebula::nodes::NodeName = ::nebula::nodes::NodeName::new(",
        "\"db-1\",",
        "pub const WEB_H2: ::nebula::nodes::NodeName = ::nebula::nodes::NodeName::new(",
        "/// The node `web@h2`, with the tag `web`.",
        "pub(crate) use sel;",
    ] {
        assert!(text.lines().any(|written| written.trim() == line), "{line} is not in\n{text}");
    }
    assert!(text.contains("::core::concat!(::core::env!(\"CARGO_MANIFEST_DIR\"), \"/n.toml\")"));
}

#[test]
fn names_that_share_a_constant_are_rejected() {
    let (_, errors) = module_of("a-1@h x.y\na.1 x-y\n");
    assert!(errors.contains("`n.toml`: the tags `x-y` and `x.y` both map to the constant `X_Y`"));
    assert!(errors.contains("`n.toml`: the nodes `a-1` and `a.1` both map to the constant `A_1`"));
}

#[test]
fn a_name_of_several_nodes_lists_them() {
    let (text, errors) = module_of("db@h1 a\ndb@h2\n");
    assert_eq!(errors, "");
    assert!(text.contains("/// The nodes `db@h1`, `db@h2`."), "{text}");
    assert!(text.contains("/// The node `db@h2`, which has no tags."), "{text}");
    let many: String = (0..25).map(|number| format!("db@h{number} a\n")).collect();
    let (text, _) = module_of(&many);
    assert!(text.contains("`db@h4` and 5 more."), "{text}");
}

fn declared(source: &str) -> Result<(String, String), String> {
    let read = syn::parse_str::<TopologyInput>(source).map_err(|error| error.to_string())?;
    Ok((read.name.to_string(), read.path.value()))
}

#[test]
fn the_forms_are_read() {
    let is = |name: &str, path: &str| Ok((name.to_owned(), path.to_owned()));
    assert_eq!(declared("\"n.toml\""), is("topology", "n.toml"));
    assert_eq!(declared("mod c = \"n.toml\""), is("c", "n.toml"));
    assert_eq!(declared("/** Doc. */ #[cfg(test)] pub mod c = \"n.toml\";"), is("c", "n.toml"));
    for bad in ["", "mod c", "mod = \"x\"", "c = \"x\"", "mod c = x", "\"a\" \"b\""] {
        assert!(declared(bad).is_err(), "{bad}");
    }
    assert!(declared("mod c: \"x\"").unwrap_err().contains("expected `topology!(mod cluster = "));
}

#[test]
fn a_file_that_cannot_be_read_leaves_an_empty_module() {
    let text = expand(quote!(pub mod cluster = "no/such.toml")).to_string();
    assert!(text.contains("file `no/such.toml` not found; the path is relative to"), "{text}");
    assert!(text.contains("pub mod cluster") && !text.contains("include_bytes"), "{text}");
    // The path exists, but is a directory.
    let text = expand(quote!("src")).to_string();
    assert!(text.contains("cannot read `src`: "), "{text}");
    let text = expand(quote!("Cargo.toml")).to_string();
    assert!(
        text.contains("`Cargo.toml`, line ") && text.contains(": unknown key `dependencies`"),
        "{text}"
    );
    for path in ["/etc/nodes.toml", "\\nodes.toml"] {
        let text = expand(quote!(#path)).to_string();
        assert!(text.contains("an absolute path is specific to one machine"), "{text}");
    }
    let text = expand(quote!(crate = my::nebula; "src")).to_string();
    assert!(text.contains("expected an absolute path"), "{text}");
}

#[test]
fn the_generated_sel_knows_the_nodes() {
    let of = |source: &str| {
        let tokens: TokenStream = source.parse().unwrap();
        sel(quote!([::nebula] #TWO #tokens)).to_string()
    };
    assert_eq!(
        of("&db !@web"),
        crate::placement::sel::expand("&db !@web".parse().unwrap()).to_string()
    );
    assert!(of("&webb").contains("did you mean `web`?"));
    assert!(of("&db &web").contains("no configured node matches `&db &web`"));
}

fn four() -> NodeTags {
    let text = "full@host4 db search storage\nnebula@host1 db\nsearch@host3 db search\n\
                storage@host2 storage\n";
    let known = decode_nodes(text);
    assert_eq!(encode_nodes(&known), text);
    known
}

fn faults(source: &str) -> Vec<String> {
    match parse_checked_selector(&four(), source.parse().unwrap()) {
        Ok(_) => Vec::new(),
        Err(faults) => faults.into_iter().map(|fault| fault.to_string()).collect(),
    }
}

#[test]
fn known_selectors_pass() {
    for source in ["&db", "@nebula", "@\"nebula@host1\"", "*", "!&search", "!@nebula &db"] {
        assert_eq!(faults(source), [""; 0], "{source}");
    }
}

#[test]
fn unknown_names_are_reported_with_suggestions() {
    let tags = "(tags: `db`, `search`, `storage`)";
    let nodes = "(nodes: `full@host4`, `nebula@host1`, `search@host3`, `storage@host2`)";
    let serach = format!("no configured node has the tag `serach`, did you mean `search`? {tags}");
    let cache = format!("no configured node has the tag `cache` {tags}");
    let nebul = format!("no configured node is named `nebul`, did you mean `nebula`? {nodes}");
    assert_eq!(faults("&db &serach"), [serach.as_str()]);
    assert_eq!(faults("!&cache | (&serach !@nebul)"), [cache, serach, nebul]);
    assert_eq!(
        faults("@\"full@host9\""),
        [format!("no configured node is named `full@host9`, did you mean `full@host4`? {nodes}")]
    );
}

#[test]
fn selectors_that_match_no_node_are_rejected() {
    for source in ["&db !&db", "@nebula &search", "!*"] {
        assert_eq!(faults(source), [format!("no configured node matches `{source}`")]);
    }
    let none =
        parse_checked_selector(&NodeTags::new(), "&db".parse().unwrap()).unwrap_err().to_string();
    assert_eq!(none, "no configured node has the tag `db` (tags: none are configured)");
}

#[test]
fn closest_name_is_suggested() {
    let offered = |word| closest(word, ["cache", "cached", "db", "web"].into_iter());
    assert_eq!(offered("cahce").as_deref(), Some("cache"));
    assert_eq!(offered("caches").as_deref(), Some("cache"));
    assert_eq!(offered("dc").as_deref(), Some("db"));
    assert_eq!(offered("xy"), None);
    assert_eq!(offered("storage"), None);
}

#[test]
fn long_lists_are_truncated() {
    let known: Vec<_> = (10..40).map(|number| number.to_string()).collect();
    let text = suggestion("x", "tags", &known);
    assert!(text.starts_with(" (tags: `10`, `11`, ") && text.ends_with("`29`, 10 more)"));
}

fn read(text: &str) -> Result<NodeTags, String> {
    from_toml(text).map_err(|error| error.to_string())
}

/// The expected result for a corpus entry: the nodes with their tags, one line each, or the error
/// message.
enum Expected<'a> {
    Nodes(&'a str),
    Fault(&'a str),
}

fn corpus() -> Vec<(&'static str, Expected<'static>)> {
    let all = include_str!("../../../testdata/topologies.txt");
    let cases = all.split("=====\n").skip(1).map(|case| {
        let (text, outcome) = case.split_once("-----\n").expect(case);
        let expected = match outcome.strip_prefix("refused: ") {
            Some(words) => Expected::Fault(words.trim_end()),
            None => Expected::Nodes(outcome),
        };
        (text, expected)
    });
    cases.collect()
}

#[test]
fn accepts_and_rejects_the_same_input_as_the_library() {
    let corpus = corpus();
    assert!(corpus.len() > 20);
    for (text, expected) in corpus {
        match (read(text), expected) {
            (Ok(known), Expected::Nodes(nodes)) => {
                assert_eq!(encode_nodes(&known), nodes, "{text}")
            }
            (Err(fault), Expected::Fault(words)) => assert_eq!(fault, words, "{text}"),
            (Ok(known), Expected::Fault(words)) => panic!("{words}\n{text}\n{known:?}"),
            (Err(fault), Expected::Nodes(_)) => panic!("{fault}\n{text}"),
        }
    }
}

#[test]
fn the_size_is_bounded() {
    let large = format!("[nodes]\n#{}", "x".repeat(1 << 20));
    assert_eq!(read(&large).unwrap_err(), "a topology must be at most 1 MiB");
}
