//! Errors about methods, with their messages.

use super::*;

/// The messages of all errors in the expansion.
pub(super) fn faults(args: TokenStream, item: TokenStream) -> Vec<String> {
    fn collect(tokens: TokenStream, messages: &mut Vec<String>) {
        let mut is_error = false;
        for token in tokens {
            match token {
                TokenTree::Ident(name) => is_error = name == "compile_error",
                TokenTree::Group(group) if std::mem::take(&mut is_error) => {
                    messages.push(syn::parse2::<syn::LitStr>(group.stream()).unwrap().value());
                }
                TokenTree::Group(group) => collect(group.stream(), messages),
                _ => {}
            }
        }
    }
    let (tokens, mut messages) = (service(args, item), Vec::new());
    syn::parse2::<syn::File>(tokens.clone()).expect("the remaining expansion should parse");
    collect(tokens, &mut messages);
    messages
}

#[test]
fn each_broken_rule_gives_one_error_with_advice() {
    for (method, says) in [
        ("fn f(&self)", "write `async fn f`"),
        ("async fn f(&mut self)", "must take `&self`"),
        ("async fn f(self)", "must take `&self`"),
        ("async fn f(self: Box<Self>)", "must take `&self`"),
        ("async fn f()", "write `f(&self, ..)`"),
        ("async fn f(&self, a: &mut str)", "take `String` by value and return it"),
        ("async fn f(&self, a: Vec<&mut User>)", "take `User` by value"),
        ("async fn f(&self, a: Option<&'static str>)", "write `Option<String>`"),
        ("async fn f(&self, a: &[&[&OsStr]])", "write `Vec<Vec<OsString>>`"),
        ("async fn f(&self, a: Page<&str>)", "write `Page<String>`"),
        ("async fn f(&self, a: Query<'_>)", "`Query` cannot borrow"),
        ("async fn f(&self, a: str)", "write `String`"),
        ("async fn f(&self, a: Box<[u8]>, b: [u8])", "write `Vec<u8>`"),
        ("async fn f(&self, a: impl ToString)", "replace `impl Trait`"),
        ("async fn f(&self, a: Box<dyn Any>)", "cannot be a trait object"),
        ("async fn f(&self, a: fn())", "cannot be a function pointer"),
        ("async fn f(&self, a: *const u8)", "cannot be a raw pointer"),
        ("async fn f(&self, a: Vec<_>)", "specify the type"),
        ("async fn f(&self) -> Self", "replace `Self`"),
        ("async fn f(&self) -> Result<u8, Self::Error>", "types = \"Error = String\""),
        ("async fn f(&self) -> Result<u8, &str>", "write `String`"),
        ("async fn f(&self) -> Page<&str>", "write `Page<String>`"),
        ("async fn f(&self) -> !", "`!`, which has no values"),
        ("async fn f(&self, ref a: u8)", "write `a`"),
        ("async fn f(&self, (a, b): (u8, u8))", "in the implementation"),
        ("async fn f(&self, _: u8)", "must have a name"),
        ("async fn f(&self, a @ _: u8)", "patterns are not allowed"),
        ("async fn f(#[cfg(x)] &self, a: u8)", "put `#[cfg]` on the method"),
        ("async fn f<T>(&self, a: &mut T) where T: Send", "replace `T` with a concrete type"),
        ("async fn f<const N: usize>(&self)", "replace `N` with a constant"),
        ("async unsafe fn f(&self)", "cannot be `unsafe`"),
        ("async extern \"C\" fn f(&self)", "cannot be `extern`"),
        ("async fn f(&self, a: u8, cx: &Context)", "first parameter after `&self`"),
        ("async fn f(&self, cx: &mut Context)", "write `&Context`"),
        ("async fn f(&self, cx: &'static Context)", "write `&Context`"),
        ("async fn new(&self)", "`new` is reserved by the generated client"),
        ("async fn r#clone(&self)", "`clone` is reserved by the generated client"),
        ("async fn ok(&self)", "the wire name `ok` is used by more than one method"),
        ("#[api] async fn f(&self)", "duplicate `#[api]` attribute"),
        ("#[api = 1] async fn f(&self)", "duplicate `#[api]` attribute"),
        ("#[cfg_attr(x, api)] async fn f(&self)", "duplicate `#[api]` attribute"),
        (
            "async fn f(&self, a: u8, b: u8, c: u8, d: u8, e: u8, f: u8, g: u8, h: u8, i: u8)",
            "takes 9 arguments",
        ),
    ] {
        let item = format!("trait T {{ #[api] async fn ok(&self); #[api] {method}; }}");
        let found = faults(quote!(), item.parse().unwrap());
        assert!(found.len() == 1 && found[0].contains(says), "{method}: {says:?} in {found:?}");
    }
}
