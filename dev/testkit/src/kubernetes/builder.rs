//! Starts an API server.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::{Kubernetes, NAMESPACE, User, request};
use crate::certificates::Certificates;
use crate::etcd;
use crate::server::{Recipe, Server};
use crate::tools;

/// The pause after a failed readiness check. Each check starts a process, which takes CPU time from the server.
const BETWEEN_CHECKS: Duration = Duration::from_millis(200);

/// Paths are relative to the server's directory.
const FLAGS: [&str; 14] = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--service-cluster-ip-range=10.0.0.0/24",
    "--tls-cert-file=server.pem",
    "--tls-private-key-file=server.key",
    "--client-ca-file=ca.pem",
    "--token-auth-file=tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-key-file=server.pem",
    "--service-account-signing-key-file=server.key",
    "--service-account-issuer=https://localhost",
    // Without these two, an open watch delays a shutdown by a minute.
    "--shutdown-watch-termination-grace-period=1s",
    "--shutdown-send-retry-after=true",
];

/// The settings of an API server. By default it has Kubernetes' own limits.
#[derive(Debug, Clone, Default)]
pub struct Builder {
    options: Vec<String>,
    etcd: etcd::Builder,
}

impl Builder {
    /// Adds a flag: `option("max-requests-inflight", "2")`.
    #[must_use]
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.options.push(format!("--{name}={value}"));
        self
    }

    /// Makes etcd flush every write to its disk, as in a real cluster.
    #[must_use]
    pub fn durable(mut self) -> Self {
        self.etcd = self.etcd.durable();
        self
    }

    /// Starts etcd and the API server, and creates [`NAMESPACE`].
    ///
    /// # Errors
    /// If a program is not installed, or does not become ready.
    pub fn start(&self) -> io::Result<Kubernetes> {
        let program = tools::program("kube-apiserver")?;
        let etcd = self.etcd.start()?;
        let server = Server::start(|port, folder| {
            let (addr, folder) = (port.addr(), folder.to_owned());
            write_credentials(&folder, addr)?;
            let addresses =
                [format!("--secure-port={}", addr.port()), format!("--etcd-servers={}", etcd.endpoint())];
            Ok(Recipe {
                name: "kube-apiserver",
                program: program.clone(),
                arguments: [&FLAGS.map(str::to_owned)[..], &addresses, &self.options].concat(),
                fake_clock: false,
                ready: Box::new(move || ready(&folder, addr).inspect_err(|_| sleep(BETWEEN_CHECKS))),
            })
        })?;
        let kubernetes = Kubernetes { server, etcd };
        kubernetes.namespace(NAMESPACE)?;
        Ok(kubernetes)
    }
}

fn write_credentials(folder: &Path, addr: SocketAddr) -> io::Result<()> {
    Certificates::of(folder).make()?;
    let mut tokens = String::new();
    for user in [User::Admin, User::Locker, User::Certificate, User::Nobody] {
        user.write_kubeconfig(folder, addr)?;
        if let Some(token) = user.token() {
            let groups = if user == User::Admin { ",system:masters" } else { "" };
            tokens += &format!("{token},{name},{name}{groups}\n", name = user.name());
        }
    }
    fs::write(folder.join("tokens.csv"), tokens)
}

fn ready(folder: &Path, addr: SocketAddr) -> io::Result<()> {
    TcpStream::connect(addr)?;
    request(folder, addr, "GET", "/readyz", "")?.ok().map(drop)
}
