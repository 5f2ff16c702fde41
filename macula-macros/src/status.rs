//! The derive `IntoStatus`: parses `#[status(..)]` on a type, its variants and their fields, and
//! generates the `impl`s.

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{
    Attribute, Data, DeriveInput, Fields, Lit, LitStr, Member, Meta, Path, Type, WhereClause,
    WherePredicate,
};

use crate::options::{AttrOption, options};
use crate::recover::{CompileErrors, at};
use crate::syntax;

/// `#[derive(IntoStatus)] item`.
pub(crate) fn derive(item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let input: DeriveInput = match syn::parse2(item) {
        Ok(input) => input,
        Err(error) => return error.to_compile_error(),
    };
    let read = read(&input, &mut errors);
    let expanded = read.map(|(cases, krate)| expand(&input, &cases, krate.as_ref()));
    let errors = errors.into_tokens();
    quote!(#expanded #errors)
}

/// A variant, or a whole struct.
struct StatusCase {
    /// `Self::NotFound`, `Self`.
    path: TokenStream,
    status: StatusSource,
}

/// The source of the status of a variant.
enum StatusSource {
    /// The variant itself.
    Own { code: String, http: u16, public: bool, message: Option<LitStr>, data: Vec<DataField> },
    /// Its only field.
    Field(Member, Box<Type>),
}

/// A field that is added to the data.
struct DataField {
    key: String,
    member: Member,
    ty: Type,
}

/// Parses the variants and the path of nebula; `None` if the status cannot be derived.
fn read(
    input: &DeriveInput,
    errors: &mut CompileErrors,
) -> Option<(Vec<StatusCase>, Option<Path>)> {
    let mut options = status_options(&input.attrs, errors);
    let krate = take_crate(&mut options, errors);
    let cases = match &input.data {
        Data::Enum(data) => {
            refuse_on_enum(&options, errors);
            let cases = data.variants.iter().map(|variant| {
                let name = &variant.ident;
                let options = for_case(&status_options(&variant.attrs, errors), errors);
                let status = status_source(name, options, &variant.fields, errors);
                StatusCase { path: quote!(Self::#name), status }
            });
            cases.collect()
        }
        Data::Struct(data) => {
            let options = for_case(&options, errors);
            let status = status_source(&input.ident, options, &data.fields, errors);
            vec![StatusCase { path: quote!(Self), status }]
        }
        Data::Union(data) => {
            errors.at(data.union_token, "a union has no status: derive it for an enum or a struct");
            return None;
        }
    };
    Some((cases, krate))
}

fn status_source(
    name: &Ident,
    options: CaseOptions,
    fields: &Fields,
    errors: &mut CompileErrors,
) -> StatusSource {
    let data = data(fields, options.transparent.as_ref(), errors);
    if let Some(word) = &options.transparent {
        let mut all = fields.members().zip(fields);
        match (all.next(), all.next()) {
            (Some((member, field)), None) => {
                return StatusSource::Field(member, Box::new(field.ty.clone()));
            }
            _ => errors.at(word, "`transparent` takes the status of the only field: have just one"),
        }
    }
    let code = match options.name {
        Some(code) => code.value(),
        None => {
            let code = syntax::snake(name);
            if let Some(fault) = fault_of_code(&code) {
                errors.at(name, format!("{fault}: write `#[status(name = \"..\")]`"));
            }
            code
        }
    };
    if let (Some(word), WITHHELD) = (&options.public, code.as_str()) {
        errors.at(
            word,
            "an `internal_error` is never public: it is what strangers get for all that is \
             withheld; give it another `name`",
        );
    }
    let (http, public) = (options.http.unwrap_or(500), options.public.is_some());
    StatusSource::Own { code, http, public, message: options.message, data }
}

fn data(
    fields: &Fields,
    transparent: Option<&Ident>,
    errors: &mut CompileErrors,
) -> Vec<DataField> {
    let mut data: Vec<DataField> = Vec::new();
    for (member, field) in fields.members().zip(fields) {
        let Some((word, key)) = for_field(&status_options(&field.attrs, errors), errors) else {
            continue;
        };
        if transparent.is_some() {
            errors.at(word, "with `transparent`, all comes from the status of the field");
            continue;
        }
        let key = match (key, &field.ident) {
            (Some(key), _) => key.value(),
            (None, Some(name)) => name.unraw().to_string(),
            (None, None) => {
                errors.at(word, "this field has no name: write `data = \"id\"`");
                continue;
            }
        };
        if data.iter().any(|other| other.key == key) {
            errors.at(word, format!("another field is already called `{key}` in the data"));
            continue;
        }
        data.push(DataField { key, member, ty: field.ty.clone() });
    }
    data
}

fn expand(input: &DeriveInput, cases: &[StatusCase], krate: Option<&Path>) -> TokenStream {
    let krate = krate.map_or_else(|| quote!(::nebula), |path| quote!(#path));
    let name = &input.ident;
    let (with_params, params, _) = input.generics.split_for_impl();
    let (for_status, for_from) = clauses(input, cases);
    let status = matched(cases, cases.iter().map(|case| status(name, case)));
    let shown = shown(cases);
    quote! {
        #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
        #[allow(deprecated, unused_qualifications)]
        const _: () = {
            use #krate as __nebula;
            #[automatically_derived]
            impl #with_params __nebula::IntoStatus for #name #params #for_status {
                fn status(&self) -> __nebula::Status {
                    #status
                }
                #shown
            }
            #[automatically_derived]
            impl #with_params ::core::convert::From<#name #params> for __nebula::Status #for_from {
                fn from(error: #name #params) -> Self {
                    __nebula::IntoStatus::status(&error)
                }
            }
        };
    }
}

/// A `match` with these arms, or without arms for a type without values.
fn matched(cases: &[StatusCase], arms: impl Iterator<Item = TokenStream>) -> TokenStream {
    match cases {
        [] => quote!(match *self {}),
        _ => quote!(match self { #(#arms)* }),
    }
}

fn status(name: &Ident, StatusCase { path, status }: &StatusCase) -> TokenStream {
    let (code, http, public, message, data) = match status {
        StatusSource::Own { code, http, public, message, data } => {
            (code, http, public, message, data)
        }
        StatusSource::Field(member, ty) => {
            let of_field = quote_spanned!(at(ty.span())=> __nebula::IntoStatus::status(__field));
            return quote!(#path { #member: __field } => #of_field,);
        }
    };
    // With the spans of the user's code, a missing `Display` is reported there.
    let message = match message {
        Some(message) => quote!(#message),
        None => quote_spanned!(at(name.span())=> __nebula::__private::worded(self)),
    };
    let bound = (0..data.len()).map(|at| format_ident!("__data_{at}")).collect::<Vec<_>>();
    let members = data.iter().map(|field| &field.member);
    let with = data.iter().zip(&bound).map(|(DataField { key, ty, .. }, bound)| {
        let bound = Ident::new(&bound.to_string(), at(ty.span()));
        let value = quote_spanned!(at(ty.span())=> __nebula::__private::worded(#bound));
        quote!(.with(#key, #value))
    });
    let internal = (!public).then(|| quote!(.internal()));
    quote! {
        #path { #(#members: #bound,)* .. } =>
            __nebula::Status::new(#code, #http, #message) #(#with)* #internal,
    }
}

/// Generates `shown`, which is only needed for transparent variants.
fn shown(cases: &[StatusCase]) -> Option<TokenStream> {
    let arms = cases.iter().filter_map(|StatusCase { path, status }| match status {
        StatusSource::Own { .. } => None,
        StatusSource::Field(member, ty) => {
            let shown = quote_spanned!(at(ty.span())=> __nebula::IntoStatus::shown(__field));
            Some(quote!(#path { #member: __field } => #shown,))
        }
    });
    let arms = arms.collect::<Vec<_>>();
    let others = (arms.len() < cases.len())
        .then(|| quote!(_ => __nebula::IntoStatus::shown(&__nebula::IntoStatus::status(self)),));
    (!arms.is_empty()).then(|| {
        quote! {
            fn shown(&self) -> ::core::option::Option<__nebula::Status> {
                match self { #(#arms)* #others }
            }
        }
    })
}

/// The `where` clauses of the two `impl`s. With type parameters, they require what the variants
/// use; otherwise the concrete types are checked.
fn clauses(
    input: &DeriveInput,
    cases: &[StatusCase],
) -> (Option<WhereClause>, Option<WhereClause>) {
    let generics = &input.generics;
    let clause = || generics.where_clause.clone();
    if generics.type_params().next().is_none() {
        return (clause(), clause());
    }
    let worded =
        |case: &StatusCase| matches!(&case.status, StatusSource::Own { message: None, .. });
    let mut needs: Vec<WherePredicate> = Vec::new();
    if cases.iter().any(worded) {
        needs.push(syn::parse_quote!(Self: ::core::fmt::Display));
    }
    for case in cases {
        match &case.status {
            StatusSource::Own { data, .. } => {
                let data = data.iter().map(|DataField { ty, .. }| ty);
                needs.extend(data.map(|ty| syn::parse_quote!(#ty: ::core::fmt::Display)));
            }
            StatusSource::Field(_, ty) => needs.push(syn::parse_quote!(#ty: __nebula::IntoStatus)),
        }
    }
    let (name, (_, params, _)) = (&input.ident, generics.split_for_impl());
    let has_status = [syn::parse_quote!(#name #params: __nebula::IntoStatus)];
    let with = |more: &[WherePredicate]| {
        let mut generics = generics.clone();
        generics.make_where_clause().predicates.extend(more.iter().cloned());
        generics.where_clause
    };
    (with(&needs), with(&has_status))
}

/// The code that external clients receive for a withheld status.
const WITHHELD: &str = "internal_error";

const OF_CASE: &str = "code, public, name, message, transparent";
const OF_TYPE: &str = "crate";
const OF_FIELD: &str = "data";
/// The maximum length of a code, equal to nebula's.
const CODE_BYTES: usize = 64;
/// The longest key that nebula keeps when it truncates a status.
const KEY_BYTES: usize = 64;

/// The options of a variant or a struct.
#[derive(Default)]
struct CaseOptions {
    http: Option<u16>,
    public: Option<Ident>,
    name: Option<LitStr>,
    message: Option<LitStr>,
    transparent: Option<Ident>,
}

/// Parses the options among these attributes.
fn status_options(attrs: &[Attribute], errors: &mut CompileErrors) -> Vec<AttrOption> {
    let mut found = None;
    for attr in attrs.iter().filter(|attr| attr.path().is_ident("status")) {
        if found.is_some() {
            errors.at(attr, "`#[status]` is written twice: put all options into one");
            continue;
        }
        found = Some(match &attr.meta {
            Meta::List(list) => options(list.tokens.clone(), errors),
            other => {
                errors.at(other, "options go in parentheses: `#[status(code = 404, public)]`");
                Vec::new()
            }
        });
    }
    found.unwrap_or_default()
}

/// Removes and returns `crate = ".."`, which is allowed on types.
fn take_crate(options: &mut Vec<AttrOption>, errors: &mut CompileErrors) -> Option<Path> {
    let at = options.iter().position(|option| option.name == "crate")?;
    options.remove(at).path(errors)
}

/// Reports all remaining options: an enum has none but `crate`.
fn refuse_on_enum(options: &[AttrOption], errors: &mut CompileErrors) {
    for option in options {
        unknown(option, "an enum", OF_TYPE, errors);
    }
}

/// Reads the options of a variant or a struct.
fn for_case(options: &[AttrOption], errors: &mut CompileErrors) -> CaseOptions {
    let mut case = CaseOptions::default();
    let all = options.len();
    let mut bad_code = false;
    for option in options {
        match option.name.unraw().to_string().as_str() {
            "code" => {
                case.http = http(option, errors);
                bad_code = case.http.is_none();
            }
            "public" => case.public = word(option, errors),
            "name" => case.name = option.text("not_found", fault_of_code, errors),
            "message" => case.message = option.text("No such user", fault_of_message, errors),
            "transparent" => case.transparent = word(option, errors),
            _ => unknown(option, "a variant", OF_CASE, errors),
        }
    }
    match (&case.transparent, &case.public) {
        (Some(word), _) if all > 1 => errors.at(
            word,
            "`transparent` stands alone: code, number and sentence are those of the field",
        ),
        (None, Some(word)) if case.http.is_none() && !bad_code => {
            errors.at(word, "what is public says its HTTP number: write `code = 404, public`")
        }
        _ => {}
    }
    case
}

/// Reads the option of a field: the word `data`, and its optional key.
fn for_field(
    options: &[AttrOption],
    errors: &mut CompileErrors,
) -> Option<(Ident, Option<LitStr>)> {
    let mut data = None;
    for option in options {
        if option.name != "data" {
            unknown(option, "a field", OF_FIELD, errors);
        } else if option.value.is_none() {
            data = Some((option.name.clone(), None));
        } else if let Some(key) = option.text("id", fault_of_key, errors) {
            data = Some((option.name.clone(), Some(key)));
        }
    }
    data
}

/// Why a text is not a valid code, if it is not.
fn fault_of_code(text: &str) -> Option<String> {
    let fine = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-' | '.');
    let is_code = (1..=CODE_BYTES).contains(&text.len()) && text.chars().all(fine);
    (!is_code).then(|| {
        format!(
            "a code has 1 to {CODE_BYTES} letters `a` to `z`, digits, `_`, `-` and `.`, and \
             {text:?} is none"
        )
    })
}

fn fault_of_message(text: &str) -> Option<String> {
    if text.trim().is_empty() {
        return Some("a message may not be empty: leave it out, and `Display` says it".to_owned());
    }
    text.contains(['{', '}']).then(|| {
        "a message is taken as it is, and nothing is put into braces: leave it out, and `Display` \
         says it"
            .to_owned()
    })
}

fn fault_of_key(text: &str) -> Option<String> {
    let fine = (1..=KEY_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    (!fine).then(|| format!("a key of the data has 1 to {KEY_BYTES} bytes that can be seen"))
}

fn word(option: &AttrOption, errors: &mut CompileErrors) -> Option<Ident> {
    option.flag(errors).then(|| option.name.clone())
}

fn http(option: &AttrOption, errors: &mut CompileErrors) -> Option<u16> {
    match option.literal() {
        Some(Lit::Int(number)) => {
            let http = number.base10_parse().ok().filter(|http| (300..=599).contains(http));
            if http.is_none() {
                errors.at(number, "an error has an HTTP number from 300 to 599");
            }
            http
        }
        Some(Lit::Str(text)) => {
            errors.at(
                text,
                "`code` takes the HTTP number: write `code = 404`; the code for machines is \
                 `name = \"..\"`",
            );
            None
        }
        _ => {
            option.lacks("the HTTP number: write `code = 404`", errors);
            None
        }
    }
}

fn unknown(option: &AttrOption, place: &str, known: &str, errors: &mut CompileErrors) {
    let elsewhere = [(OF_CASE, "on a variant"), (OF_TYPE, "on the type"), (OF_FIELD, "on a field")];
    option.unknown(&format!("`#[status]` on {place}"), known, &elsewhere, errors);
}

#[cfg(test)]
mod tests;
