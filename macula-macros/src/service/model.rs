//! A service as plain data, with the options in `#[service(..)]` and `#[api(..)]`. An invalid
//! option is reported and ignored; the others are still used.

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;
use syn::{Attribute, ItemTrait, LitStr, Path, Signature, Type};

use crate::options::{AttrOption, options, version_error};
use crate::recover::{CompileErrors, generated_span, respan};
use crate::signature::arguments::Argument;
use crate::signature::concrete::{Binding, ConcreteTypes};
use crate::signature::reply::Reply;

/// One annotated trait.
pub(crate) struct ServiceTrait {
    /// The trait with `#[api]` attributes stripped, and its members in the original order.
    pub(crate) item: ItemTrait,
    pub(crate) concrete: ConcreteTypes,
    /// The attribute `#[async_trait]`, if it is below `#[service]`.
    pub(crate) async_trait: Option<Attribute>,
    /// The valid `#[api]` methods.
    pub(crate) methods: Vec<ApiMethod>,
    /// The invalid `#[api]` methods.
    pub(crate) rejected: Vec<RejectedMethod>,
    pub(crate) args: ServiceArgs,
    pub(crate) wire_name: String,
    pub(crate) client: Ident,
    pub(crate) module: Ident,
    /// `::nebula`, or the path that the user has set.
    pub(crate) krate: Path,
    /// The distinct paths used for the `#[api]` attribute in the source.
    pub(crate) api_paths: Vec<Path>,
    /// Whether client and dispatch can be generated.
    pub(crate) can_generate: bool,
}

impl ServiceTrait {
    /// The visibility of the trait, marked as generated.
    pub(crate) fn visibility(&self) -> TokenStream {
        respan(self.client.span(), &self.item.vis)
    }

    /// The trait as a path: `Store<u64>`.
    pub(crate) fn path(&self) -> TokenStream {
        self.concrete.path(&self.item.ident)
    }

    /// The trait as a bound: `Store<u64, Error = String>`.
    pub(crate) fn bound(&self) -> TokenStream {
        self.concrete.bound(&self.item.ident)
    }
}

/// An invalid `#[api]` method. The client gets a stub for it, so that its call sites cause no
/// follow-up errors.
pub(crate) struct RejectedMethod {
    pub(crate) sig: Signature,
    pub(crate) cfgs: Vec<Attribute>,
}

/// One `#[api]` method.
pub(crate) struct ApiMethod {
    pub(crate) ident: Ident,
    /// The signature, with the service's concrete types substituted.
    pub(crate) sig: Signature,
    pub(crate) marker: Ident,
    pub(crate) wire_name: String,
    /// The tokens that set the wire name, for errors about it.
    pub(crate) wire_name_tokens: TokenStream,
    /// The method's position among all `#[api]` methods in the source, independent of `#[cfg]`.
    pub(crate) index: u16,
    /// `#[cfg(..)]`: copied to everything that is generated for the method.
    pub(crate) cfgs: Vec<Attribute>,
    /// `#[doc]`, `#[cfg]` and `#[deprecated]`: copied to the client's method.
    pub(crate) client_attrs: Vec<Attribute>,
    pub(crate) documented: bool,
    /// The `Context` type of the `&Context` parameter, if any.
    pub(crate) context: Option<Type>,
    pub(crate) args: Vec<Argument>,
    pub(crate) reply: Reply,
    pub(crate) options: ApiArgs,
}

