//! Parses the options in an attribute, `name` or `name = value`, and the types of their values.

use std::fmt::Display;

use macula_selector::is_hidden;
use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::{ToTokens as _, format_ident};
use syn::ext::IdentExt as _;
use syn::parse::{ParseStream, Parser as _};
use syn::punctuated::Punctuated;
use syn::{Expr, ExprLit, Lit, LitStr, Member, Path, Token};

use crate::recover::CompileErrors;
use crate::signature::concrete::Binding;

/// Maps each parameterless policy name to its variant of nebula's `Policy`.
const POLICIES: [(&str, &str); 5] = [
    ("local_first", "LocalFirst"),
    ("round_robin", "RoundRobin"),
    ("random", "Random"),
    ("least_loaded", "LeastLoaded"),
    ("closest", "Closest"),
];
const STICKY_ERROR: &str = "`sticky` cannot be set in an attribute, because it needs a per-call key; write \
                      `.policy(Policy::sticky(key))` on the call";
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of deadline extensions per call; the same as in `macula::rpc`.
const MAX_EXTENSIONS: u32 = 1000;
const MAX_NAME_BYTES: usize = 128;

/// One option: a name, or a name and a value.
pub(crate) struct AttrOption {
    pub(crate) name: Ident,
    pub(crate) value: Option<Expr>,
}

/// Parses the options in an attribute. Invalid and duplicate options are reported and ignored.
pub(crate) fn options(tokens: TokenStream, errors: &mut CompileErrors) -> Vec<AttrOption> {
    let mut found: Vec<AttrOption> = Vec::new();
    let read = |input: ParseStream<'_>| {
        while !input.is_empty() {
            let mut reported = false;
            match option(input) {
                Ok(option) if found.iter().any(|known| known.name == option.name) => {
                    let message = format!("duplicate option `{}`", option.name);
                    errors.at(option.name, message);
                }
                Ok(option) => found.push(option),
                Err(error) => {
                    errors.push(error);
                    reported = true;
                }
            }
            // Report at most one error for the tokens up to the next comma.
            while !input.is_empty() && !input.peek(Token![,]) {
                let token: TokenTree = input.parse()?;
                if !std::mem::replace(&mut reported, true) {
                    errors.at(token, "expected `,` between options");
                }
            }
            input.parse::<Option<Token![,]>>()?;
        }
        Ok(())
    };
    if let Err(error) = read.parse2(tokens) {
        errors.push(error);
    }
    found
}

fn option(input: ParseStream<'_>) -> syn::Result<AttrOption> {
    if !input.peek(syn::Ident::peek_any) {
        return Err(input.error("expected an option, such as `name = \"..\"`"));
    }
    let name = input.call(Ident::parse_any)?;
    if input.peek(syn::token::Paren) {
        let message = format!("unexpected parentheses after `{name}`; write `{name} = ..`");
        return Err(input.error(message));
    }
    let value = match input.parse::<Option<Token![=]>>()? {
        Some(_) if input.is_empty() || input.peek(Token![,]) => {
            return Err(syn::Error::new(name.span(), format!("expected a value after `{name} =`")));
        }
        Some(_) => Some(input.parse()?),
        None => None,
    };
    Ok(AttrOption { name, value })
}

impl AttrOption {
    pub(crate) fn flag(&self, errors: &mut CompileErrors) -> bool {
        if let Some(value) = &self.value {
            errors.at(value, format!("`{0}` does not take a value; write `{0}`", self.name));
        }
        true
    }

    pub(crate) fn literal(&self) -> Option<&Lit> {
        let mut value = self.value.as_ref()?;
        while let Expr::Group(group) = value {
            value = &group.expr;
        }
        match value {
            Expr::Lit(ExprLit { lit, .. }) => Some(lit),
            _ => None,
        }
    }

    /// The value of `name = "text"`, converted by `parse`. The error shows `example` if the value
    /// is not a string literal.
    fn parse_string<T, E: Display>(
        &self,
        example: &str,
        parse: impl FnOnce(&LitStr) -> Result<T, E>,
        errors: &mut CompileErrors,
    ) -> Option<T> {
        let Some(Lit::Str(text)) = self.literal() else {
            self.report_expected(
                &format!("a string literal; write `{} = \"{example}\"`", self.name),
                errors,
            );
            return None;
        };
        parse(text).map_err(|error| errors.at(text, error)).ok()
    }

    /// The value of `name = "text"`, unless `validate` rejects it.
    pub(crate) fn string_value(
        &self,
        example: &str,
        validate: fn(&str) -> Option<String>,
        errors: &mut CompileErrors,
    ) -> Option<LitStr> {
        self.parse_string(
            example,
            |text| validate(&text.value()).map_or(Ok(text.clone()), Err),
            errors,
        )
    }

