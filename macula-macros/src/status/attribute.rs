//! Reads and checks the options of `#[status(..)]`.

use proc_macro2::Ident;
use syn::ext::IdentExt as _;
use syn::{Attribute, Lit, LitStr, Meta, Path};

use crate::options::{AttrOption, options};
use crate::recover::CompileErrors;

const VARIANT_OPTIONS: &str = "code, public, name, message, failover, transparent";
const TYPE_OPTIONS: &str = "crate";
const FIELD_OPTIONS: &str = "data";
/// The maximum length of a status code. Must match nebula's limit.
const MAX_CODE_BYTES: usize = 64;
/// The longest key that nebula keeps when it truncates a status.
const MAX_KEY_BYTES: usize = 64;

/// The options of a variant or a struct.
#[derive(Default)]
pub(super) struct VariantOptions {
    pub(super) http_status: Option<u16>,
    pub(super) public: Option<Ident>,
    pub(super) name: Option<LitStr>,
    pub(super) message: Option<LitStr>,
    pub(super) fails_over: bool,
    pub(super) transparent: Option<Ident>,
}

/// Parses the options among these attributes.
pub(super) fn status_options(attrs: &[Attribute], errors: &mut CompileErrors) -> Vec<AttrOption> {
    let mut found = None;
    for attr in attrs.iter().filter(|attr| attr.path().is_ident("status")) {
        if found.is_some() {
            errors.at(attr, "duplicate `#[status]` attribute; merge the options into one");
            continue;
        }
        found = Some(match &attr.meta {
            Meta::List(list) => options(list.tokens.clone(), errors),
            other => {
                errors.at(
                    other,
                    "expected options in parentheses, such as `#[status(code = 404, public)]`",
                );
                Vec::new()
            }
        });
    }
    found.unwrap_or_default()
}

/// Removes and returns `crate = ".."`, which is allowed on types.
pub(super) fn take_crate(
    options: &mut Vec<AttrOption>,
    errors: &mut CompileErrors,
) -> Option<Path> {
    let index = options.iter().position(|option| option.name == "crate")?;
    options.remove(index).path(errors)
}

/// Reports all remaining options as errors, because an enum accepts only `crate`.
pub(super) fn reject_on_enum(options: &[AttrOption], errors: &mut CompileErrors) {
    for option in options {
        report_unknown(option, "an enum", TYPE_OPTIONS, errors);
    }
}

/// Reads the options of a variant or a struct.
pub(super) fn parse_variant_options(
    options: &[AttrOption],
    errors: &mut CompileErrors,
) -> VariantOptions {
    let mut parsed = VariantOptions::default();
    let option_count = options.len();
    let mut bad_code = false;
    for option in options {
        match option.name.unraw().to_string().as_str() {
            "code" => {
                parsed.http_status = parse_http_status(option, errors);
                bad_code = parsed.http_status.is_none();
            }
            "public" => parsed.public = flag_ident(option, errors),
            "name" => parsed.name = option.string_value("not_found", code_error, errors),
            "message" => {
                parsed.message = option.string_value("No such user", message_error, errors)
            }
            "failover" => parsed.fails_over = option.flag(errors),
            "transparent" => parsed.transparent = flag_ident(option, errors),
            _ => report_unknown(option, "a variant", VARIANT_OPTIONS, errors),
        }
    }
    match (&parsed.transparent, &parsed.public) {
        (Some(keyword), _) if option_count > 1 => errors.at(
            keyword,
            "`transparent` cannot be combined with other options, because the name, HTTP code \
             and message come from the field",
        ),
        (None, Some(keyword)) if parsed.http_status.is_none() && !bad_code => {
            errors.at(keyword, "`public` requires an HTTP status code; write `code = 404, public`")
        }
        _ => {}
    }
    parsed
}

/// Reads the option of a field: the word `data`, and its optional key.
pub(super) fn parse_field_options(
    options: &[AttrOption],
    errors: &mut CompileErrors,
) -> Option<(Ident, Option<LitStr>)> {
    let mut data = None;
    for option in options {
        if option.name != "data" {
            report_unknown(option, "a field", FIELD_OPTIONS, errors);
        } else if option.value.is_none() {
            data = Some((option.name.clone(), None));
        } else if let Some(key) = option.string_value("id", key_error, errors) {
            data = Some((option.name.clone(), Some(key)));
        }
    }
    data
}

/// Returns why `text` is not a valid code, or `None` if it is valid.
pub(super) fn code_error(text: &str) -> Option<String> {
    let is_valid = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-' | '.');
    let is_code = (1..=MAX_CODE_BYTES).contains(&text.len()) && text.chars().all(is_valid);
    (!is_code).then(|| {
        format!(
            "invalid status name {text:?}: expected 1 to {MAX_CODE_BYTES} characters from `a` to \
             `z`, digits, `_`, `-` and `.`"
        )
    })
}

fn message_error(text: &str) -> Option<String> {
    if text.trim().is_empty() {
        return Some("`message` must not be empty; omit it to use the `Display` output".to_owned());
    }
    text.contains(['{', '}']).then(|| {
        "`message` is not a format string and must not contain braces; omit it to use the \
         `Display` output"
            .to_owned()
    })
}

fn key_error(text: &str) -> Option<String> {
    let is_valid = (1..=MAX_KEY_BYTES).contains(&text.len()) && !text.contains(char::is_control);
    (!is_valid).then(|| {
        format!("a data key must be 1 to {MAX_KEY_BYTES} bytes long, without control characters")
    })
}

fn flag_ident(option: &AttrOption, errors: &mut CompileErrors) -> Option<Ident> {
    option.flag(errors).then(|| option.name.clone())
}

fn parse_http_status(option: &AttrOption, errors: &mut CompileErrors) -> Option<u16> {
    match option.literal() {
        Some(Lit::Int(number)) => {
            let http_status =
                number.base10_parse().ok().filter(|http_status| (300..=599).contains(http_status));
            if http_status.is_none() {
                errors.at(number, "`code` must be an HTTP status code from 300 to 599");
            }
            http_status
        }
        Some(Lit::Str(text)) => {
            errors.at(
                text,
                "`code` expects an HTTP status code; write `code = 404`, and set the \
                 machine-readable code with `name = \"..\"`",
            );
            None
        }
        _ => {
            option.report_expected("an HTTP status code; write `code = 404`", errors);
            None
        }
    }
}

fn report_unknown(option: &AttrOption, target: &str, known: &str, errors: &mut CompileErrors) {
    let elsewhere = [
        (VARIANT_OPTIONS, "on a variant"),
        (TYPE_OPTIONS, "on the type"),
        (FIELD_OPTIONS, "on a field"),
    ];
    option.report_unknown(&format!("`#[status]` on {target}"), known, &elsewhere, errors);
}
