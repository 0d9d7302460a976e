//! Object stores with S3's protocol, each with one bucket.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::http::{Answer, PATIENCE};
use crate::server::{Recipe, Server};
use crate::tools;

/// The bucket that every server has.
const BUCKET: &str = "leasehold";
/// The access key that may do everything.
pub const KEY: &str = "test";
/// Its secret.
pub const SECRET: &str = "test-secret";

/// moto checks the condition of a write and then writes, without a lock, so two concurrent requests may both succeed. It
/// therefore runs without threads, one request at a time.
const MOTO: &str = "
import sys
from werkzeug.serving import run_simple
from moto.server import DomainDispatcherApplication, MotoRequestHandler, create_backend_app
run_simple(
    '127.0.0.1',
    int(sys.argv[1]),
    DomainDispatcherApplication(create_backend_app),
    request_handler=MotoRequestHandler,
)
";

/// Which store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// moto, in memory. It takes any credentials. Like AWS, it refuses `If-Match` on a missing key.
    Moto,
    /// MinIO on one disk, so it keeps its data when it is restarted. It applies `If-Match` on a missing key.
    Minio,
    /// `rclone serve s3`, which ignores conditions.
    Rclone,
}

/// A running store.
#[derive(Debug)]
pub struct S3 {
    server: Server,
}

impl S3 {
    /// Starts moto.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start() -> io::Result<Self> {
        Self::start_kind(Kind::Moto)
    }

    /// Starts a store of this kind.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_kind(kind: Kind) -> io::Result<Self> {
        let server = Server::start(|port, folder| {
            let addr = SocketAddr::from(([127, 0, 0, 1], port.number()));
            fs::create_dir(folder.join("data"))?;
            let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
            let (name, program, arguments) = match kind {
                Kind::Moto => {
                    ("moto", tools::python()?, vec!["-c".into(), MOTO.into(), addr.port().to_string()])
                }
                Kind::Minio => {
                    let variables = words(format!(
                        "MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER={KEY} MINIO_ROOT_PASSWORD={SECRET}"
                    ));
                    let program = vec![tools::program("minio")?.display().to_string()];
                    let arguments = words(format!("server data --address {addr} --certs-dir certs"));
                    ("minio", Path::new("env").into(), [variables, program, arguments].concat())
                }
                Kind::Rclone => {
                    let line = format!(
                        "--config /dev/null --cache-dir cache serve s3 data --addr {addr} --auth-key {KEY},{SECRET}"
                    );
                    ("rclone", tools::program("rclone")?, words(line))
                }
            };
            Ok(Recipe {
                name,
                program,
                arguments,
                fake_clock: false,
                ready: Box::new(move || make_bucket(addr)),
            })
        })?;
        Ok(Self { server })
    }

    /// The endpoint.
    pub fn url(&self) -> String {
        format!("http://{}", self.addr())
    }

    /// The URL of the engine on it, with the prefix `app`. It has the credentials and the region, so no variable is needed.
    pub fn engine_url(&self) -> String {
        self.engine_url_at(self.addr())
    }

    /// The same through a proxy.
    pub fn engine_url_at(&self, addr: SocketAddr) -> String {
        format!("s3://{KEY}:{SECRET}@{BUCKET}/app?region=us-east-1&endpoint=http://{addr}")
    }

    /// The name of its bucket.
    pub fn bucket(&self) -> &'static str {
        BUCKET
    }

    /// Sends a signed request to the bucket. `path` is `/KEY` or `?QUERY`; a query must be sorted and have a `=` in every pair.
    ///
    /// # Errors
    /// If there is no response.
    pub fn ask(&self, method: &str, path: &str, headers: &[&str], body: &str) -> io::Result<Answer> {
        ask(self.addr(), "s3", method, &format!("{BUCKET}{path}"), headers, body)
    }

    /// Temporary credentials from MinIO that are limited by an IAM policy, as the variables that AWS's tools read.
    ///
    /// # Errors
    /// The server's reason.
    pub fn credentials_for(&self, policy: &str) -> io::Result<[(&'static str, String); 3]> {
        let policy: String = policy.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let form = format!("Action=AssumeRole&Version=2011-06-15&Policy={policy}");
        let xml = ask(self.addr(), "sts", "POST", "", &[], &form)?.ok()?;
        let element = |name: &str| {
            let (_, rest) = xml.split_once(&format!("<{name}>")).unwrap_or_default();
            rest.split('<').next().unwrap_or_default().to_owned()
        };
        Ok([
            ("AWS_ACCESS_KEY_ID", element("AccessKeyId")),
            ("AWS_SECRET_ACCESS_KEY", element("SecretAccessKey")),
            ("AWS_SESSION_TOKEN", element("SessionToken")),
        ])
    }
}

/// All that a server can.
impl Deref for S3 {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

/// Creates the bucket, or finds that it exists.
fn make_bucket(addr: SocketAddr) -> io::Result<()> {
    match ask(addr, "s3", "PUT", BUCKET, &[], "")? {
        Answer { status: 200 | 409, .. } => Ok(()),
        answer => Err(io::Error::other(format!("no bucket: {answer:?}"))),
    }
}

/// curl signs the request, so the tests do not depend on the signer that they test.
fn ask(
    addr: SocketAddr,
    service: &str,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &str,
) -> io::Result<Answer> {
    let mut curl = Command::new(tools::program("curl")?);
    curl.args(["-qsS", "--noproxy", "*", "-w", "%{http_code}", "-m", &PATIENCE.as_secs().to_string()]);
    curl.args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}"), "-u", &format!("{KEY}:{SECRET}")]);
    if service == "s3" {
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "Content-Type: text/plain"]);
    }
    curl.args(headers.iter().flat_map(|header| ["-H", header]));
    let output = curl.args(["-X", method, "--data-raw", body, &format!("http://{addr}/{path}")]).output()?;
    let mut body = String::from_utf8_lossy(&output.stdout).into_owned();
    match body.split_off(body.len().saturating_sub(3)).parse() {
        Ok(status) if output.status.success() => Ok(Answer { status, body }),
        _ => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}
