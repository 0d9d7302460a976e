//! Stand-ins for DynamoDB: dynalite, and as a second opinion moto.
//!
//! They say nothing of DynamoDB's speed, and each leaves something out. dynalite does one thing at a time, as DynamoDB
//! does it for one item, but does not tell what is there when a condition is not met. moto tells, but looks at the
//! condition first and writes then, so that two requests at the same time may both succeed: it is for one client at a time.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::ops::Deref;

use serde_json::{Value, json};

use crate::certificates::Certificates;
use crate::http::{self, PATIENCE};
use crate::server::{Recipe, Server};
use crate::tools;
use crate::wait::until;

/// The table for locks that every server has.
const TABLE: &str = "leasehold";

/// Serves one dynalite on two ports. Its arguments are the module, the plain port and the TLS port.
const WITH_TLS: &str = "
    const [module, plain, secure] = process.argv.slice(1), { readFileSync } = require('fs');
    const server = require(module)({ createTableMs: 0 });
    const files = { cert: readFileSync('server.pem'), key: readFileSync('server.key') };
    require('tls').createServer(files, socket => server.emit('connection', socket))
        .listen(+secure, '127.0.0.1', () => server.listen(+plain, '127.0.0.1'));
";

/// Which one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// dynalite, from npm, with its data in memory.
    Dynalite,
    /// The same with its data on the disk: it has them still when it was killed and is started again.
    Durable,
    /// dynalite in memory, with TLS on a second port: [`DynamoDb::tls_url`]. Its CA is `ca.pem` in its directory.
    Tls,
    /// moto, from PyPI.
    Moto,
}

/// A server that runs, with a table that has the key of leasehold's locks. It takes any credentials.
#[derive(Debug)]
pub struct DynamoDb {
    server: Server,
    tls_port: u16,
}

impl DynamoDb {
    /// Starts dynalite.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start() -> io::Result<Self> {
        Self::start_kind(Kind::Dynalite)
    }

    /// Starts one of these.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_kind(kind: Kind) -> io::Result<Self> {
        let tls_port = Cell::new(0);
        let server = Server::start(|port, folder| {
            let (host, number) = ("127.0.0.1".to_owned(), port.number().to_string());
            let (name, program, arguments) = match kind {
                Kind::Dynalite | Kind::Durable => {
                    let script = tools::node_module("dynalite/cli.js")?.display().to_string();
                    let data = folder.join("data").display().to_string();
                    let words =
                        ["--createTableMs", "0", "--deleteTableMs", "0", "--host", &host, "--port", &number];
                    let on_disk: &[&str] = if kind == Kind::Durable { &["--path", &data] } else { &[] };
                    let words = [&*script].into_iter().chain(words).chain(on_disk.iter().copied());
                    ("dynalite", tools::program("node")?, words.map(str::to_owned).collect())
                }
                Kind::Tls => {
                    Certificates::of(folder).make()?;
                    tls_port.set(port.companion());
                    let module = tools::node_module("dynalite/index.js")?.display().to_string();
                    let words =
                        ["-e", WITH_TLS, &module, &number, &port.companion().to_string()].map(str::to_owned);
                    ("dynalite", tools::program("node")?, words.into())
                }
                Kind::Moto => {
                    let words = ["-m", "moto.server", "-H", &host, "-p", &number].map(str::to_owned);
                    ("moto", tools::python()?, words.into())
                }
            };
            let addr = SocketAddr::from(([127, 0, 0, 1], port.number()));
            Ok(Recipe {
                name,
                program,
                arguments,
                fake_clock: false,
                ready: Box::new(move || make(addr, TABLE, &["lock_name"])),
            })
        })?;
        Ok(Self { server, tls_port: tls_port.get() })
    }

    /// The URL of the engine on it.
    pub fn url(&self) -> String {
        self.url_of(TABLE, self.addr())
    }

    /// The URL of the engine on the TLS port of a [`Kind::Tls`]. It names no CA.
    pub fn tls_url(&self) -> String {
        format!("dynamodb://key:secret@{TABLE}?endpoint=https://127.0.0.1:{}", self.tls_port)
    }

    /// The same of another table, or by way of a proxy.
    pub fn url_of(&self, table: &str, by: SocketAddr) -> String {
        format!("dynamodb://key:secret@{table}?endpoint=http://{by}")
    }

    /// The table that everybody uses.
    pub fn table(&self) -> &'static str {
        TABLE
    }

    /// Makes another table with these keys, all of them text.
    ///
    /// # Errors
    /// The server's own words.
    pub fn make_table(&self, table: &str, keys: &[&str]) -> io::Result<()> {
        until(format_args!("there was a table `{table}`"), || make(self.addr(), table, keys))
    }

    /// Does what an operation of DynamoDB's says.
    ///
    /// # Errors
    /// The server's own words.
    pub fn ask(&self, operation: &str, request: &Value) -> io::Result<Value> {
        let (status, answer) = ask(self.addr(), operation, request)?;
        if status == 200 { Ok(answer) } else { Err(io::Error::other(format!("{status}: {answer}"))) }
    }
}

/// All that a server can.
impl Deref for DynamoDb {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

fn make(addr: SocketAddr, table: &str, keys: &[&str]) -> io::Result<()> {
    let schema: Vec<Value> = keys
        .iter()
        .zip(["HASH", "RANGE"])
        .map(|(key, kind)| json!({ "AttributeName": key, "KeyType": kind }))
        .collect();
    let types: Vec<Value> =
        keys.iter().map(|key| json!({ "AttributeName": key, "AttributeType": "S" })).collect();
    let request = json!({
        "TableName": table, "KeySchema": schema, "AttributeDefinitions": types, "BillingMode": "PAY_PER_REQUEST",
    });
    let (status, answer) = ask(addr, "CreateTable", &request)?;
    let there = answer["__type"].as_str().is_some_and(|kind| kind.ends_with("ResourceInUseException"));
    if status != 200 && !there {
        return Err(io::Error::other(format!("no table: {answer}")));
    }
    let (_, answer) = ask(addr, "DescribeTable", &json!({ "TableName": table }))?;
    match answer["Table"]["TableStatus"].as_str() {
        Some("ACTIVE") => Ok(()),
        status => Err(io::Error::other(format!("the table is {status:?}"))),
    }
}

fn ask(addr: SocketAddr, operation: &str, request: &Value) -> io::Result<(u16, Value)> {
    // Neither looks whether the signature is right.
    let credential = "Credential=x/20260101/us-east-1/dynamodb/aws4_request";
    let signed = format!("AWS4-HMAC-SHA256 {credential}, SignedHeaders=host, Signature=x");
    let target = format!("DynamoDB_20120810.{operation}");
    let headers = [
        ("Authorization", &*signed),
        ("X-Amz-Date", "20260101T000000Z"),
        ("X-Amz-Target", &*target),
        ("Content-Type", "application/x-amz-json-1.0"),
    ];
    let answer = http::ask(addr, PATIENCE, "POST", "/", &headers, &request.to_string())?;
    let body = serde_json::from_str(&answer.body);
    Ok((answer.status, body.map_err(|_| io::Error::other(format!("no answer of DynamoDB's: {answer:?}")))?))
}