    /// The value of `name = 2`, unless `rule` rejects it with an error message.
    fn validated_number(
        &self,
        rule: fn(u32) -> Result<u32, String>,
        errors: &mut CompileErrors,
    ) -> Option<u32> {
        let Some(Lit::Int(number)) = self.literal() else {
            self.report_expected(
                &format!("an unsigned integer; write `{} = 2`", self.name),
                errors,
            );
            return None;
        };
        let value = number.base10_parse().map_err(|_| format!("must be at most {}", u32::MAX));
        let value = value.and_then(rule);
        value.map_err(|message| errors.at(number, format!("`{}` {message}", self.name))).ok()
    }

    pub(crate) fn report_expected(&self, what: &str, errors: &mut CompileErrors) {
        let message = format!("`{}` expects {what}", self.name);
        match &self.value {
            Some(value) => errors.at(value, message),
            None => errors.at(&self.name, message),
        }
    }

    pub(crate) fn number(&self, errors: &mut CompileErrors) -> Option<u32> {
        self.validated_number(Ok, errors)
    }

    pub(crate) fn positive_integer(&self, errors: &mut CompileErrors) -> Option<u32> {
        let rule =
            |value| if value > 0 { Ok(value) } else { Err("must be greater than zero".into()) };
        self.validated_number(rule, errors)
    }

    pub(crate) fn max_extensions(&self, errors: &mut CompileErrors) -> Option<u32> {
        let rule = |value| match value {
            ..=MAX_EXTENSIONS => Ok(value),
            _ => {
                Err(format!("must be at most {MAX_EXTENSIONS}; raise the timeout for longer calls"))
            }
        };
        self.validated_number(rule, errors)
    }

    pub(crate) fn wire_name(&self, errors: &mut CompileErrors) -> Option<LitStr> {
        self.string_value("users", |name| name_error(name, MAX_NAME_BYTES), errors)
    }

    /// The field that the value names: `room`, or `0` for a tuple field.
    pub(crate) fn field(&self, errors: &mut CompileErrors) -> Option<Member> {
        let field = syn::parse2(self.value.to_token_stream()).ok();
        if field.is_none() {
            self.report_expected(&format!("a field name; write `{} = room`", self.name), errors);
        }
        field
    }

    pub(crate) fn selector(&self, errors: &mut CompileErrors) -> Option<LitStr> {
        let validate =
            |text: &str| macula_selector::parse(text).err().map(|error| error.to_string());
        self.string_value("&db !@backup", validate, errors)
    }

    pub(crate) fn path(&self, errors: &mut CompileErrors) -> Option<Path> {
        const USAGE: &str = "`crate` expects a path; write `crate = \"my::nebula\"`";
        // The path has the span of the literal, so that errors about it are shown there.
        let parse = |text: &LitStr| text.parse_with(Path::parse_mod_style).map_err(|_| USAGE);
        self.parse_string("my::nebula", parse, errors)
    }

    /// The value of `client = Name`, with or without quotes.
    pub(crate) fn type_name(&self, errors: &mut CompileErrors) -> Option<Ident> {
        let name = match self.literal() {
            Some(Lit::Str(text)) => text.parse().ok(),
            _ => syn::parse2(self.value.to_token_stream()).ok(),
        };
        if name.is_none() {
            self.report_expected(
                &format!("a type name; write `{} = RemoteUsers`", self.name),
                errors,
            );
        }
        name
    }

    pub(crate) fn bindings(&self, errors: &mut CompileErrors) -> Option<Vec<Binding>> {
        const EXAMPLE: &str = "Key = u64, Error = String";
        let parse = |text: &LitStr| {
            let bindings = text.parse_with(Punctuated::<Binding, Token![,]>::parse_terminated);
            bindings
                .map(Vec::from_iter)
                .map_err(|_| format!("invalid `types`: expected a list such as `\"{EXAMPLE}\"`"))
        };
        self.parse_string(EXAMPLE, parse, errors)
    }

    /// The name of the descriptor builder method that sets this `stragglers` value.
    pub(crate) fn stragglers(&self, errors: &mut CompileErrors) -> Option<Ident> {
        let parse = |text: &LitStr| match text.value().as_str() {
            choice @ ("cancel" | "finish") => Ok(format_ident!("stragglers_{choice}")),
            _ => Err("`stragglers` must be `\"cancel\"` or `\"finish\"`"),
        };
        self.parse_string("finish", parse, errors)
    }

