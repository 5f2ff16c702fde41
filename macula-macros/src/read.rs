//! Reads an annotated trait into the model, and checks its rules on the way.

use proc_macro2::{Ident, TokenStream};
use quote::ToTokens as _;
use syn::{ItemTrait, Meta, Pat, PatIdent, Path, TraitItem, TraitItemFn};

use crate::model::{self, ApiArgs, ApiMethod, ServiceArgs, ServiceTrait};
use crate::recover::{CompileErrors, is_api};
use crate::syntax::{is_context, parameters, reply_type};
use crate::{check, keyed, streams, syntax};

/// Converts the trait and checks every rule.
pub(crate) fn read_service(
    mut item: ItemTrait,
    args: ServiceArgs,
    errors: &mut CompileErrors,
) -> ServiceTrait {
    let krate = args.krate.as_ref();
    let usable = check::the_trait(&item, krate, errors);
    let mut methods: Vec<ApiMethod> = Vec::new();
    let mut marked: Vec<Ident> = Vec::new();
    let mut refused = Vec::new();
    let mut api_paths = Vec::new();
    for member in &mut item.items {
        let api = take_api(member, krate, &mut api_paths, errors);
        if let (TraitItem::Fn(function), Some(options)) = (member, api) {
            let index = u16::try_from(marked.len()).unwrap_or(u16::MAX);
            marked.push(function.sig.ident.clone());
            let before = errors.count();
            check::the_method(function, args.keyed.is_some(), errors);
            if errors.count() == before {
                let taken = methods.iter().map(|method| &method.marker);
                let marker = syntax::marker(&function.sig.ident, taken);
                let method = method(function, options, index, marker);
                check::idle_stream(&method, errors);
                if check::distinct_wire_name(&method, &methods, errors) {
                    methods.push(method);
                }
            } else {
                refused.push(function.sig.ident.clone());
            }
        }
    }
    check::has_api_methods(&item, marked.len(), errors);
    if let Some(word) = &args.keyed {
        keyed::check(word, &args, &item, &methods, errors);
    } else if args.transparent {
        check::transparent(&item, &methods, &marked, errors);
    }
    ServiceTrait {
        wire_name: syntax::on_wire(args.name.as_ref(), &item.ident),
        client: syntax::client(&item.ident),
        module: syntax::module(&item.ident),
        krate: args.krate.clone().unwrap_or_else(|| syn::parse_quote!(::nebula)),
        item,
        methods,
        refused,
        args,
        api_paths,
        usable,
    }
}

/// Removes `#[api]` from a member and reads its options.
fn take_api(
    member: &mut TraitItem,
    krate: Option<&Path>,
    paths: &mut Vec<Path>,
    errors: &mut CompileErrors,
) -> Option<ApiArgs> {
    let attrs = match member {
        TraitItem::Fn(member) => &mut member.attrs,
        TraitItem::Const(member) => &mut member.attrs,
        TraitItem::Type(member) => &mut member.attrs,
        TraitItem::Macro(member) => &mut member.attrs,
        _ => return None,
    };
    let mut options = None;
    for attr in attrs.extract_if(.., |attr| is_api(attr, krate)) {
        let text = |path: &Path| path.to_token_stream().to_string();
        if paths.iter().all(|path| text(path) != text(attr.path())) {
            paths.push(attr.path().clone());
        }
        if options.is_some() {
            errors.at(attr, "`#[api]` is written twice: put all options into one");
            continue;
        }
        let tokens = match attr.meta {
            Meta::List(list) => list.tokens,
            Meta::Path(_) => TokenStream::new(),
            Meta::NameValue(pair) => {
                errors.at(pair, "options go in parentheses: `#[api(idempotent)]`");
                TokenStream::new()
            }
        };
        options = Some(model::api(tokens, errors));
    }
    options
}

fn method(function: &TraitItemFn, options: ApiArgs, index: u16, marker: Ident) -> ApiMethod {
    let sig = &function.sig;
    let mut typed = parameters(sig).peekable();
    let takes_context = typed.next_if(|first| is_context(&first.ty)).is_some();
    let args = typed.filter_map(|typed| match &*typed.pat {
        Pat::Ident(PatIdent { ident, .. }) => Some((ident.clone(), (*typed.ty).clone())),
        _ => None,
    });
    let args = args.collect::<Vec<_>>();
    let reply = reply_type(&sig.output, sig.ident.span());
    let only = |name: &str| {
        let named = function.attrs.iter().filter(|attr| attr.path().is_ident(name));
        named.cloned().collect::<Vec<_>>()
    };
    let (cfgs, docs) = (only("cfg"), only("doc"));
    let client_attrs = [&docs[..], &cfgs, &only("deprecated")].concat();
    ApiMethod {
        ident: sig.ident.clone(),
        marker,
        wire_name: syntax::on_wire(options.name.as_ref(), &sig.ident),
        named_by: match &options.name {
            Some(name) => name.to_token_stream(),
            None => sig.ident.to_token_stream(),
        },
        index,
        cfgs,
        client_attrs,
        documented: !docs.is_empty(),
        takes_context,
        input: args.iter().find_map(|(name, ty)| Some((name.clone(), streams::input(ty)?.clone()))),
        args,
        stream: streams::reply(&reply),
        reply,
        options,
    }
}
