#![cfg(target_os = "linux")]

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use invoices::books::{self, Books, BooksError};
use rusqlite::Connection;
use test_support::process::{Process, eventually, program};

const PAST: &str = "2020-01-01";
const FUTURE: &str = "9999-01-01";

fn database(path: &Path) -> Connection {
    books::create(path).unwrap();
    let db = Connection::open(path).unwrap();
    db.busy_timeout(Duration::from_secs(60)).unwrap();
    db
}

fn charge(db: &Connection, day: &str, cents: i64) {
    let sql = "INSERT INTO charges (customer, day, cents) VALUES ('ada', ?1, ?2)";
    db.execute(sql, (day, cents)).unwrap();
}

/// The amount, node and fencing token of each invoice.
fn invoices(db: &Connection) -> Vec<(i64, String, i64)> {
    let mut rows = db.prepare("SELECT cents, node, token FROM invoices ORDER BY number").unwrap();
    rows.query_map([], |row| row.try_into()).unwrap().map(Result::unwrap).collect()
}

#[test]
fn stalled_holder_cannot_write_after_the_next_holder_has_read() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("books.db");
    let db = database(&path);
    charge(&db, PAST, 300);
    let mut old = Books::open(&path, "old".into(), 1).unwrap();
    let mut new = Books::open(&path, "new".into(), 2).unwrap();

    let late = old.next_draft().unwrap().unwrap();
    let draft = new.next_draft().unwrap().unwrap();
    assert_matches!(old.write(&late), Err(BooksError::StaleToken));
    new.write(&draft).unwrap();
    assert_eq!(invoices(&db), [(300, "new".into(), 2)]);
}

#[test]
fn charge_stays_open_when_it_arrives_between_draft_and_invoice() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("books.db");
    let db = database(&path);
    let mut books = Books::open(&path, "one".into(), 1).unwrap();
    charge(&db, PAST, 300);
    let draft = books.next_draft().unwrap().unwrap();
    charge(&db, PAST, 50);
    books.write(&draft).unwrap();

    let draft = books.next_draft().unwrap().unwrap();
    books.write(&draft).unwrap();
    assert_eq!(invoices(&db), [(300, "one".into(), 1), (50, "one".into(), 1)]);
}

#[test]
#[ignore = "slow"]
fn another_process_bills_the_rest_when_the_lock_holder_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let db = database(&home.path().join("books.db"));
    charge(&db, PAST, 300);
    charge(&db, FUTURE, 7);
    charge(&db, PAST, 200);
    let mut nodes = BTreeMap::from(["n1", "n2", "n3"].map(|name| {
        let mut node = program(env!("CARGO_BIN_EXE_invoices"), home.path());
        node.envs([("HOSTNAME", name), ("VOTES", name), ("VOTERS", "n1,n2,n3")]);
        node.envs([("DATABASE", "books.db"), ("PERIOD_SECONDS", "1"), ("PROBES", "127.0.0.1:0")]);
        (name, Process::start(&mut node))
    }));

    let (cents, first, first_token) = eventually("an invoice", || invoices(&db).pop());
    assert_eq!(cents, 500);
    drop(nodes.remove(first.as_str()));
    charge(&db, PAST, 40);
    let (cents, second, token) = eventually("the next invoice", || invoices(&db).get(1).cloned());
    assert_eq!(cents, 40);
    assert!(second != first && token > first_token, "{:?}", invoices(&db));

    nodes.values_mut().for_each(Process::stop);
    assert_eq!(invoices(&db).len(), 2);
}