    /// The name of the descriptor builder method that sets this flag, which is also the flag's
    /// name. Reports an error if the opposite flag was already set (`previous`).
    pub(crate) fn wait_flag(
        &self,
        previous: Option<Ident>,
        errors: &mut CompileErrors,
    ) -> Option<Ident> {
        self.flag(errors);
        if previous.is_some() {
            errors.at(&self.name, "`wait_for_provider` and `no_wait` are mutually exclusive");
        }
        previous.or(Some(format_ident!("{}", self.name.unraw().to_string())))
    }

    pub(crate) fn policy(&self, errors: &mut CompileErrors) -> Option<Ident> {
        self.parse_string("round_robin", policy_variant, errors)
    }

    pub(crate) fn duration_ms(&self, example: &str, errors: &mut CompileErrors) -> Option<u64> {
        self.parse_string(example, |text| parse_duration_ms(&text.value()), errors)
    }

    /// Reports an unknown option: `attribute` accepts only the options in `known`. Each
    /// entry of `elsewhere` pairs a list of options with the place where they are valid.
    pub(crate) fn report_unknown(
        &self,
        attribute: &str,
        known: &str,
        elsewhere: &[(&str, &str)],
        errors: &mut CompileErrors,
    ) {
        let name = self.name.to_string();
        let owner =
            elsewhere.iter().find(|(list, _)| list.split(", ").any(|option| option == name));
        let hint = owner.map(|(_, location)| format!(" (`{name}` belongs {location})"));
        let message = format!("unknown option `{name}` for {attribute}; expected one of: {known}");
        errors.at(&self.name, message + &hint.unwrap_or_default());
    }
}

/// Returns why `name` is not a valid wire name of at most `max_bytes` bytes, or `None` if it is
/// valid.
pub(crate) fn name_error(name: &str, max_bytes: usize) -> Option<String> {
    if name.is_empty() {
        Some("a name must not be empty".to_owned())
    } else if name.len() > max_bytes {
        Some(format!("a name must be at most {max_bytes} bytes long, found {}", name.len()))
    } else if let Some(bad) = name.chars().find(|c| c.is_whitespace() || is_hidden(*c)) {
        Some(format!("a name must not contain {bad:?}"))
    } else if name.contains('/') {
        Some(
            "a name must not contain `/`, which separates service and method on the wire"
                .to_owned(),
        )
    } else {
        None
    }
}

fn policy_variant(text: &LitStr) -> Result<Ident, String> {
    let name = text.value();
    match POLICIES.iter().find(|(known, _)| *known == name) {
        Some((_, variant)) => Ok(Ident::new(variant, text.span())),
        None if name == "sticky" => Err(STICKY_ERROR.to_owned()),
        None => {
            let known = POLICIES.map(|(known, _)| format!("`\"{known}\"`")).join(", ");
            Err(format!("unknown policy `{name}`; expected one of {known}"))
        }
    }
}

/// The grammar is that of `nebula_util::duration`, which would make this crate depend on tokio.
fn parse_duration_ms(text: &str) -> Result<u64, &'static str> {
    let duration = humantime::parse_duration(text).map_err(|error| match error {
        // This is also the error for a fraction such as `0.001h`.
        humantime::DurationError::NumberOverflow => {
            "a timeout must be at most 24 hours, and a small fraction needs a smaller unit"
        }
        _ => "invalid duration: expected a number and a unit, such as `\"2s\"`",
    })?;

    // Round up, so that a short timeout does not become zero.
    match u64::try_from(duration.as_nanos().div_ceil(1_000_000)) {
        Ok(0) => Err("a timeout must be greater than zero, or every call would fail"),
        Ok(millis) if millis <= DAY_MS => Ok(millis),
        _ => Err("a timeout must be at most 24 hours"),
    }
}

/// Returns why `text` is not a valid service version, or `None` if it is valid.
pub(crate) fn version_error(text: &str) -> Option<String> {
    let numbers = text.split(['-', '+']).next().unwrap_or_default();
    let parts = numbers.split('.').collect::<Vec<_>>();
    let is_valid = parts.len() == 3
        && parts.iter().all(|part| part.parse::<u32>().is_ok_and(|n| n.to_string() == **part));
    (!is_valid).then(|| "invalid version: expected three numbers, such as `\"1.2.0\"`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_are_bounded() {
        assert_eq!(parse_duration_ms("250ms"), Ok(250));
        assert_eq!(parse_duration_ms("1m"), Ok(60_000));
        assert_eq!(parse_duration_ms("24h"), Ok(DAY_MS));
        assert_eq!(parse_duration_ms("1.5 s"), Ok(1500));
        assert_eq!(parse_duration_ms("10us"), Ok(1));
        for bad in ["", "s", "2", "-1s", "2d", "86400001ms", "0", "0h"] {
            assert!(parse_duration_ms(bad).is_err(), "{bad}");
        }
    }
}
