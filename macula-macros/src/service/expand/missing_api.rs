//! Explains a client's call of a trait method that lacks `#[api]`.
//!
//! The client implements a trait with these methods, which no code can import. So the trait never
//! affects which programs compile, but the compiler's error shows its name.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{TraitItem, TraitItemFn};

use crate::service::model::ServiceTrait;

pub(super) fn expand(service: &ServiceTrait) -> Option<TokenStream> {
    let methods = methods_without_api(service);
    // A transparent client has all methods of the trait.
    if methods.is_empty() || service.args.is_transparent() {
        return None;
    }
    let client = &service.client;
    let key = service.args.keyed.is_some().then(|| quote!(<__K>));
    let names = methods.iter().map(|method| &method.sig.ident);
    Some(quote! {
        const _: () = {
            pub trait AddTheApiAttributeToCallThisMethod { #(fn #names(&self) {})* }
            #[doc(hidden)]
            impl #key AddTheApiAttributeToCallThisMethod for #client #key {}
        };
    })
}

/// One method for each name, since `#[cfg]` can select among several.
fn methods_without_api(service: &ServiceTrait) -> Vec<&TraitItemFn> {
    let rejected = service.rejected.iter().map(|method| &method.sig.ident);
    let mut names =
        Vec::from_iter(service.methods.iter().map(|method| &method.ident).chain(rejected));
    let mut methods = Vec::new();
    for item in &service.item.items {
        if let TraitItem::Fn(method) = item
            && method.sig.receiver().is_some()
            && !names.contains(&&method.sig.ident)
        {
            names.push(&method.sig.ident);
            methods.push(method);
        }
    }
    methods
}
