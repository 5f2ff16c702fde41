mod faults;

use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;

use self::faults::faults;
use super::*;
use crate::placement::sel;

/// The formatted expansion of a trait.
fn expanded(args: TokenStream, item: TokenStream) -> String {
    let tokens = service(args, item);
    match syn::parse2(tokens.clone()) {
        Ok(file) => prettyplease::unparse(&file),
        Err(error) => panic!("{error} in {tokens}"),
    }
}

/// Compares `text` with its snapshot file, or writes the file when `UPDATE_SNAPSHOTS` is set.
fn snapshot(name: &str, text: &str) {
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/snapshots/{name}.expanded.txt"));
    if std::env::var_os("UPDATE_SNAPSHOTS").is_some() {
        std::fs::write(&file, text).unwrap();
    }
    let known = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        known == text,
        "the expansion differs from {}; run with UPDATE_SNAPSHOTS=1 and review the diff:\n{text}",
        file.display()
    );
}

#[test]
fn enum_dispatch_is_explained_unless_the_futures_are_boxed() {
    let item = quote!(
        #[enum_dispatch]
        trait Store {
            #[api]
            async fn size(&self) -> u64;
        }
    );
    let advice = "add `#[async_trait]` above `#[enum_dispatch]`";
    assert!(!expanded(quote!(), quote!(#[async_trait] #item)).contains(advice));
    assert!(expanded(quote!(), item).contains(advice));
}

fn users() -> (TokenStream, TokenStream) {
    let item = quote! {
        /// Finds and keeps users.
        pub trait Users {
            /// Finds one.
            #[api(idempotent)]
            async fn find(&self, id: u64) -> Option<User>;
            #[api(
                timeout = "2s", max_concurrent = 64, queue = 256, on = "&db", stragglers = "finish",
                version = 2, name = "store"
            )]
            async fn put(&self, user: User) -> Result<(), PutError>;
            #[api]
            async fn reload(&self, cx: &Context) -> u64;
            fn helper(&self) -> u32 { 7 }
            async fn private(&self, text: &str) -> u32;
        }
    };
    (quote!(global), item)
}

fn books() -> (TokenStream, TokenStream) {
    let item = quote! {
        pub(crate) trait Books {
            #[api(idempotent, spawn)]
            #[cfg(feature = "titles")]
            #[deprecated]
            async fn title(&self, id: u64) -> Result<String, BookError>;
            #[api(stragglers = "cancel", max_extensions = 3)]
            async fn r#type(&self) -> Result<Kind, BookError>;
        }
    };
    let args = quote!(
        transparent,
        name = "library",
        version = "1.2.0",
        on = "&db !@backup",
        crate = "my::nebula"
    );
    (args, item)
}

fn clock() -> (TokenStream, TokenStream) {
    let item = quote! {
        trait Clock: Send {
            #[api]
            async fn tick(&self);
            #[api]
            async fn add(&self, cx: &nebula::Context, a: Alias, b: [u8; 32]) -> Alias {
                let sum = self.sum(a, b).await;
                sum
            }
        }
    };
    (quote!(), item)
}

#[test]
fn expansions_match_snapshots() {
    for (name, (args, item)) in [("users", users()), ("books", books()), ("clock", clock())] {
        snapshot(name, &expanded(args, item));
    }
}

/// Lines of the formatted expansion, without the user's own trait, docs and blank lines.
fn generated_lines(args: TokenStream, item: TokenStream) -> usize {
    let mut file: syn::File = syn::parse2(service(args, item)).unwrap();
    file.items.retain(|item| !matches!(item, Item::Trait(_)));
    let text = prettyplease::unparse(&file);
    let counts = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with("//");
    text.lines().filter(counts).count()
}

/// Tokens of the expansion, groups included, without the user's own trait.
fn generated_tokens(args: TokenStream, item: TokenStream) -> usize {
    fn count(tokens: TokenStream) -> usize {
        let each = tokens.into_iter().map(|token| match token {
            TokenTree::Group(group) => 1 + count(group.stream()),
            _ => 1,
        });
        each.sum()
    }
    let mut file: syn::File = syn::parse2(service(args, item)).unwrap();
    file.items.retain(|item| !matches!(item, Item::Trait(_)));
    count(quote!(#file))
}

fn of_methods(methods: usize) -> (TokenStream, TokenStream) {
    let methods = (0..methods).map(|n| {
        let name = quote::format_ident!("method_{n}");
        quote!(#[api(idempotent)] async fn #name(&self, id: u64) -> Option<User>;)
    });
    (quote!(global), quote!(pub trait Users { #(#methods)* }))
}

#[test]
fn generated_code_stays_small() {
    let (lines, tokens) = {
        let count = |n| (of_methods(n), of_methods(n));
        let (one, two) = (count(1), count(2));
        let lines = |of: (TokenStream, TokenStream)| generated_lines(of.0, of.1);
        let tokens = |of: (TokenStream, TokenStream)| generated_tokens(of.0, of.1);
        ((lines(one.0), lines(two.0)), (tokens(one.1), tokens(two.1)))
    };
    let per_method = (lines.1 - lines.0, tokens.1 - tokens.0);
    let fixed = (lines.0 - per_method.0, tokens.0 - per_method.1);
    println!("lines, tokens: {fixed:?} per trait, {per_method:?} per method");
    assert!(fixed.0 <= 60 && fixed.1 <= 640, "a trait costs {fixed:?} lines and tokens");
    assert!(per_method.0 <= 36 && per_method.1 <= 240, "a method costs {per_method:?}");
}

#[test]
fn the_same_input_gives_the_same_output() {
    let (args, item) = users();
    assert_eq!(service(args.clone(), item.clone()).to_string(), service(args, item).to_string());
}

#[test]
fn invalid_traits_are_rejected() {
    let ok = quote!({
        #[api]
        async fn f(&self);
    });
    for (item, says) in [
        (quote!(trait T<A, B> #ok), "types = \"A = String, B = String\""),
        (quote!(trait T<'a> #ok), "cannot have lifetime parameters"),
        (quote!(unsafe trait T #ok), "cannot be `unsafe`"),
        (quote!(auto trait T #ok), "cannot be an `auto`"),
        (quote!(#[async_trait(?Send)] trait T #ok), "remove `(?Send)`"),
        (
            quote!(
                struct MockT;
            ),
            "above `#[automock]`",
        ),
        (
            quote!(
                trait T {
                    async fn f(&self);
                }
            ),
            "must have at least one `#[api]` method",
        ),
        (
            quote!(
                struct T;
            ),
            "can only be applied to a trait",
        ),
        (quote!(impl T for S { #[api] async fn f(&self) {} }), "must be applied to the trait"),
    ] {
        let text = item.to_string();
        let found = faults(quote!(), item);
        assert!(found.len() == 1 && found[0].contains(says), "{text}: {says:?} in {found:?}");
    }
}

#[test]
fn transparent_services_need_a_complete_client() {
    let found = faults(
        quote!(transparent),
        quote! {
            trait T {
                #[api] async fn plain(&self) -> u8;
                #[api] async fn context(&self, cx: &Context) -> Result<u8, E>;
                #[api] async fn fine(&self) -> nebula::Result<u8>;
                fn required(&self);
                fn given(&self) {}
            }
        },
    );
    assert_eq!(found.len(), 3, "{found:?}");
    assert!(found[0].contains("write `nebula::Result<u8>`"));
    assert!(found[1].contains("cannot implement `required`"));
    assert!(found[2].contains("remove it from `context`"));
}

#[test]
fn all_errors_are_reported_together_and_the_rest_is_expanded() {
    let item = quote! {
        pub trait Users: Clone {
            #[api(timeout = "0s")]
            async fn find(&self, id: u64) -> u64;
            #[api]
            fn bad(&mut self, name: &str);
            const N: u8;
        }
    };
    let found = faults(quote!(bogus, global), item.clone());
    assert_eq!(found.len(), 4, "{found:?}");
    let text = expanded(quote!(bogus, global), item);
    for kept in
        ["pub struct UsersClient", "pub fn find", ".global_in(", "fn bad(&mut self", "const N"]
    {
        assert!(text.contains(kept), "{kept} is not in {text}");
    }
    assert!(!text.contains("#[api]\n") && !text.contains("#[api(t"), "{text}");
}

#[test]
fn cfg_may_choose_between_two_methods_of_one_name() {
    let item = quote! {
        trait T {
            #[cfg(unix)] #[api] async fn f(&self) -> u8;
            #[cfg(not(unix))] #[api] async fn f(&self) -> u16;
        }
    };
    assert_eq!(faults(quote!(), item), Vec::<String>::new());
}

#[test]
fn global_service_warns_with_more_methods_than_a_node_can_advertise() {
    let names = (0..256).map(|number| quote::format_ident!("method_{number}"));
    let methods = quote!(#(#[api] async fn #names(&self);)*);
    let warns = |args, last| {
        let expansion = service(args, quote!(trait T { #methods #last })).to_string();
        assert!(!expansion.contains("compile_error"));
        expansion.contains("more than 256 `#[api]` methods")
    };
    let one_more = quote!(
        #[api]
        async fn last(&self);
    );
    assert!(warns(quote!(global), one_more.clone()));
    assert!(!warns(quote!(global), quote!()));
    assert!(!warns(quote!(global), quote!(#[cfg(test)] #one_more)));
    assert!(!warns(quote!(), one_more));
}

#[test]
fn no_input_panics() {
    for source in [
        "",
        "trait",
        "trait T",
        "trait T {",
        "enum E {}",
        "mod m;",
        "fn f() {}",
        "use a::b;",
        "trait T = Send;",
        "pub trait T { #[api(} ",
        "trait T { #[api()] async fn f(&self); }",
        "trait T { m!(); #[api] async fn f(&self) -> m!(); }",
        "pub(in self) trait T { }",
        "#![x] trait T { #![y] #[api] async fn f(&self) { #![z] } }",
    ] {
        if let Ok(tokens) = source.parse::<TokenStream>() {
            for args in ["", ",", "=", "global global", "name", "crate = \"\"", "on = ,", "(", "#"]
            {
                if let Ok(args) = args.parse() {
                    service(args, tokens.clone());
                }
            }
            sel::expand(tokens.clone());
            recover::api_outside_service(tokens);
        }
    }
}

#[test]
fn selector_is_constructed_once() {
    let text = sel::expand(quote!(&db | !@"a@h")).to_string();
    assert!(text.contains("parse_selector (\"&db | !@\\\"a@h\\\"\")"), "{text}");
    assert!(sel::expand(quote!(db)).to_string().contains("compile_error"));
}

#[test]
fn service_methods_may_replace_named_and_version() {
    let of = |name: &str| {
        let name = quote::format_ident!("{name}");
        expanded(quote!(), quote!(trait Clock { #[api] async fn #name(&self) -> u32; }))
    };
    assert!(of("tick").contains("-> ::core::result::Result<Self, ::nebula::nodes::BadVersion>"));
    assert!(
        of("version").contains("-> ::core::result::Result<Self, ::nebula::server::BadServiceName>")
    );
    assert!(
        !of("version").contains("BadVersion"),
        "the service's method should replace the built-in one"
    );
    assert!(
        !of("named").contains("BadServiceName"),
        "the service's method should replace the built-in one"
    );
}
