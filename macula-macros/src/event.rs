//! `#[event]`: implements `Event` for a struct or an enum, and `KeyedEvent` if a field is its key.

use macula_selector::suggestion;
use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::{Data, DeriveInput, Fields, Item, LitStr, Member, Path, Type};

use crate::options::{AttrOption, name_error, options};
use crate::recover::{self, CompileErrors, generated_span};
use crate::syntax;
use crate::syntax::generic_kind;

const OPTIONS: &str = "key, keep_last, idempotent, to_leaves, \
    from_leaves, own_keys, name, version, crate";
/// The maximum length of an event name. Lower than for services, because nebula derives longer
/// names from it.
const MAX_NAME_BYTES: usize = 100;

/// The options of `#[event(..)]`.
#[derive(Default)]
struct EventArgs {
    name: Option<LitStr>,
    version: Option<u32>,
    /// The `key` option, whose value is parsed together with the fields.
    key: Option<AttrOption>,
    keep_last: bool,
    idempotent: bool,
    to_leaves: bool,
    /// The names of these options, for the spans of errors.
    from_leaves: Option<Ident>,
    own_keys: Option<Ident>,
    krate: Option<Path>,
}

/// `#[event(args)] item`.
pub(crate) fn expand(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let args = parse_args(args, &mut errors);
    let input: Option<DeriveInput> = match syn::parse2(item.clone()) {
        Ok(Item::Struct(item)) => Some(item.into()),
        Ok(Item::Enum(item)) => Some(item.into()),
        Ok(Item::Union(item)) => {
            errors.at(
                item.union_token,
                "`#[event]` cannot be applied to a union; use a struct or an enum",
            );
            None
        }
        Ok(other) => {
            errors.at_span(
                recover::first_token_span(&other),
                "`#[event]` can only be applied to a struct or an enum",
            );
            None
        }
        Err(error) => return recover::unparsable_item(item, error, errors),
    };
    let generated = input.and_then(|input| expand_impls(args, &input, &mut errors));
    let errors = errors.into_tokens();
    quote!(#item #generated #errors)
}

fn parse_args(tokens: TokenStream, errors: &mut CompileErrors) -> EventArgs {
    let mut args = EventArgs::default();
    for option in options(tokens, errors) {
        match option.name.unraw().to_string().as_str() {
            // Validated later, by the same rules as the type's name.
            "name" => args.name = option.string_value("users", |_| None, errors),
            "version" => args.version = option.positive_integer(errors),
            "key" => args.key = Some(option),
            "keep_last" => args.keep_last = option.flag(errors),
            "idempotent" => args.idempotent = option.flag(errors),
            "to_leaves" => args.to_leaves = option.flag(errors),
            "from_leaves" => args.from_leaves = option.flag(errors).then_some(option.name),
            "own_keys" => args.own_keys = option.flag(errors).then_some(option.name),
            "crate" => args.krate = option.path(errors),
            _ => option.report_unknown("`#[event]`", OPTIONS, &[], errors),
        }
    }
    if let Some(option) = args.from_leaves.as_ref().filter(|_| args.keep_last) {
        errors.at(option, "the events of leaves are not retained; remove `keep_last`");
    }
    let can_confine = args.key.is_some() && (args.to_leaves || args.from_leaves.is_some());
    if let Some(option) = args.own_keys.take_if(|_| !can_confine) {
        errors.at(option, "`own_keys` needs a `key`, and `to_leaves` or `from_leaves`");
    }
    args
}

/// Generates the `impl`s, unless the type is generic.
fn expand_impls(
    args: EventArgs,
    input: &DeriveInput,
    errors: &mut CompileErrors,
) -> Option<TokenStream> {
    let krate = args.krate.map_or_else(|| quote!(::nebula), |path| quote!(#path));
    let ident = &input.ident;
    let name = wire_name(args.name.as_ref(), ident, errors);
    let version = args.version.unwrap_or(1);
    let keep_last = args.keep_last.then(|| quote!(.keep_last()));
    let idempotent = args.idempotent.then(|| quote!(.idempotent()));
    // Generated even if the key is invalid, because each use of the key would otherwise cause
    // another error. The trivially true bound prevents a second error about a missing `Serialize`,
    // because the compiler does not check `for<'a>` bounds here.
    let keyed = args.key.is_some().then(|| {
        quote! {
            #[automatically_derived]
            impl #krate::pubsub::KeyedEvent for #ident where for<'a> Self: #krate::pubsub::Event {}
        }
    });
    let (key, key_expr, key_field) =
        match args.key.and_then(|option| find_key_field(&option, input, errors)) {
            Some((member, ty)) => {
                let field = member_name(&member);
                (quote!(#ty), quote!(self.#member), Some(quote!(.key(#field))))
            }
            None => (quote!(#krate::pubsub::NoKey), quote!(#krate::pubsub::NoKey), None),
        };
    let leaves = [
        args.to_leaves.then(|| quote!(.to_leaves())),
        args.from_leaves.map(|_| quote!(.from_leaves())),
        args.own_keys.and(key_field.as_ref()).map(|_| quote!(.own_keys::<#key>())),
    ];
    if let Some(first) = input.generics.params.first() {
        let kind = generic_kind(first);
        errors.at(
            &input.generics.params,
            format!(
                "an event cannot have {kind} parameters, because its type is the topic; define \
                 one type per topic"
            ),
        );
        return None;
    }
    // Uses the type name's span, so that a missing `Serialize` or `Deserialize` is reported there.
    let header =
        quote_spanned!(generated_span(ident.span())=> impl #krate::pubsub::Event for #ident);
    Some(quote! {
        #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
        #[allow(deprecated, unused_qualifications)]
        const _: () = {
            #[automatically_derived]
            #header {
                const INFO: #krate::pubsub::EventInfo =
                    #krate::pubsub::EventInfo::new(#name, #version) #key_field #keep_last #idempotent #(#leaves)*;
                type Key = #key;
                fn key(&self) -> &#key {
                    &#key_expr
                }
                #krate::__private::event_schema!();
            }
            #keyed
        };
    })
}

/// The wire name: the `name` option, or else the type's name.
fn wire_name(option: Option<&LitStr>, ident: &Ident, errors: &mut CompileErrors) -> String {
    let name = syntax::wire_name(option, ident);
    let error = name_error(&name, MAX_NAME_BYTES).or_else(|| {
        if name.contains('@') {
            Some(
                "an event name must not contain `@`, which separates the event from a group"
                    .to_owned(),
            )
        } else if name.contains(':') {
            Some("an event name must not contain `:`".to_owned())
        } else {
            None
        }
    });
    match (error, option) {
        (Some(error), Some(text)) => errors.at(text, error),
        (Some(error), None) => errors.at(ident, format!("{error}; add `#[event(name = \"..\")]`")),
        (None, _) => {}
    }
    name
}

/// The field that is the key, and its type.
fn find_key_field<'i>(
    option: &AttrOption,
    input: &'i DeriveInput,
    errors: &mut CompileErrors,
) -> Option<(Member, &'i Type)> {
    let Data::Struct(data) = &input.data else {
        errors.at(
            &option.name,
            "`key` is not supported on enums, whose variants share no field; wrap the enum in \
             a struct",
        );
        return None;
    };
    let member = option.field(errors)?;
    let found = data.fields.members().zip(&data.fields).find(|(known, _)| *known == member);
    if found.is_none() {
        errors.at(&member, unknown_field_message(&input.ident, &member, &data.fields));
    }
    found.map(|(_, field)| (member, &field.ty))
}

fn member_name(member: &Member) -> String {
    match member {
        Member::Named(name) => name.to_string(),
        Member::Unnamed(index) => index.index.to_string(),
    }
}

fn unknown_field_message(ident: &Ident, member: &Member, fields: &Fields) -> String {
    if fields.is_empty() {
        return format!("`{ident}` has no fields; remove `key`");
    }
    let known: Vec<_> = fields.members().map(|member| member_name(&member)).collect();
    let member = member_name(member);
    format!("no field `{member}` on type `{ident}`{}", suggestion(&member, "fields", &known))
}

#[cfg(test)]
mod tests;
