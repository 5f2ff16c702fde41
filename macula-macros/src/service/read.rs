//! Parses an annotated trait into the model, and validates it.

use proc_macro2::{Ident, TokenStream};
use quote::ToTokens as _;
use syn::{Attribute, FnArg, ItemTrait, Meta, Pat, Path, Signature, TraitItem, Type, parse_quote};

use crate::attributes::{self, ConditionalAttribute, is_doc, remove_api};
use crate::recover::CompileErrors;
use crate::service::model;
use crate::service::model::{ApiArgs, ApiMethod, RejectedMethod, ServiceArgs, ServiceTrait};
use crate::service::{check, keyed};
use crate::signature::arguments::Argument;
use crate::signature::concrete::ConcreteTypes;
use crate::signature::reply::Reply;
use crate::syntax;
use crate::syntax::{is_context, parameters, ungrouped};

/// Converts the trait and checks every rule.
pub(crate) fn read_service(
    mut item: ItemTrait,
    mut args: ServiceArgs,
    errors: &mut CompileErrors,
) -> ServiceTrait {
    super::conditional::split_methods(&mut item);
    let concrete = ConcreteTypes::read(&item, std::mem::take(&mut args.types), errors);
    let can_generate = check::check_trait(&item, errors) && concrete.is_some();
    let concrete = concrete.unwrap_or_default();
    let mut methods = Vec::new();
    let mut rejected = Vec::new();
    let mut api_paths = Vec::new();
    let mut api_count = 0;
    for member in &mut item.items {
        let apis = take_api(member, args.krate.as_ref(), &mut api_paths, errors);
        let TraitItem::Fn(function) = member else { continue };
        for api in apis {
            let index = u16::try_from(api_count).unwrap_or(u16::MAX);
            api_count += 1;
            let sig = concrete.signature(&function.sig);
            let taken = methods.iter().map(|method: &ApiMethod| &method.marker);
            let marker = syntax::marker_ident(&sig.ident, taken);
            let cfgs = [attributes::select(&function.attrs, "cfg"), api.cfgs].concat();
            let mut method_errors = CompileErrors::default();
            let identity = MethodIdentity { index, marker, cfgs: cfgs.clone() };
            let method = read_method(
                &sig,
                &function.attrs,
                api.options,
                identity,
                &args,
                &mut method_errors,
            );
            if method_errors.count() > 0 {
                errors.extend_from_method(&sig.ident, method_errors);
                rejected.push(RejectedMethod { sig, cfgs });
            } else if let Some(method) = method {
                check::idle_requires_stream(&method, errors);
                check::completion_excludes_stream(&method, errors);
                if check::distinct_wire_name(&method, &methods, errors) {
                    methods.push(method);
                }
            }
        }
        // Rust allows no doc comment on a parameter.
        for input in &mut function.sig.inputs {
            if let FnArg::Typed(typed) = input {
                typed.attrs.retain(|attr| !is_doc(attr));
            }
        }
    }
    check::has_api_methods(&item, api_count, errors);
    if let Some(keyword) = &args.keyed {
        keyed::check(keyword, &args, &item, &methods, errors);
    }
    ServiceTrait {
        wire_name: syntax::wire_name(args.name.as_ref(), &item.ident),
        client: args.client.clone().unwrap_or_else(|| syntax::client_ident(&item.ident)),
        module: syntax::module_ident(&item.ident),
        krate: args.krate.clone().unwrap_or_else(|| parse_quote!(::nebula)),
        async_trait: attributes::select(&item.attrs, "async_trait").pop(),
        item,
        concrete,
        methods,
        rejected,
        args,
        api_paths,
        can_generate,
    }
}

/// One `#[api]`, with a `#[cfg]` for each `cfg_attr` around it.
struct ApiAttribute {
    options: ApiArgs,
    cfgs: Vec<Attribute>,
}

