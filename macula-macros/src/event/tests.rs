use super::*;

/// The formatted expansion.
fn expanded(args: &str, item: &str) -> String {
    let tokens = expand(args.parse().unwrap(), item.parse().unwrap());
    match syn::parse2(tokens.clone()) {
        Ok(file) => prettyplease::unparse(&file),
        Err(error) => panic!("{error} in {tokens}"),
    }
}

/// Returns the error messages.
fn error_messages(args: &str, item: &str) -> Vec<String> {
    let tokens = expand(args.parse().unwrap(), item.parse().unwrap());
    let file: syn::File = syn::parse2(tokens).unwrap();
    let macros = file.items.iter().filter_map(|item| match item {
        Item::Macro(item) => syn::parse2::<LitStr>(item.mac.tokens.clone()).ok(),
        _ => None,
    });
    macros.map(|message| message.value()).collect()
}

const MESSAGE: &str = "pub struct Message { pub room: String, pub from: u64 }";

#[test]
fn event_implements_both_traits_when_it_has_a_key() {
    let text = expanded(
        "key = room, keep_last",
        "/// Someone wrote.
        #[derive(Clone, Serialize, Deserialize)]
        #[cfg(unix)]
        pub struct Message { #[serde(default)] pub room: String, pub from: u64 }",
    );
    let expected = r#"/// Someone wrote.
#[derive(Clone, Serialize, Deserialize)]
#[cfg(unix)]
pub struct Message {
    #[serde(default)]
    pub room: String,
    pub from: u64,
}
#[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
#[allow(deprecated, unused_qualifications)]
const _: () = {
    #[automatically_derived]
    impl ::nebula::pubsub::Event for Message {
        const INFO: ::nebula::pubsub::EventInfo = ::nebula::pubsub::EventInfo::new(
                "Message",
                1u32,
            )
            .key("room")
            .keep_last();
        type Key = String;
        fn key(&self) -> &String {
            &self.room
        }
        ::nebula::__private::event_schema!();
    }
    #[automatically_derived]
    impl ::nebula::pubsub::KeyedEvent for Message
    where
        for<'a> Self: ::nebula::pubsub::Event,
    {}
};
"#;
    assert_eq!(text, expected);
}

#[test]
fn event_has_no_key_when_none_is_named() {
    let text = expanded(
        "name = \"orders\", version = 2, idempotent, crate = \"my::neb\"",
        "enum r#type { A, B(u8) }",
    );
    let text = text.split_whitespace().collect::<String>();
    for part in [
        "implmy::neb::pubsub::Eventforr#type{",
        "my::neb::pubsub::EventInfo::new(\"orders\",2u32,).idempotent();",
        "typeKey=my::neb::pubsub::NoKey;",
        "fnkey(&self)->&my::neb::pubsub::NoKey{&my::neb::pubsub::NoKey}",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert!(!text.contains("KeyedEvent") && !text.contains("::nebula"), "{text}");
    assert!(expanded("", "struct r#type;").contains("\"type\""));
}

#[test]
fn key_is_a_field_when_it_has_a_number_or_a_raw_name() {
    let text = expanded("key = 1", "struct Moved(u8, pub [u8; 4]);");
    assert!(text.contains("type Key = [u8; 4];") && text.contains("&self.1"), "{text}");
    let text = expanded("key = r#type", "struct Moved { r#type: Option<u8> }");
    assert!(text.contains("type Key = Option<u8>;") && text.contains("&self.r#type"), "{text}");
}

#[test]
fn invalid_option_errors_suggest_a_fix() {
    let long = format!("name = \"{}\"", "n".repeat(101));
    for (args, says) in [
        ("bogus", "unknown option `bogus` for `#[event]`; expected one of: key, keep_last"),
        ("keep_last, keep_last", "duplicate option `keep_last`"),
        ("keep_last = true", "does not take a value; write `keep_last`"),
        ("idempotent = 1", "does not take a value; write `idempotent`"),
        ("version = 0", "must be greater than zero"),
        ("version = \"2\"", "write `version = 2`"),
        ("crate = nebula", "write `crate = \"my::nebula\"`"),
        ("name = orders", "`name` expects a string literal"),
        ("name = \"\"", "must not be empty"),
        ("name = \"a b\"", "must not contain ' '"),
        ("name = \"a/b\"", "must not contain `/`"),
        ("name = \"a@b\"", "must not contain `@`, which separates the event from a group"),
        ("name = \"a:b\"", "must not contain `:`"),
        (&long, "must be at most 100 bytes long, found 101"),
        ("from_leaves, keep_last", "not retained; remove `keep_last`"),
        ("to_leaves, own_keys", "`own_keys` needs a `key`"),
        ("key = room, own_keys", "and `to_leaves` or `from_leaves`"),
        ("key", "write `key = room`"),
        ("key = \"room\"", "write `key = room`"),
        ("key = self.room", "write `key = room`"),
        ("key = -1", "write `key = room`"),
        (
            "key = rooms",
            "no field `rooms` on type `Message`, did you mean `room`? (fields: \
            `room`, `from`)",
        ),
        ("key = 0", "no field `0` on type `Message` (fields: `room`, `from`)"),
    ] {
        let found = error_messages(args, MESSAGE);
        assert!(found.len() == 1 && found[0].contains(says), "{args}: {says:?} in {found:?}");
        let text = expanded(args, MESSAGE);
        assert!(
            text.contains("pub struct Message") && text.contains("Event for Message"),
            "{text}"
        );
        assert_eq!(text.contains("KeyedEvent for Message"), args.starts_with("key"), "{text}");
    }
}

#[test]
fn invalid_item_errors_suggest_a_fix() {
    let long = format!("struct {};", "N".repeat(101));
    for (args, item, says) in [
        ("", "struct E<T>(T);", "cannot have type parameters, because its type is the topic"),
        ("", "enum E<'a> { A(&'a str) }", "cannot have lifetime parameters"),
        ("", "struct E<const N: usize>;", "cannot have const parameters"),
        ("", "union E { a: u8 }", "use a struct or an enum"),
        ("", "#[inline] fn e() {}", "`#[event]` can only be applied to a struct or an enum"),
        ("", "impl E {}", "`#[event]` can only be applied to a struct or an enum"),
        ("", &long, "add `#[event(name = \"..\")]`"),
        ("key = a", "enum E { A { a: u8 } }", "wrap the enum in a struct"),
        ("key = a", "struct E;", "`E` has no fields; remove `key`"),
        ("key = 2", "struct E(u8, u8);", "no field `2` on type `E` (fields: `0`, `1`)"),
    ] {
        let found = error_messages(args, item);
        assert!(found.len() == 1 && found[0].contains(says), "{item}: {says:?} in {found:?}");
        let kept = item.parse::<TokenStream>().unwrap().to_string();
        let text = expand(args.parse().unwrap(), item.parse().unwrap()).to_string();
        assert!(text.starts_with(&kept), "{text}");
    }
}

#[test]
fn errors_are_reported_together_when_there_are_several() {
    let found =
        error_messages("bogus, version = 0, name = \"a@b\", key = c", "struct E<T> { a: T }");
    assert_eq!(found.len(), 5, "{found:?}");
}
