//! The commands for certificates, with our own CA and with OpenSSL's.

mod blind_spots;

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use nebula::prelude::*;
use tempfile::TempDir;
use test_support::{TestCa, write_private};

use crate::common::{Message, Store, UsersClient, visits};
use crate::{assert_output, output, text};

const GUIDE: &str = include_str!("../../../../docs/operations/certificates.md");
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

/// The first code block of this language in a section of the guide.
fn guide_block(heading: &str, language: &str) -> &'static str {
    let section = GUIDE.split("## ").find(|it| it.starts_with(heading)).unwrap();
    section.split(&format!("```{language}\n")).nth(1).unwrap().split("```").next().unwrap()
}

/// An operator's working directory.
struct Workstation(TempDir);

impl Workstation {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    async fn shell(&self, script: &str) -> Output {
        let (bin, dir) = (Path::new(env!("CARGO_BIN_EXE_nebula")).parent().unwrap(), self.0.path());
        let mut shell = Command::new("bash");
        shell.env_clear().current_dir(dir).env("HOME", dir);
        shell.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
        shell.env("MACULA_RUNTIME_DIR", dir.join("run"));
        output(shell, &["-ec", script]).await
    }

    async fn expect(&self, script: &str, status: i32, expected: &str) {
        assert_output(&self.shell(script).await, status, expected);
    }

    /// Runs the first shell block of a section of the guide.
    async fn run_guide(&self, heading: &str, change: impl FnOnce(&str) -> String) {
        self.expect(&change(guide_block(heading, "sh")), 0, "").await;
    }