impl ApiMethod {
    /// The arguments sent with the request: all except the stream argument.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Argument> {
        self.args.iter().filter(|argument| !argument.is_stream)
    }

    /// The argument that is a stream.
    pub(crate) fn input(&self) -> Option<&Argument> {
        self.args.iter().find(|argument| argument.is_stream)
    }

    /// The alias of the method's `ReplyForm`, or `None` for a plain reply.
    pub(crate) fn reply_kind(&self) -> Option<TokenStream> {
        let alias = format_ident!(
            "__Form{}",
            self.index,
            span = generated_span(self.reply.declared.span())
        );
        (!self.reply.is_plain()).then(|| quote!(#alias))
    }
}

const SERVICE_OPTIONS: &str = "global, leaves, singleton, keyed, name, version, on, policy, timeout, max_extensions, max_concurrent, \
                       queue, stragglers, wait_for_provider, no_wait, transparent, client, types, crate";
const API_OPTIONS: &str = "idempotent, timeout, idle, max_extensions, max_concurrent, queue, on, policy, stragglers, \
                   wait_for_provider, no_wait, spawn, run_to_completion, name, version";

/// The options of `#[service(..)]`.
#[derive(Default)]
pub(crate) struct ServiceArgs {
    pub(crate) global: bool,
    /// The `leaves` token, if present.
    pub(crate) leaves: Option<Ident>,
    pub(crate) singleton: bool,
    /// The `keyed` token, if present.
    pub(crate) keyed: Option<Ident>,
    pub(crate) name: Option<LitStr>,
    pub(crate) version: Option<LitStr>,
    pub(crate) call_settings: CallSettings,
    pub(crate) transparent: bool,
    pub(crate) client: Option<Ident>,
    pub(crate) types: Vec<Binding>,
    pub(crate) krate: Option<Path>,
}

impl ServiceArgs {
    /// Whether the client implements the trait. Combining `transparent` with `keyed` is an error.
    pub(crate) fn is_transparent(&self) -> bool {
        self.transparent && self.keyed.is_none()
    }
}

/// The options of `#[api(..)]`.
#[derive(Default)]
pub(crate) struct ApiArgs {
    pub(crate) idempotent: bool,
    /// The idle timeout of a streaming method.
    pub(crate) idle_timeout_ms: Option<u64>,
    pub(crate) call_settings: CallSettings,
    pub(crate) spawn: bool,
    pub(crate) run_to_completion: bool,
    pub(crate) name: Option<LitStr>,
    pub(crate) version: Option<u32>,
}

/// Call options that can be set per service or per method.
#[derive(Default)]
pub(crate) struct CallSettings {
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) max_extensions: Option<u32>,
    pub(crate) max_concurrent: Option<u32>,
    pub(crate) queue: Option<u32>,
    pub(crate) on: Option<LitStr>,
    /// The name of a variant of nebula's `Policy`.
    pub(crate) policy: Option<Ident>,
    /// `stragglers_cancel` or `stragglers_finish`.
    pub(crate) stragglers: Option<Ident>,
    /// `wait_for_provider` or `no_wait`.
    pub(crate) wait: Option<Ident>,
}

/// Reads the options of `#[service(..)]`.
pub(crate) fn parse_service_args(tokens: TokenStream, errors: &mut CompileErrors) -> ServiceArgs {
    let mut args = ServiceArgs::default();
    for option in options(tokens, errors) {
        match option.name.unraw().to_string().as_str() {
            "global" => args.global = option.flag(errors),
            "leaves" => args.leaves = option.flag(errors).then(|| option.name.clone()),
            "singleton" => args.singleton = option.flag(errors),
            "keyed" => args.keyed = option.flag(errors).then(|| option.name.clone()),
            "name" => args.name = option.wire_name(errors),
            "version" => args.version = option.string_value("1.2.0", version_error, errors),
            "transparent" => args.transparent = option.flag(errors),
            "client" => args.client = option.type_name(errors),
            "types" => args.types = option.bindings(errors).unwrap_or_default(),
            "crate" => args.krate = option.path(errors),
            _ if args.call_settings.try_parse(&option, errors) => {}
            _ => option.report_unknown(
                "`#[service]`",
                SERVICE_OPTIONS,
                &[(API_OPTIONS, "in `#[api(..)]`")],
                errors,
            ),
        }
    }
    args.global |= args.leaves.is_some();
    if let Some(leaves) = args.leaves.as_ref().filter(|_| args.singleton || args.keyed.is_some()) {
        errors.at(leaves, "a `leaves` service cannot be `keyed` or a `singleton`, because leaves do not know each other");
    }
    args
}