/// Removes `#[api]` from a member and parses its options. A member may have several `#[api]`
/// attributes only if each is conditional.
fn take_api(
    member: &mut TraitItem,
    krate: Option<&Path>,
    paths: &mut Vec<Path>,
    errors: &mut CompileErrors,
) -> Vec<ApiAttribute> {
    let is_method = matches!(member, TraitItem::Fn(_));
    let attrs = match member {
        TraitItem::Fn(member) => &mut member.attrs,
        TraitItem::Const(member) => &mut member.attrs,
        TraitItem::Type(member) => &mut member.attrs,
        TraitItem::Macro(member) => &mut member.attrs,
        _ => return Vec::new(),
    };
    let mut apis: Vec<ApiAttribute> = Vec::new();
    for ConditionalAttribute { predicates, meta } in remove_api(attrs, krate) {
        let text = |path: &Path| path.to_token_stream().to_string();
        if paths.iter().all(|path| text(path) != text(meta.path())) {
            paths.push(meta.path().clone());
        }
        if !is_method {
            errors.at(
                meta,
                "`#[api]` can only be applied to a method declared directly in the trait",
            );
            continue;
        }
        if apis.iter().any(|api| api.cfgs.is_empty() || predicates.is_empty()) {
            errors.at(meta, "duplicate `#[api]` attribute; merge the options into one");
            continue;
        }
        let tokens = match meta {
            Meta::List(list) => list.tokens,
            Meta::Path(_) => TokenStream::new(),
            Meta::NameValue(pair) => {
                errors.at(pair, "expected options in parentheses, such as `#[api(idempotent)]`");
                TokenStream::new()
            }
        };
        let cfgs = predicates.iter().map(|predicate| parse_quote!(#[cfg(#predicate)])).collect();
        apis.push(ApiAttribute { options: model::parse_api_args(tokens, errors), cfgs });
    }
    apis
}

/// Identifies a method in the generated code.
struct MethodIdentity {
    index: u16,
    marker: Ident,
    cfgs: Vec<Attribute>,
}

/// Returns `None` for a generic method, whose types would only cause further errors.
fn read_method(
    sig: &Signature,
    attrs: &[Attribute],
    options: ApiArgs,
    MethodIdentity { index, marker, cfgs }: MethodIdentity,
    service: &ServiceArgs,
    errors: &mut CompileErrors,
) -> Option<ApiMethod> {
    if !check::check_method(sig, service.keyed.is_some(), errors) {
        return None;
    }
    let context = parameters(sig).next().filter(|first| is_context(&first.ty));
    let context = context.and_then(|first| match ungrouped(&first.ty) {
        Type::Reference(reference) => Some((*reference.elem).clone()),
        _ => None,
    });
    let args = parameters(sig).filter(|typed| !is_context(&typed.ty));
    let args = args.filter_map(|typed| match &*typed.pat {
        Pat::Ident(pat) => {
            let docs = typed.attrs.iter().filter(|attr| is_doc(attr)).cloned().collect();
            Some(Argument { docs, ..Argument::read(&pat.ident, &typed.ty, errors) })
        }
        _ => None,
    });
    let args = args.collect::<Vec<_>>();
    check::check_arguments(&sig.ident, &args, errors);
    let docs = attrs.iter().filter(|attr| is_doc(attr)).cloned().collect::<Vec<_>>();
    let method = ApiMethod {
        ident: sig.ident.clone(),
        sig: sig.clone(),
        marker,
        wire_name: syntax::wire_name(options.name.as_ref(), &sig.ident),
        wire_name_tokens: match &options.name {
            Some(name) => name.to_token_stream(),
            None => sig.ident.to_token_stream(),
        },
        index,
        client_attrs: [&docs[..], &cfgs, &attributes::select(attrs, "deprecated")].concat(),
        cfgs,
        documented: !docs.is_empty(),
        context,
        args,
        reply: Reply::read(sig, errors),
        options,
    };
    if service.is_transparent() && errors.count() == 0 {
        check::transparent(&method, errors);
    }
    Some(method)
}
