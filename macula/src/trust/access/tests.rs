use std::sync::Arc;

use super::file::parse;
use super::*;
use crate::identity::NodeId;
use crate::trust::certificates::signed::Statement;
use crate::trust::samples::{self, POLICY};

/// `id` is `ROLE/NAME/TAG…`.
pub(super) fn principal(id: &str) -> Principal {
    let statement = Statement::NodeKey(NodeId::from_bytes([1; 32]));
    let mut certificate = samples::verifier().verify(samples::CREDENTIAL, statement, 0).unwrap();
    certificate.id = format!("spiffe://example.org/nebula/shop/{id}").parse().unwrap();
    Principal { node: NodeId::from_bytes([7; 32]), certificate: Some(Arc::new(certificate)) }
}

/// Those of a fixed set of nodes to which the sample grants the permission.
fn holders(permission: Option<Permission<'_>>) -> String {
    let Some(permission) = permission else { return "anyone".to_owned() };
    let policy = parse(POLICY.as_bytes()).unwrap();
    let nodes = "admin/ops member/deploy member/db/db member/web-/web leaf/till-7/till \
        leaf/till-9/till member/billing/billing member/voter/voter member/worker/worker \
        member/bridge- member/nobody";
    let nodes = Vec::from_iter(nodes.split(' ').map(principal));
    let granted = nodes.iter().filter(|node| policy.check(node, permission).is_ok());
    Vec::from_iter(granted.map(Subject::name)).join(" ")
}

fn method_access(_service: &str, method: &str) -> Option<MethodAccess> {
    match method {
        "for_members" => Some(MethodAccess::Members),
        "for_providers" => Some(MethodAccess::Providers),
        "for_admins" => Some(MethodAccess::Admins),
        _ => None,
    }
}

#[test]
fn each_service_has_the_providers_and_callers_of_its_kind() {
    for (service, method, providers, callers) in [
        ("Sales", "report", "db", "ops web- till-7"),
        ("Sales", "list_all", "db", "ops web- till-7"),
        ("Sales", "wipe", "db", "web-"),
        ("sales", "wipe", "", "ops"),
        ("Säle", "wipe", "", "ops"),
        ("Sales@hq", "wipe", "db", "web-"),
        ("nebula.bridged.Sales", "wipe", "db", "web-"),
        ("nebula.keys.Sales", "ask", "db", "db"),
        ("event:Sold", "deliver", "billing", "db"),
        ("event:Sold:2@mail", "handle", "billing", "db"),
        ("event:Sold:x", "deliver", "", ""),
        ("nebula.feed.0", "deliver", "billing", "db"),
        ("nebula.events.Sold:2", "fetch", "db", "billing"),
        ("nebula.votes", "for_providers", "voter", "voter"),
        ("nebula.votes", "for_members", "voter", "anyone"),
        ("nebula.votes", "change", "voter", "ops deploy"),
        ("nebula.votes", "recover", "voter", "ops deploy"),
        ("nebula.locks", "acquire", "voter", "anyone"),
        ("nebula.jobs.default", "for_members", "worker", "anyone"),
        ("nebula.jobs.default", "show", "worker", "ops deploy"),
        ("nebula.importer", "release", "bridge-", "bridge-"),
        ("nebula.imports.logs", "read", "bridge-", "bridge-"),
        ("nebula.leaf.publisher", "hold", "anyone", "anyone"),
        ("nebula.dht", "request", "anyone", "anyone"),
        ("nebula.node", "for_members", "anyone", "anyone"),
        ("nebula.node", "drain", "anyone", "ops deploy"),
        ("nebula.node", "events", "anyone", "ops deploy"),
        ("nebula.node", "unlisted", "anyone", "ops deploy"),
        ("nebula.replica", "for_admins", "anyone", "ops deploy"),
        ("nebula.unknown", "get", "", "ops"),
    ] {
        let metadata = |key: &str| (key == "event").then_some("Sold");
        assert_eq!(holders(Permission::to_serve(service, metadata)), providers, "{service}");
        let to_call = Permission::to_call(service, method, metadata, method_access);
        assert_eq!(holders(to_call), callers, "{service}.{method}");
    }
}

#[test]
fn denial_names_the_rule_or_the_key_that_lacks_one() {
    let policy = parse(POLICY.as_bytes()).unwrap();
    let till = principal("leaf/till-9/till");
    let denial = policy.check(&till, Permission::Call("Sales", "report")).unwrap_err();
    let message = "`till-9` may not call `Sales.report`: line 10 of policy.toml is `deny @till-9`";
    assert_eq!(denial.to_reply(), format!("policy: {message}"));
    assert_eq!(Denial::message_in_reply(&denial.to_reply()), Some(message));
    let denial = policy.check(&till, Permission::Publish("shop.Sold")).unwrap_err();
    assert_eq!(
        denial.reason,
        "no rule under `events.\"shop.Sold\".publish` in policy.toml allows it"
    );
}

#[test]
fn node_without_a_certificate_matches_only_its_id() {
    let who = Principal { node: NodeId::from_bytes([7; 32]), certificate: None };
    let file = format!("mode='deny'\nvoters=['allow #{}']\nbridges=['allow @b*']", who.node);
    let policy = parse(file.as_bytes()).unwrap();
    assert!(policy.check(&who, Permission::Vote).is_ok());
    assert!(policy.check(&who, Permission::Bridge).is_err());
}