/// Reads the options of `#[api(..)]`.
pub(crate) fn parse_api_args(tokens: TokenStream, errors: &mut CompileErrors) -> ApiArgs {
    let mut args = ApiArgs::default();
    for option in options(tokens, errors) {
        match option.name.unraw().to_string().as_str() {
            "idempotent" => args.idempotent = option.flag(errors),
            "idle" => args.idle_timeout_ms = option.duration_ms("30s", errors),
            "spawn" => args.spawn = option.flag(errors),
            "run_to_completion" => args.run_to_completion = option.flag(errors),
            "name" => args.name = option.wire_name(errors),
            "version" => args.version = option.number(errors),
            _ if args.call_settings.try_parse(&option, errors) => {}
            _ => option.report_unknown(
                "`#[api]`",
                API_OPTIONS,
                &[(SERVICE_OPTIONS, "in `#[service(..)]`")],
                errors,
            ),
        }
    }
    args
}

impl CallSettings {
    /// Parses `option` and returns `true` if it is a call setting.
    fn try_parse(&mut self, option: &AttrOption, errors: &mut CompileErrors) -> bool {
        match option.name.unraw().to_string().as_str() {
            "timeout" => self.timeout_ms = option.duration_ms("2s", errors),
            "max_extensions" => self.max_extensions = option.max_extensions(errors),
            "max_concurrent" => self.max_concurrent = option.positive_integer(errors),
            "queue" => self.queue = option.number(errors),
            "on" => self.on = option.selector(errors),
            "policy" => self.policy = option.policy(errors),
            "stragglers" => self.stragglers = option.stragglers(errors),
            "wait_for_provider" | "no_wait" => {
                self.wait = option.wait_flag(self.wait.take(), errors)
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use quote::quote;

    use super::*;

    fn faults(errors: CompileErrors) -> String {
        errors.into_tokens().to_string()
    }

    fn api_fault(tokens: TokenStream) -> String {
        let mut errors = CompileErrors::default();
        parse_api_args(tokens, &mut errors);
        assert_eq!(errors.count(), 1, "{}", faults(errors));
        faults(errors)
    }

    #[test]
    fn every_option_is_read() {
        let mut errors = CompileErrors::default();
        let args = parse_api_args(
            quote!(
                idempotent,
                timeout = "2s",
                max_concurrent = 64,
                queue = 256,
                on = "&db !@backup",
                stragglers = "finish",
                wait_for_provider,
                spawn,
                name = "store",
                version = 2,
            ),
            &mut errors,
        );
        assert_eq!(errors.count(), 0, "{}", faults(errors));
        assert!(args.idempotent && args.spawn);
        assert_eq!(
            (args.call_settings.timeout_ms, args.call_settings.max_concurrent),
            (Some(2000), Some(64))
        );
        assert_eq!((args.call_settings.queue, args.version), (Some(256), Some(2)));
        assert_eq!(args.call_settings.stragglers.unwrap(), "stragglers_finish");
        assert_eq!(args.call_settings.wait.unwrap(), "wait_for_provider");
        assert_eq!(args.call_settings.on.map(|on| on.value()).as_deref(), Some("&db !@backup"));
        assert_eq!(args.name.map(|name| name.value()).as_deref(), Some("store"));

        let mut errors = CompileErrors::default();
        let args = parse_service_args(
            quote!(
                global,
                name = "u",
                version = "1.2.0-rc.1",
                on = "*",
                no_wait,
                transparent,
                crate = "my::nebula"
            ),
            &mut errors,
        );
        assert_eq!(errors.count(), 0, "{}", faults(errors));
        assert!(args.global && args.transparent && args.krate.is_some());
        assert_eq!(args.call_settings.wait.unwrap(), "no_wait");
    }

    #[test]
    fn invalid_option_does_not_affect_the_others() {
        let mut errors = CompileErrors::default();
        let args = parse_api_args(
            quote!(max_concurrent = 0, "x", timeout(2), bogus, idempotent),
            &mut errors,
        );
        assert!(args.idempotent);
        assert_eq!(errors.count(), 4, "{}", faults(errors));
    }

    #[test]
    fn errors_suggest_a_fix() {
        for (tokens, expected) in [
            (quote!(bogus), "unknown option `bogus` for `#[api]`; expected one of: idempotent"),
            (quote!(global), "belongs in `#[service(..)]`"),
            (quote!(timeout), "write `timeout = \\\"2s\\\"`"),
            (quote!(timeout = 2), "write `timeout = \\\"2s\\\"`"),
            (quote!(timeout = "2"), "a number and a unit"),
            (quote!(timeout = "0s"), "zero"),
            (quote!(timeout = "25h"), "24 hours"),
            (quote!(timeout = "99999999999999999999h"), "24 hours"),
            (quote!(max_concurrent = 0), "greater than zero"),
            (quote!(queue = -1), "an unsigned integer"),
            (quote!(queue = 5_000_000_000), "at most 4294967295"),
            (quote!(queue = "5"), "an unsigned integer"),
            (quote!(max_extensions = 1001), "at most 1000; raise the timeout for longer calls"),
            (quote!(max_extensions = "3"), "an unsigned integer"),
            (quote!(max_extensions), "write `max_extensions = 2`"),
            (quote!(idempotent = true), "does not take a value"),
            (quote!(idempotent, idempotent), "duplicate option `idempotent`"),
            (quote!(no_wait, wait_for_provider), "are mutually exclusive"),
            (quote!(stragglers = "drop"), "`\\\"cancel\\\"` or"),
            (quote!(policy = "sticky"), "write `.policy(Policy::sticky(key))` on the call"),
            (
                quote!(policy = "fastest"),
                "unknown policy `fastest`; expected one of `\\\"local_first\\\"`, ",
            ),
            (quote!(policy = round_robin), "write `policy = \\\"round_robin\\\"`"),
            (quote!(policy), "write `policy = \\\"round_robin\\\"`"),
            (quote!(name = ""), "empty"),
            (quote!(name = "a/b"), "must not contain `/`"),
            (quote!(name = "a b"), "must not contain ' '"),
            (quote!(name = "a\u{200b}"), r"must not contain '\\u{200b}'"),
            (quote!(name =), "expected a value after"),
            (quote!(on = "db"), "write `&db` for a tag or `@db` for a node"),
            (quote!(idempotent spawn), "expected `,`"),
        ] {
            let fault = api_fault(tokens);
            assert!(fault.contains(expected), "{expected:?} is not in {fault}");
        }
    }

    #[test]
    fn leaves_service_is_global_and_neither_keyed_nor_a_singleton() {
        let mut errors = CompileErrors::default();
        assert!(parse_service_args(quote!(leaves), &mut errors).global);
        assert_eq!(errors.count(), 0);
        for tokens in [quote!(leaves, keyed), quote!(singleton, leaves)] {
            let mut errors = CompileErrors::default();
            parse_service_args(tokens, &mut errors);
            assert_eq!(errors.count(), 1);
            assert!(faults(errors).contains("cannot be `keyed` or a `singleton`"));
        }
    }

    #[test]
    fn versions_have_three_numbers() {
        for (version, is_valid) in [
            ("1.2.0", true),
            ("2.1.0+build.7", true),
            ("1.2", false),
            ("01.2.0", false),
            ("", false),
        ] {
            let mut errors = CompileErrors::default();
            let args = parse_service_args(quote!(version = #version), &mut errors);
            assert_eq!(
                (args.version.is_some(), errors.count() == 0),
                (is_valid, is_valid),
                "{version}"
            );
        }
    }
}