    /// Starts a node with the certificate in the directory of its name.
    async fn start(&self, name: &str, tag: &str) -> Node {
        let dir = self.0.path();
        let node = Node::builder(name).realm("shop").tag(tag).certs(dir.join(name));
        let node = node.allow_cookie(false).identity(dir.join(format!("{name}.key")));
        node.seeds_from_env(false).runtime_dir(dir.join("run")).serve(Store).start().await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_issues_certificates_and_revokes_a_node() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let (db, web) = (ops.start("db-1", "db").await, ops.start("web-1", "web").await);
    ops.expect("nebula --certs ops doctor --table --verbose", 0, "all names and tags are proved")
        .await;
    ops.expect("nebula nodes --realm shop", 3, "give the CLI one with `--certs`").await;
    let with_secret = "MACULA_COOKIE=the-secret-before-the-migration nebula nodes --realm shop";
    ops.expect(with_secret, 3, "requires a certificate; give the CLI one with `--certs`").await;
    ops.expect("nebula cert new till --role leaf", 0, "shop/leaf/till").await;
    ops.expect("nebula --certs till call Users.find 1", 4, "open_to_leaves").await;

    ops.expect("nebula --certs db-1 revoke web-1 --yes", 4, "has the role `member`").await;
    ops.expect("nebula --certs ops revoke ops --yes", 4, "the CLI's own certificate").await;
    ops.expect("nebula context add shop --certs ops; nebula context use shop", 0, "").await;
    ops.expect("nebula revoke web-1", 2, "disconnects web-1").await;
    for alias in [&*web.id().to_string(), "@web-1", "web-*", "web-1/"] {
        ops.expect(&format!("nebula revoke '{alias}' --yes"), 4, "such as `web-1`").await;
    }
    ops.expect("nebula revoke till --before 2999-01-01T00:00:00Z", 2, "in the future").await;
    assert!(db.mesh().revocations().is_empty());
    ops.expect("nebula revoke web-1 --yes --table", 0, "is revoked on 1 node: db-1").await;
    assert!(db.nodes().get(web.id()).is_none());
    ops.expect("nebula nodes --table", 0, "web-1 revoked").await;
    ops.expect("nebula nodes --all", 0, r#""is_revoked":true"#).await;
    ops.expect("nebula doctor --table", 0, "the revocation is in force").await;
    web.shutdown().await.unwrap();
    ops.expect("nebula revoke --list", 0, r#""name":"web-1""#).await;
    ops.expect("nebula --certs web-1 nodes", 3, "certificate `web-1` is revoked").await;
    let exported = ops.shell("nebula revoke --export").await;
    let stored = fs::read_to_string(ops.0.path().join("db-1.key.revoked")).unwrap();
    assert_eq!(text(&exported.stdout), stored);

    ops.expect("nebula cert renew web-1; nebula --certs web-1 nodes", 0, "db-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn following_events_without_admin_rights_fails_although_the_cli_lacks_the_policy() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let policy = "mode = 'deny'
        services.Users.serve = ['allow &db']
        events.Message.publish = ['allow &db']";
    fs::write(ops.0.path().join("db-1/policy.toml"), policy).unwrap();
    ops.expect("nebula policy check db-1/policy.toml --table", 0, "valid: mode deny").await;
    let db = ops.start("db-1", "db").await;
    db.publish(Message { room: "kitchen".into(), text: "hello".into() }).await.unwrap();
    ops.expect("nebula --certs web-1 events Message", 77, "`web-1` may not administer").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn following_events_fails_when_the_certificate_is_revoked() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let _db = ops.start("db-1", "db").await;
    // The first line says that the command is waiting for events.
    let script = "set -o pipefail; timeout 50 nebula --certs web-1 events Message 2>&1 |
        { read -r; nebula --certs ops revoke web-1 --yes; cat >&2; }";
    ops.expect(script, 3, "cannot follow events: certificate `web-1` is revoked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_has_its_own_exit_status() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let policy = "mode = 'deny'\nvoters = ['allow &db']\nservices.'*'.serve = ['allow &db']";
    fs::write(ops.0.path().join("db-1/policy.toml"), policy).unwrap();
    fs::write(ops.0.path().join("ops/policy.toml"), "mode = 'deny'").unwrap();
    let db = ops.start("db-1", "db").await;
    db.serve(visits()).await.unwrap();
    let _voter = nebula_voter::Voter::in_memory().among(["db-1"]).start_on(&db).await.unwrap();
    for (command, status, expected) in [
        ("web-1 call Users.find 1", 77, "may not call"),
        ("web-1 call Users.find 1 --all", 77, "0 of 1 node"),
        ("web-1 keys Visits", 77, "may not administer"),
        ("web-1 resume db-1", 77, "may not administer"),
        ("web-1 resume db-9", 4, "unknown node"),
        ("db-1 voters add db-2", 77, "may not administer"),
        ("ops call Users.find 1", 77, "`db-1` may not serve"),
        ("ops locks", 77, "may not be a voter"),
        ("ops voters", 1, "may not be a voter"),
    ] {
        let script = format!("nebula --certs {command}");
        ops.expect(&script, status, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_does_not_start_without_a_required_policy() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    // The port is taken, so that a relay that ignores the variable exits too.
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let taken = socket.local_addr().unwrap();
    for (certs, reason) in [("--certs db-1", "db-1/policy.toml"), ("", "no certificate directory")]
    {
        let relay = format!("nebula relay --realm shop --listen {taken} {certs}");
        ops.expect(&format!("MACULA_REQUIRE_POLICY=1 {relay}"), 3, reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_check_compares_the_names_with_a_live_cluster() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let _db = ops.start("db-1", "db").await;
    let file = ops.0.path().join("policy.toml");
    fs::write(&file, "mode = 'deny'\nservices.Users.call = ['deny &web: renmae']").unwrap();
    ops.expect("nebula policy check --strict", 0, "deny").await;
    let check = "nebula --certs ops policy check --strict --live";
    ops.expect(check, 1, "did you mean `rename`?").await;

    let manifest = include_str!("../../../../deploy/kubernetes/components/certs/policy.yaml");
    let (_, deployed) = manifest.split_once("policy.toml: |").unwrap();
    fs::write(&file, deployed).unwrap();
    ops.expect(check, 0, "audit").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_name_that_a_shared_certificate_covers_is_partial() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    ops.expect("nebula cert new web- --tag web; mv web- web-2", 0, "").await;
    let _web = ops.start("web-2", "web").await;
    ops.expect("nebula --certs ops revoke web-2 --yes", 4, "revoke that name").await;
    ops.expect("nebula --certs ops revoke web-3 --yes", 6, "revoke `web-`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_short_name_or_a_selector_names_the_certificates_that_it_spares() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let script = "nebula cert new app@h1 --tag app; nebula cert new app@ --tag app --out app@h2";
    ops.expect(script, 0, "").await;
    let db = ops.start("db-1", "db").await;
    let _apps = (ops.start("app@h1", "app").await, ops.start("app@h2", "app").await);
    db.wait_for_nodes(3, Duration::from_secs(60)).await.unwrap();

    let revoke = |args: &str| format!("nebula --certs ops revoke {args}");
    for selector in ["@app", "'&app'", r#"'@"app@h2"'"#] {
        ops.expect(&revoke(&format!("{selector} --yes")), 4, "such as `app@").await;
    }
    ops.expect(&revoke("app"), 2, "revoke `app@`, `app@h1`").await;
    assert!(db.mesh().revocations().is_empty());

    ops.expect(&revoke("app --yes"), 6, "revoke `app@`, `app@h1`").await;
    ops.expect(&revoke("ap --yes"), 0, "no connected node").await;
    ops.expect(&revoke("app@h1 --yes"), 0, "disconnected app@h1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bridge_rejects_a_world_readable_outer_secret() {
    let ops = Workstation::new();
    // The inner realm has the same secret, so a bridge that has read the file exits too.
    let bridge = "MACULA_COOKIE=the-same-secret-in-both-realms nebula bridge hq --realm hq \
        --export Stock --outer-realm world --outer-cookie-file world.cookie";
    let (exposed, read) = ("readable by other users", "must differ from this cluster's");
    ops.expect("echo the-same-secret-in-both-realms > world.cookie", 0, "").await;

    for (mode, expected) in [("644", [true, false]), ("600", [false, true])] {
        let script = format!("chmod {mode} world.cookie; {bridge}");
        let output = ops.shell(&script).await;
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        let printed = [exposed, read].map(|message| text(&output.stderr).contains(message));
        assert_eq!(printed, expected, "{script}: {output:?}");
    }
    ops.expect(&format!("rm world.cookie; {bridge}"), 2, "not exist").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_that_would_leave_no_member_is_refused_and_leaves_nothing_behind() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let db = ops.start("db-1", "db").await;
    ops.expect("nebula --certs ops revoke db-1 --yes", 4, "no member would remain").await;
    ops.expect("nebula --certs ops nodes; ! ls .config/macula/*.revoked", 0, "db-1").await;
    assert!(db.mesh().revocations().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn revoke_counts_leaves_and_doctor_guards_the_revocation() {
    let ops = Workstation::new();
    let script = "nebula ca new --realm shop; nebula ca new --realm shop --ca next
        nebula cert new ops --role admin; nebula cert new db-1 --tag db --ca next
        nebula cert new till- --role leaf --tag eu --out till-7 --ca next
        cat .config/macula/shop.ca/ca.crt next/ca.crt | tee ops/ca.crt db-1/ca.crt";
    ops.expect(script, 0, "").await;
    let db = ops.start("db-1", "db").await;
    let dir = ops.0.path();
    let till = Node::builder("till-7").realm("shop").certs(dir.join("till-7")).allow_cookie(false);
    let till = till.identity(dir.join("till.key")).seeds_from_env(false).local_discovery(false);
    let till = till.seed(db.local_addr().to_string()).start().await.unwrap();
    till.wait_for_nodes(1, Duration::from_secs(60)).await.unwrap();

    let revoke = |name: &str| format!("nebula --certs ops revoke {name}");
    ops.expect(&revoke("printer"), 2, "disconnects no connected node").await;
    ops.expect(&revoke("sha256:12ab --yes"), 2, "invalid key").await;
    ops.expect(&revoke("SHA256:12AB --yes"), 2, "invalid key").await;
    ops.expect(&revoke("spiffe://example.org/offline --yes"), 4, "not its SPIFFE id").await;
    ops.expect(&revoke("till-7 --yes --before 2020-01-01T00:00:00Z"), 6, "revoke `till-`").await;
    let key = till.mesh().trust_status().certificate.unwrap().key;
    ops.expect("nebula cert show till-7", 0, &key).await;
    ops.expect(&revoke(&format!("{key} --yes")), 0, "disconnected 1 hidden node").await;
    ops.expect(&format!("COLUMNS=80 {}", revoke("--list --table")), 0, &key).await;

    let script = "nebula cert renew ops --ca next; nebula --certs ops doctor --table";
    ops.expect(script, 1, &format!("would drop the revocations of `{key}`, `till-7`")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_knows_the_root_of_a_trusted_intermediate() {
    let ops = Workstation::new();
    let root = TestCa::new();
    let [old, new] = [(); 2].map(|()| root.intermediate_with(|_| ()));
    let issue = |ca: &TestCa, name: &str, id: &str| {
        let dir = ops.0.path().join(name);
        write_private(&dir.join("ca.crt"), format!("{}{}", old.intermediates, root.root));
        ca.issue(&dir, id);
    };
    issue(&old, "ops", "shop/admin/ops");
    issue(&old, "db-1", "shop/member/db-1/db");
    let db = ops.start("db-1", "db").await;
    let doctor = "nebula --certs ops doctor --table --verbose";
    let report = ops.shell(doctor).await;
    assert!(!text(&report.stdout).contains("[ca-unused]"), "{report:?}");
    assert!(text(&report.stdout).contains("the issuer of the trusted CA"), "{report:?}");

    ops.expect("nebula --certs ops revoke printer --yes", 0, "").await;
    db.shutdown().await.unwrap();
    issue(&new, "ops", "shop/admin/ops");
    issue(&new, "db-1", "shop/member/db-1/db");
    let _db = ops.start("db-1", "db").await;
    ops.expect(doctor, 1, "of `printer`, unless that CA was in their admin's `tls.crt`").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_overwrite_no_key_and_reject_what_no_node_could_use() {
    let ops = Workstation::new();
    ops.expect("nebula cert new db-1", 2, "there is no CA").await;
    ops.expect("nebula ca new --realm shop; nebula cert new db-1", 0, r#""expires":null"#).await;
    let keys = async || ops.shell("cat .config/macula/shop.ca/ca.key db-1/tls.key").await.stdout;
    let before = keys().await;
    for (command, status, expected) in [
        ("ca new --realm shop", 4, "has a CA already"),
        ("cert new db-1", 4, "has a certificate already"),
        ("cert new ../db-2", 2, "no space or slash"),
        ("cert new db-2 --role root", 2, "`member`, `admin` or `leaf`"),
        ("cert new db-2 --valid 0s", 2, "expected a duration"),
        ("cert show nowhere", 4, "it does not exist"),
        ("ca new --realm lab --trust-domain Example.org", 2, "lowercase"),
    ] {
        ops.expect(&format!("nebula {command}"), status, expected).await;
    }
    assert!(before.len() > 200 && keys().await == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_never_makes_a_node_trust_another_ca() {
    let ops = Workstation::new();
    ops.expect("nebula ca new --realm shop; nebula cert new db-1", 0, "").await;
    ops.expect("nebula ca new --realm shop --ca next", 0, "").await;
    ops.expect("nebula cert renew db-1 --ca next", 4, "does not have this CA").await;
    ops.expect("cat next/ca.crt >> db-1/ca.crt; nebula cert renew db-1 --ca next", 0, "").await;
    ops.expect("cp next/ca.crt db-1/; nebula cert renew db-1", 4, "does not have this CA").await;
    ops.expect("cmp next/ca.crt db-1/ca.crt; nebula cert show db-1", 0, "").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn certificates_of_openssl_work_with_each_key_type_and_an_intermediate() {
    test_support::require("openssl");
    let ops = Workstation::new();
    let ca = "openssl req -x509 -noenc -days 9 -newkey";
    let script = format!(
        "{ca} rsa:2048 -keyout root.key -out root.crt -subj /CN=root
         {ca} ec -pkeyopt ec_paramgen_curve:P-384 -keyout issuer.key -out issuer.crt \
           -subj /CN=issuer -CA root.crt -CAkey root.key -addext basicConstraints=critical,CA:TRUE"
    );
    ops.expect(&script, 0, "").await;
    let keys = [P256, "rsa:2048", "rsa:4096", "ed25519", &P256.replace("256", "384")];
    let mut nodes = Vec::new();
    for (number, key) in keys.into_iter().enumerate() {
        let name = format!("db-{number}");
        ops.run_guide("Use your own CA", |it| it.replace("db-1", &name).replace(P256, key)).await;
        if number < 2 {
            // cert-manager writes PKCS #1 and SEC 1 by default.
            let script = format!("cd {name}; openssl pkey -traditional -in tls.key -out new.key");
            ops.expect(&format!("{script}; mv new.key tls.key"), 0, "").await;
        }
        nodes.push(ops.start(&name, "db").await);
    }
    for (from, to) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let users = UsersClient::new(from);
        users.find(1).on(nebula::nodes::node(to.name())).wait_for_provider().await.unwrap();
    }
    let script = "nebula ca new --realm shop --ca own; nebula cert new a --ca own
        openssl verify -x509_strict -purpose sslclient -CAfile a/ca.crt a/tls.crt";
    ops.expect(script, 0, "a/tls.crt: OK").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn requests_of_each_key_type_get_the_identity_that_the_signer_names() {
    test_support::require("openssl");
    let ops = Workstation::new();
    ops.expect("nebula ca new --realm shop", 0, "").await;
    ops.run_guide("Keep keys on their nodes", str::to_owned).await;
    let request = "openssl req -new -noenc -subj /CN=ops -keyout new.key -out new.csr \
        -addext subjectAltName=URI:spiffe://cluster.local/nebula/shop/admin/ops \
        -addext basicConstraints=CA:TRUE -addext 1.2.3.4=critical,ASN1:NULL -newkey";
    let install = "test ! -e db-1/tls.key; mkdir -p node; cp db-1/* node; cp new.key node/tls.key
        openssl verify -x509_strict -purpose sslclient -CAfile node/ca.crt node/tls.crt
        echo 'mode = \"deny\"' > node/policy.toml; nebula cert show node";
    let renew = "nebula cert renew db-1 --csr new.csr > /dev/null";
    for key in [P256, &P256.replace("256", "384"), "ed25519 -outform DER", "rsa:2048 -sha512"] {
        let script = format!("{request} {key}; {renew}; {install}");
        ops.expect(&script, 0, "nebula/shop/member/db-1/db\"").await;
    }
    ops.expect("nebula cert renew node --csr new.csr", 4, "a directory without a key").await;
    ops.expect("nebula cert new db-2 --csr new.key", 4, "expected a certificate signing").await;
    for (key, expected) in [
        ("rsa:1024", "2048 to 4096 bits"),
        (&P256.replace("256", "521"), "P-256 or P-384"),
        (&format!("{P256} -sha1"), "sign the request with SHA-256"),
    ] {
        ops.expect(&format!("{request} {key}; {renew}"), 4, expected).await;
    }
    ops.expect("nebula cert show db-1", 4, "use `--no-key`").await;
    ops.expect("nebula cert renew db-1", 4, "use `--csr FILE`").await;
    let unchanged = "test ! -e db-2; cmp db-1/tls.crt node/tls.crt; nebula cert show db-1 --no-key";
    ops.expect(unchanged, 0, r#""warnings":[]"#).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs openssl"]
async fn errors_in_files_of_openssl_name_their_cause() {
    test_support::require("openssl");
    let ops = Workstation::new();
    let p384 = P256.replace("256", "384");
    let script = format!(
        "openssl req -x509 -noenc -days 99 -newkey {p384} -keyout issuer.key -subj /CN=ca \
         | tee root.crt > issuer.crt"
    );
    ops.expect(&script, 0, "").await;
    let issue = format!("rm -rf db-1; {}", guide_block("Use your own CA", "sh"));
    ops.expect(&issue, 0, r#""warnings":[]"#).await;
    let sec1 = |option| format!("openssl ec -in db-1/tls.key {option} -out bad/tls.key");
    let pkcs8 =
        |option| format!("openssl ec -in db-1/tls.key {option} | openssl pkey -out bad/tls.key");
    for (change, expected) in [
        (sec1("-no_public"), "lacks its public part"),
        (pkcs8("-no_public"), "lacks its public part"),
        (sec1("-param_enc explicit"), "explicit curve parameters"),
        (pkcs8("-param_enc explicit"), "explicit curve parameters"),
        ("cat issuer.crt db-1/tls.crt > bad/tls.crt".to_owned(), "wrong order"),
        ("cp issuer.crt bad/tls.crt".to_owned(), "it is a CA certificate"),
        ("chmod 644 bad/tls.key".to_owned(), "defaultMode"),
    ] {
        let script = format!("rm -rf bad; cp -r db-1 bad; {change}; nebula cert show bad");
        ops.expect(&script, 4, expected).await;
    }
    for (option, expected) in [
        ("-sha512", "ECDSA and SHA-512"),
        ("-addext certificatePolicies=critical,1.2.3", "unsupported critical extension"),
    ] {
        ops.expect(&issue.replace("-days 30", option), 4, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_certificates_are_shown_examined_and_revoked_by_their_mapped_names() {
    let (ops, ca) = (Workstation::new(), test_support::TestCa::new());
    let dir = |name| ops.0.path().join(name);
    ca.issue_with(&dir("ops"), &["spiffe://cluster.local/nebula/shop/admin/ops"], |_| ());
    ca.issue_with(&dir("web-1"), &["spiffe://cluster.local/ns/shop/sa/web"], |_| ());
    ca.issue_with(&dir("db-1"), &["db-1.db.example.org"], |it| it.key_usages.clear());
    ops.expect("nebula cert show web-1", 4, "`[[identities]]` rule").await;
    for name in ["ops", "web-1", "db-1"] {
        let policy = guide_block("Use existing identities", "toml");
        fs::write(dir(name).join("policy.toml"), policy).unwrap();
    }
    ops.expect("nebula cert show web-1", 0, "nebula/shop/member/web-/web").await;
    ops.expect("nebula cert show db-1 --table", 0, "from db-1.db.example.org").await;
    ops.expect("nebula cert show db-1", 0, "`db-1` is not a valid X509-SVID").await;
    ops.expect("nebula cert renew db-1", 4, "renew it with its issuer").await;

    let _nodes = (ops.start("db-1", "db").await, ops.start("web-1", "web").await);
    ops.expect("nebula --certs web-1 doctor --table", 0, "[certificate-flawed]").await;
    ops.expect("nebula --certs ops revoke web- --yes", 0, "disconnected web-1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_that_is_redirected_to_a_file_is_valid() {
    let ops = Workstation::new();
    ops.expect("nebula ca new; nebula cert new till-7 --role leaf", 0, "").await;
    ops.expect("nebula cert token till-7", 2, "add `--seed HOST:PORT`").await;
    ops.expect("nebula cert token till-7 --seed 127.0.0.1:9443 > token", 0, "").await;
    Node::from_token(&fs::read_to_string(ops.0.path().join("token")).unwrap()).map(drop).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_pattern_of_offline_nodes_is_no_success() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let _db = ops.start("db-1", "db").await;
    for pattern in ["web-*", "@web-1", "&web"] {
        ops.expect(&format!("nebula --certs ops revoke '{pattern}' --yes"), 6, "literal").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_export_keeps_the_previous_revocations() {
    let ops = Workstation::new();
    ops.expect("echo previous > revoked.pem", 0, "").await;
    ops.shell(&format!("set +e\n{}", guide_block("Keep revocations", "sh"))).await;
    ops.expect("cat revoked.pem", 0, "previous").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn export_without_revocations_has_a_comment() {
    let ops = Workstation::new();
    ops.run_guide("Issue certificates", str::to_owned).await;
    let _db = ops.start("db-1", "db").await;
    let export = "nebula --certs ops revoke --export";
    ops.expect(export, 0, "# Nothing is revoked.").await;
}