#[test]
fn invalid_file_names_its_line_and_the_cause() {
    let too_many = format!("admins = [{}\n'allow *']", "'allow *',".repeat(MAX_RULES));
    let too_long = format!("admins = ['allow @{}']", "a".repeat(2048));
    let too_deep = format!("admins = {}", "[".repeat(100_000));
    for (rest, expected) in [
        ("admin = []", "line 2: unknown field `admin`"),
        ("admins = 'allow *'", "line 2: invalid type: string \"allow *\", expected a list"),
        ("admins = [\n'allow *',\n'&db']", "line 4: invalid rule `&db`"),
        ("admins = ['deny @a\u{200b}']", "line 2: a rule must have"),
        ("admins = [“allow *”]", "line 2: "),
        ("[services.A]\nserve = ['allow *: get']", "line 3: only `call` rules"),
        ("[services.A]\npublish = []", "line 3: unknown field `publish`"),
        ("[services.A]\nvoters = []", "line 3: unknown field `voters`"),
        ("[services.A]\n[services.A]", "line 3: duplicate key"),
        ("[services.'A@hq']", "line 2: invalid name `A@hq`: omit `@`"),
        ("[services.'*A']", "line 2: invalid name"),
        ("[services.'nebula.node']", "line 2: invalid name `nebula.node`: it is built in"),
        ("[events.'A:2']", "line 2: invalid name `A:2`: omit the version"),
        (&too_many, "line 3: a list must have at most 256 rules"),
        (&too_long, "line 2: a rule must have at most 2048 bytes"),
        (&too_deep, "line 2: "),
    ] {
        let error = parse(format!("mode = 'deny'\n{rest}").as_bytes()).unwrap_err();
        assert!(error.starts_with(expected), "{rest:.80}: {error}");
    }
    for (file, line) in [("", 1), ("# Only a comment.", 1), ("\nmode = 'allow'", 2)] {
        let error = parse(file.as_bytes()).unwrap_err();
        assert!(error.starts_with(&format!("line {line}: expected `mode = ")), "{error}");
    }
    assert!(parse(b"mode = 'deny'\n# caf\xe9").unwrap_err().starts_with("line 2 is not UTF-8"));
}

#[test]
fn file_reads_alike_however_it_was_saved() {
    let status = |bytes: &[u8]| parse(bytes).unwrap().status;
    let windows = format!("\u{feff}# Café\r\n{}", POLICY.replace('\n', " \r\n"));
    for variant in [
        windows.into_bytes(),
        POLICY.replace("    ", "\t").trim_end().into(),
        POLICY.replace("\"deny\"", "'Deny'").replace(": report, ", ":report,").into_bytes(),
    ] {
        assert_eq!(status(&variant), status(POLICY.as_bytes()));
    }
    for changed in [
        POLICY.replace("member", "admin"),
        POLICY.replace("till-9", "till-8"),
        POLICY.replace("\"deny\"", "'audit'"),
    ] {
        assert_ne!(status(changed.as_bytes()).fingerprint, status(POLICY.as_bytes()).fingerprint);
    }
}

#[test]
fn only_a_file_without_any_trace_of_a_policy_is_foreign() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("policy.toml");
    let read = |text: &str| {
        std::fs::write(&path, text).unwrap();
        assert!(load::read(&path).is_err(), "{text}");
        load::read_unless_foreign(&path)
    };
    for foreign in ["[retry]\nattempts = 3", "\u{feff}name = 'allowance'\r\n[limits]\r\nmode = 1"] {
        assert!(read(foreign).unwrap().is_none(), "{foreign}");
    }
    for damaged in [
        "",
        "# mode = 'deny'",
        "[retry\nattempts = 3",
        "mod = 'Deny'",
        "Mode = 'dney'",
        "[policy]\nmode = 'audit'",
        "[service.Sales]\ncall = ['allow &web']",
        "[retry]\nattempts = 3\n[events]",
    ] {
        assert!(read(damaged).is_err(), "{damaged}");
    }
}

#[test]
fn file_is_never_overlooked() {
    let dir = tempfile::tempdir().unwrap();
    let read = || load::read(&load::path_in(dir.path()));
    assert!(read().unwrap().is_none());
    let path = dir.path().join("Policy.TOML");
    std::fs::write(&path, POLICY).unwrap();
    assert!(read().unwrap().is_some());
    std::fs::write(&path, format!("{POLICY}{}", "\n".repeat(256 << 10))).unwrap();
    assert!(read().is_err());
    #[cfg(unix)]
    {
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("missing", &path).unwrap();
        assert!(read().unwrap_err().to_string().contains("links to a file"));
    }
}

#[test]
fn error_names_a_no_break_space() {
    for line in ["admins =\u{a0}['allow *']", "admins = ['allow\u{a0}*']"] {
        let error = parse(format!("mode = 'deny'\n{line}").as_bytes()).unwrap_err();
        assert!(error.starts_with("line 2") && error.contains("no-break space"), "{error}");
    }
    let error = macula_selector::topology::from_toml("[nodes]\ndb =\u{a0}['eu']").unwrap_err();
    assert!(error.to_string().contains("no-break space"), "{error}");
}
