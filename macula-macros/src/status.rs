//! The derive `IntoStatus`: parses `#[status(..)]` on a type, its variants and their fields, and
//! generates the `impl`s.

mod attribute;

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{Data, DeriveInput, Fields, LitStr, Member, Path, Type, WhereClause, WherePredicate};

use self::attribute::{
    VariantOptions, code_error, parse_field_options, parse_variant_options, reject_on_enum,
    status_options, take_crate,
};
use crate::recover::{CompileErrors, generated_span};
use crate::syntax;

/// `#[derive(IntoStatus)] item`.
pub(crate) fn derive(item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let input: DeriveInput = match syn::parse2(item) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    let parsed = parse_variants(&input, &mut errors);
    let expanded = parsed.map(|(variants, krate)| expand(&input, &variants, krate.as_ref()));
    let errors = errors.into_tokens();
    quote!(#expanded #errors)
}

/// A variant, or a whole struct.
struct StatusVariant {
    /// `Self::NotFound`, `Self`.
    path: TokenStream,
    status: StatusSource,
}

/// The source of the status of a variant.
enum StatusSource {
    /// The variant itself.
    Declared {
        code: String,
        http_status: u16,
        public: bool,
        fails_over: bool,
        message: Option<LitStr>,
        data: Vec<DataField>,
    },
    /// The variant's only field.
    Field(Member, Box<Type>),
}

/// A field that is added to the data.
struct DataField {
    key: String,
    member: Member,
    ty: Type,
}

/// Parses the variants and the path to the `nebula` crate; `None` if the status cannot be derived.
fn parse_variants(
    input: &DeriveInput,
    errors: &mut CompileErrors,
) -> Option<(Vec<StatusVariant>, Option<Path>)> {
    let mut options = status_options(&input.attrs, errors);
    let krate = take_crate(&mut options, errors);
    let variants = match &input.data {
        Data::Enum(data) => {
            reject_on_enum(&options, errors);
            let variants = data.variants.iter().map(|variant| {
                let name = &variant.ident;
                let options =
                    parse_variant_options(&status_options(&variant.attrs, errors), errors);
                let status = status_source(name, options, &variant.fields, errors);
                StatusVariant { path: quote!(Self::#name), status }
            });
            variants.collect()
        }
        Data::Struct(data) => {
            let options = parse_variant_options(&options, errors);
            let status = status_source(&input.ident, options, &data.fields, errors);
            vec![StatusVariant { path: quote!(Self), status }]
        }
        Data::Union(data) => {
            errors.at(
                data.union_token,
                "`IntoStatus` cannot be derived for unions; use an enum or a struct",
            );
            return None;
        }
    };
    Some((variants, krate))
}

fn status_source(
    name: &Ident,
    options: VariantOptions,
    fields: &Fields,
    errors: &mut CompileErrors,
) -> StatusSource {
    let data = data_fields(fields, options.transparent.as_ref(), errors);
    if let Some(keyword) = &options.transparent {
        let mut members = fields.members().zip(fields);
        match (members.next(), members.next()) {
            (Some((member, field)), None) => {
                return StatusSource::Field(member, Box::new(field.ty.clone()));
            }
            _ => errors.at(keyword, "`transparent` requires exactly one field"),
        }
    }
    let code = match &options.name {
        Some(code) => code.value(),
        None => {
            let code = syntax::snake_case(name);
            if let Some(error) = code_error(&code) {
                errors.at(name, format!("{error}; add `#[status(name = \"..\")]`"));
            }
            code
        }
    };
    if let (Some(keyword), WITHHELD_CODE) = (&options.public, code.as_str()) {
        errors.at(
            keyword,
            "`internal_error` cannot be `public`, because external clients receive this \
             code for every withheld status; choose another `name`",
        );
    }
    let http_status = options.http_status.unwrap_or(500);
    let public = options.public.is_some();
    let VariantOptions { message, fails_over, .. } = options;
    StatusSource::Declared { code, http_status, public, fails_over, message, data }
}

fn data_fields(
    fields: &Fields,
    transparent: Option<&Ident>,
    errors: &mut CompileErrors,
) -> Vec<DataField> {
    let mut data: Vec<DataField> = Vec::new();
    for (member, field) in fields.members().zip(fields) {
        let Some((keyword, key)) =
            parse_field_options(&status_options(&field.attrs, errors), errors)
        else {
            continue;
        };
        if transparent.is_some() {
            errors.at(
                keyword,
                "`data` cannot be combined with `transparent`, which forwards the field's status",
            );
            continue;
        }
        let key = match (key, &field.ident) {
            (Some(key), _) => key.value(),
            (None, Some(name)) => name.unraw().to_string(),
            (None, None) => {
                errors.at(
                    keyword,
                    "`data` on an unnamed field requires a key; write `data = \"id\"`",
                );
                continue;
            }
        };
        if data.iter().any(|other| other.key == key) {
            errors.at(keyword, format!("duplicate data key `{key}`"));
            continue;
        }
        data.push(DataField { key, member, ty: field.ty.clone() });
    }
    data
}

fn expand(input: &DeriveInput, variants: &[StatusVariant], krate: Option<&Path>) -> TokenStream {
    let krate = krate.map_or_else(|| quote!(::nebula), |path| quote!(#path));
    let name = &input.ident;
    let (impl_generics, type_generics, _) = input.generics.split_for_impl();
    let (status_where, from_where) = where_clauses(input, variants);
    let status = match_self(variants, variants.iter().map(|variant| status_arm(name, variant)));
    let shown = expand_shown_method(variants);
    let failover = expand_failover_methods(variants);
    quote! {
        #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
        #[allow(deprecated, unused_qualifications)]
        const _: () = {
            use #krate as __nebula;
            #[automatically_derived]
            impl #impl_generics __nebula::IntoStatus for #name #type_generics #status_where {
                fn status(&self) -> __nebula::Status {
                    #status
                }
                #shown
                #failover
            }
            #[automatically_derived]
            impl #impl_generics ::core::convert::From<#name #type_generics> for __nebula::Status #from_where {
                fn from(error: #name #type_generics) -> Self {
                    __nebula::IntoStatus::status(&error)
                }
            }
        };
    }
}

/// A `match` with these arms, or an empty `match` for an uninhabited type.
fn match_self(variants: &[StatusVariant], arms: impl Iterator<Item = TokenStream>) -> TokenStream {
    match variants {
        [] => quote!(match *self {}),
        _ => quote!(match self { #(#arms)* }),
    }
}

fn status_arm(name: &Ident, StatusVariant { path, status }: &StatusVariant) -> TokenStream {
    let (code, http_status, public, message, data) = match status {
        StatusSource::Declared { code, http_status, public, message, data, .. } => {
            (code, http_status, public, message, data)
        }
        StatusSource::Field(member, ty) => {
            let field_status =
                quote_spanned!(generated_span(ty.span())=> __nebula::IntoStatus::status(__field));
            return quote!(#path { #member: __field } => #field_status,);
        }
    };
    // Uses the spans of the user's code, so that a missing `Display` impl is reported there.
    let message = match message {
        Some(message) => quote!(#message),
        None => quote_spanned!(generated_span(name.span())=> __nebula::__private::worded(self)),
    };
    let bindings = (0..data.len()).map(|index| format_ident!("__data_{index}")).collect::<Vec<_>>();
    let members = data.iter().map(|field| &field.member);
    let with_calls = data.iter().zip(&bindings).map(|(DataField { key, ty, .. }, binding)| {
        let binding = Ident::new(&binding.to_string(), generated_span(ty.span()));
        let value =
            quote_spanned!(generated_span(ty.span())=> __nebula::__private::worded(#binding));
        quote!(.with(#key, #value))
    });
    let internal = (!public).then(|| quote!(.internal()));
    quote! {
        #path { #(#members: #bindings,)* .. } =>
            __nebula::Status::new(#code, #http_status, #message) #(#with_calls)* #internal,
    }
}

/// Generates `shown`, which is only needed for transparent variants.
fn expand_shown_method(variants: &[StatusVariant]) -> Option<TokenStream> {
    let arms = variants.iter().filter_map(|StatusVariant { path, status }| match status {
        StatusSource::Declared { .. } => None,
        StatusSource::Field(member, ty) => {
            let shown =
                quote_spanned!(generated_span(ty.span())=> __nebula::IntoStatus::shown(__field));
            Some(quote!(#path { #member: __field } => #shown,))
        }
    });
    let arms = arms.collect::<Vec<_>>();
    let fallback_arm = (arms.len() < variants.len())
        .then(|| quote!(_ => __nebula::IntoStatus::shown(&__nebula::IntoStatus::status(self)),));
    (!arms.is_empty()).then(|| {
        quote! {
            fn shown(&self) -> ::core::option::Option<__nebula::Status> {
                match self { #(#arms)* #fallback_arm }
            }
        }
    })
}

/// Generates `fails_over` and `may_fail_over`, unless no variant can be marked.
fn expand_failover_methods(variants: &[StatusVariant]) -> Option<TokenStream> {
    let parts = variants.iter().filter_map(|StatusVariant { path, status }| match status {
        StatusSource::Declared { fails_over, .. } => {
            fails_over.then(|| (quote!(#path { .. } => true,), quote!(true)))
        }
        StatusSource::Field(member, ty) => {
            let of_field =
                quote_spanned!(generated_span(ty.span())=> <#ty as __nebula::IntoStatus>);
            let arm = quote!(#path { #member: __field } => #of_field::fails_over(__field),);
            Some((arm, quote!(#of_field::may_fail_over())))
        }
    });
    let (arms, conditions): (Vec<_>, Vec<_>) = parts.unzip();
    let fallback_arm = (arms.len() < variants.len()).then(|| quote!(_ => false,));
    (!arms.is_empty()).then(|| {
        quote! {
            fn fails_over(&self) -> ::core::primitive::bool {
                match self { #(#arms)* #fallback_arm }
            }
            fn may_fail_over() -> ::core::primitive::bool {
                #(#conditions)||*
            }
        }
    })
}

/// The `where` clauses of the two `impl`s. A generic type gets the bounds that its variants need;
/// otherwise the concrete types are checked.
fn where_clauses(
    input: &DeriveInput,
    variants: &[StatusVariant],
) -> (Option<WhereClause>, Option<WhereClause>) {
    let generics = &input.generics;
    let clause = || generics.where_clause.clone();
    if generics.type_params().next().is_none() {
        return (clause(), clause());
    }
    let uses_display = |variant: &StatusVariant| {
        matches!(&variant.status, StatusSource::Declared { message: None, .. })
    };
    let mut predicates: Vec<WherePredicate> = Vec::new();
    if variants.iter().any(uses_display) {
        predicates.push(syn::parse_quote!(Self: ::core::fmt::Display));
    }
    for variant in variants {
        match &variant.status {
            StatusSource::Declared { data, .. } => {
                let data = data.iter().map(|DataField { ty, .. }| ty);
                predicates.extend(data.map(|ty| syn::parse_quote!(#ty: ::core::fmt::Display)));
            }
            StatusSource::Field(_, ty) => {
                predicates.push(syn::parse_quote!(#ty: __nebula::IntoStatus))
            }
        }
    }
    let name = &input.ident;
    let (_, type_generics, _) = generics.split_for_impl();
    let into_status_bound = [syn::parse_quote!(#name #type_generics: __nebula::IntoStatus)];
    let where_clause_with = |extra: &[WherePredicate]| {
        let mut generics = generics.clone();
        generics.make_where_clause().predicates.extend(extra.iter().cloned());
        generics.where_clause
    };
    (where_clause_with(&predicates), where_clause_with(&into_status_bound))
}

/// The code that external clients receive for a withheld status.
const WITHHELD_CODE: &str = "internal_error";

#[cfg(test)]
mod tests;
