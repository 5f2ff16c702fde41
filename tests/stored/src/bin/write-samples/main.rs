//! Writes a sample of each stored format with the code of this commit: `write-samples DIRECTORY`.
//! The CLI of the same commit must be next to this program.

mod cluster;
#[cfg(target_os = "linux")]
mod jobs;

use std::panic::catch_unwind;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use nebula::call::StoredCall;
use nebula::codec::{self, Format};
use nebula::prelude::*;
use nebula::testing::{TestRealm, assert_contract};
use nebula::trust::Token;
use stored::shop::{CartClient, MailClient, Office, carts, letter, routed_clients};
use stored::{Log, SECOND, Samples, copy_private};

const POLICY: &str = r#"mode = "deny"
voters = ["allow &db"]

[services.Mail]
serve = ["allow &db"]
call = ["allow &web", "allow &till: send"]
"#;

/// No certificate expires, so that no test does.
const CLI_SCRIPT: &str = r#"
    new() { "$NEBULA" cert new "$@" --valid forever; }
    "$NEBULA" ca new --realm stored-shop --trust-domain shop.example
    for name in db web; do new $name- --tag $name --out certs/$name; done
    new stolen- --out certs/stolen
    new ops --role admin --out certs/ops
    new till-1 --role leaf --tag till --out certs/till-1
    "$NEBULA" policy check --strict policy.toml > policy.json
    "$NEBULA" context add shop --certs certs/ops --seed 127.0.0.1:9443
"#;

#[tokio::main]
async fn main() {
    let output = PathBuf::from(env::args_os().nth(1).expect("usage: write-samples DIRECTORY"));
    assert!(!output.exists(), "the samples of a release are written once");
    let files = Samples::empty();

    write_credentials(&files);
    write_contracts(&files);
    write_calls(&files).await;
    #[cfg(target_os = "linux")]
    jobs::write(&files).await;
    cluster::write(&files).await;

    fs::create_dir_all(&output).unwrap();
    copy_private(files.dir(), &output);
}

fn write_credentials(files: &Samples) {
    files.write("policy.toml", POLICY);
    let cli = env::current_exe().unwrap().with_file_name("nebula");
    let mut shell = Command::new("sh");
    shell.args(["-euc", CLI_SCRIPT]).current_dir(files.dir());
    shell.env("NEBULA", cli).env("MACULA_CONFIG_DIR", files.dir());
    assert!(shell.status().unwrap().success());
    files.add_policy(&["db", "web", "ops", "till-1"]);

    // The leaf that starts from this token gets its seed from the test.
    let token = Token::read(files.path("certs/till-1"), Vec::<String>::new()).unwrap();
    files.write("till-1.token", format!("{}\n", token.expose()));
}

fn write_contracts(files: &Samples) {
    let [mail, cart] = ["mail.toml", "cart.toml"].map(|name| files.path(name));

    // The first check writes the file, and fails.
    catch_unwind(|| assert_contract(Office::default(), &mail)).unwrap_err();
    catch_unwind(|| assert_contract(carts(&Log::default()), &cart)).unwrap_err();
    assert!(mail.exists() && cart.exists());
}

async fn write_calls(files: &Samples) {
    let node = TestRealm::new().node("web").start().await.unwrap();
    let write = |name: &str, call: StoredCall| {
        files.write(name, codec::encode(&call, Format::Cbor).unwrap());
    };

    let (mail, cart) = (MailClient::new(&node), CartClient::new(&node).key("ada"));
    let send = mail.send("ada".into(), letter()).header("tenant", "acme");
    write("send.cbor", send.on(sel!(&post)).timeout(7 * SECOND).try_into().unwrap());
    write("remind.cbor", cart.remind().try_into().unwrap());
    for (name, client) in routed_clients(&node) {
        write(&name, client.locate().try_into().unwrap());
    }
    node.shutdown().await.unwrap();
}
