//! A real kube-apiserver with its etcd. There are no nodes and no controllers, so no pod ever runs.
//!
//! A start takes a few seconds of CPU time. Tests that share a server can use a [namespace](Kubernetes::namespace) each.

mod builder;
mod user;

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Seek, Write};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use builder::Builder;
use serde_json::{Value, json};
pub use user::User;

use crate::certificates::Certificates;
use crate::etcd::Etcd;
use crate::http::Answer;
use crate::server::{Recipe, Server};
use crate::tools;
use crate::wait::until;

/// The namespace that every server starts with.
pub const NAMESPACE: &str = "locks";

/// What the Role `leasehold` allows on Leases.
pub const VERBS: [&str; 5] = ["get", "list", "watch", "create", "update"];

/// A running API server. It dereferences to its [`Server`], which can be killed, paused and restarted.
#[derive(Debug)]
pub struct Kubernetes {
    server: Server,
    etcd: Etcd,
}

impl Kubernetes {
    /// Starts one with the default settings.
    ///
    /// # Errors
    /// As [`Builder::start`].
    pub fn start() -> io::Result<Self> {
        Self::builder().start()
    }

    /// For other settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The etcd that stores its objects.
    pub fn etcd(&self) -> &Etcd {
        &self.etcd
    }

    /// Its address in a kubeconfig: `https://127.0.0.1:12345`.
    pub fn endpoint(&self) -> String {
        format!("https://{}", self.addr())
    }

    /// Its CA, and the certificate of [`User::Certificate`].
    pub fn certificates(&self) -> Certificates {
        Certificates::of(self.folder())
    }

    /// The engine's URL for [`NAMESPACE`], as [`User::Locker`].
    pub fn url(&self) -> String {
        url(&self.kubeconfig(User::Locker))
    }

    /// Like [`url`](Self::url), through a proxy.
    ///
    /// # Errors
    /// If the kubeconfig cannot be written.
    pub fn url_via(&self, proxy: SocketAddr) -> io::Result<String> {
        Ok(url(&self.kubeconfig_via(User::Locker, proxy)?))
    }

    /// A user's kubeconfig. Its context is `test`, and its paths are relative.
    pub fn kubeconfig(&self, user: User) -> PathBuf {
        user.kubeconfig(self.folder(), self.addr())
    }

    /// Like [`kubeconfig`](Self::kubeconfig), through a proxy.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn kubeconfig_via(&self, user: User, proxy: SocketAddr) -> io::Result<PathBuf> {
        user.write_kubeconfig(self.folder(), proxy)
    }

    /// Sends a request as the administrator. The body is JSON, and that of a `PATCH` is a merge patch.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn api(&self, method: &str, path: &str, body: &str) -> io::Result<Answer> {
        request(self.folder(), self.addr(), method, path, body)
    }

    /// A Lease, if it exists.
    ///
    /// # Errors
    /// If the server does not answer.
    pub fn lease(&self, namespace: &str, name: &str) -> io::Result<Option<Value>> {
        let answer = self.api("GET", &format!("{}/{name}", leases(namespace)), "")?;
        if answer.status == 404 { Ok(None) } else { Ok(Some(serde_json::from_str(&answer.ok()?)?)) }
    }

    /// A `kubectl` command without a verb. It reads and writes nothing in the home directory.
    ///
    /// # Errors
    /// If it is not installed.
    pub fn ctl_command(&self, user: User) -> io::Result<Command> {
        let mut command = Command::new(tools::program("kubectl")?);
        command.env("HOME", self.folder()).env("KUBECONFIG", self.kubeconfig(user));
        Ok(command)
    }

    /// Runs `kubectl` as the administrator, and returns its output.
    ///
    /// # Errors
    /// Its error message.
    pub fn ctl<S: AsRef<OsStr>>(&self, words: impl IntoIterator<Item = S>) -> io::Result<String> {
        run(self.ctl_command(User::Admin)?.args(words), "")
    }

    /// Applies manifests as the administrator. Unknown fields and the server's warnings are errors.
    ///
    /// # Errors
    /// The error message of `kubectl`.
    pub fn apply(&self, manifests: &str) -> io::Result<String> {
        let words = ["apply", "--server-side", "--validate=strict", "--warnings-as-errors", "-f", "-"];
        run(self.ctl_command(User::Admin)?.args(words), manifests)
    }

    /// Creates a namespace, unless it exists. Its Role `leasehold` has all [`VERBS`], and is bound to [`User::Locker`],
    /// [`User::Certificate`] and the service account `locker`.
    ///
    /// # Errors
    /// If the server refuses.
    pub fn namespace(&self, name: &str) -> io::Result<()> {
        self.create("/api/v1/namespaces", &json!({"metadata": {"name": name}}))?;
        let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
        self.create(&accounts, &json!({"metadata": {"name": "locker"}}))?;
        let binding = json!({
            "metadata": {"name": "leasehold"},
            "roleRef": {"kind": "Role", "name": "leasehold"},
            "subjects": [
                {"kind": "User", "name": User::Locker.name()},
                {"kind": "User", "name": User::Certificate.name()},
                {"kind": "ServiceAccount", "name": "locker", "namespace": name},
            ],
        });
        self.create(&format!("{}/rolebindings", rbac(name)), &binding)?;
        self.grant(name, &VERBS)
    }

    /// Replaces the verbs of a namespace's Role `leasehold`, and waits until the authorizer has seen the change.
    ///
    /// # Errors
    /// If the server refuses.
    pub fn grant(&self, namespace: &str, verbs: &[&str]) -> io::Result<()> {
        let rule = json!({"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs});
        let rules = if verbs.is_empty() { Vec::new() } else { vec![rule] };
        let role = json!({"metadata": {"name": "leasehold"}, "rules": rules});
        self.change("PUT", &format!("{}/roles/leasehold", rbac(namespace)), &role)?;
        VERBS
            .iter()
            .try_for_each(|verb| self.await_right(User::Locker.name(), namespace, verb, verbs.contains(verb)))
    }

    /// Waits until a user is, or is not, allowed a verb on Leases. The authorizer learns of changes through a cache.
    ///
    /// # Errors
    /// If that does not happen.
    pub fn await_right(&self, user: &str, namespace: &str, verb: &str, allowed: bool) -> io::Result<()> {
        let what = json!({"namespace": namespace, "verb": verb, "group": "coordination.k8s.io", "resource": "leases"});
        let review = json!({"spec": {"user": user, "resourceAttributes": what}});
        until(format_args!("the right of {user} to {verb} Leases was {allowed}"), || {
            let review =
                self.change("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)?;
            let status = &review["status"];
            if status["allowed"] == allowed { Ok(()) } else { Err(io::Error::other(status.to_string())) }
        })
    }

    /// Deletes a namespace with its Leases, as the namespace controller would. Its Role and accounts stay.
    ///
    /// # Errors
    /// If the server refuses.
    pub fn delete_namespace(&self, name: &str) -> io::Result<()> {
        let path = format!("/api/v1/namespaces/{name}");
        let mut namespace = self.change("DELETE", &path, &json!({}))?;
        self.change("DELETE", &leases(name), &json!({}))?;
        namespace["spec"]["finalizers"] = json!([]);
        self.change("PUT", &format!("{path}/finalize"), &namespace).map(drop)
    }

    /// A new token of a service account, valid for an hour.
    ///
    /// # Errors
    /// If the account does not exist.
    pub fn token(&self, namespace: &str, account: &str) -> io::Result<String> {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let reply = self.change("POST", &path, &json!({"spec": {}}))?;
        let token = reply["status"]["token"].as_str();
        token.map(str::to_owned).ok_or_else(|| io::Error::other(format!("no token in {reply}")))
    }

    /// A new directory with the files that a pod of this service account finds: `token`, `ca.crt` and `namespace`.
    ///
    /// # Errors
    /// If the account does not exist.
    pub fn service_account(&self, namespace: &str, account: &str) -> io::Result<PathBuf> {
        let folder = tempfile::tempdir_in(self.folder())?.keep();
        fs::write(folder.join("token"), self.token(namespace, account)?)?;
        fs::write(folder.join("namespace"), namespace)?;
        fs::copy(self.certificates().authority(), folder.join("ca.crt"))?;
        Ok(folder)
    }

    /// Starts a kube-scheduler, as a client-go candidate for a Lease. Returns at once. [`Server::stop`] sends it SIGTERM.
    ///
    /// # Errors
    /// If it is not installed.
    pub fn scheduler(&self, namespace: &str, lease: &str, flags: &[&str]) -> io::Result<Server> {
        let mut arguments = vec![
            format!("--kubeconfig={}", self.kubeconfig(User::Admin).display()),
            "--secure-port=0".to_owned(),
            format!("--leader-elect-resource-namespace={namespace}"),
            format!("--leader-elect-resource-name={lease}"),
        ];
        arguments.extend(flags.iter().map(|&flag| flag.to_owned()));
        Server::start(|_, _| {
            Ok(Recipe {
                name: "kube-scheduler",
                program: tools::program("kube-scheduler")?,
                arguments: arguments.clone(),
                fake_clock: false,
                ready: Box::new(|| Ok(())),
            })
        })
    }

    /// Creates an object, unless it exists.
    fn create(&self, path: &str, object: &Value) -> io::Result<()> {
        match self.change("POST", path, object) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    fn change(&self, method: &str, path: &str, object: &Value) -> io::Result<Value> {
        let Answer { status, body } = self.api(method, path, &object.to_string())?;
        let kind = match status {
            200..300 => return Ok(serde_json::from_str(&body)?),
            409 => io::ErrorKind::AlreadyExists,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, format!("{method} {path}: {status}: {body}")))
    }
}

impl Deref for Kubernetes {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

/// The API path of a namespace's Leases.
pub fn leases(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
}

fn rbac(namespace: &str) -> String {
    format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}")
}

fn url(kubeconfig: &Path) -> String {
    format!("kubernetes://{NAMESPACE}?kubeconfig={}", kubeconfig.display())
}

/// Uses curl, so that the testkit needs no TLS client.
fn request(folder: &Path, addr: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<Answer> {
    let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
    let mut curl = Command::new(tools::program("curl")?);
    curl.args(["-q", "-sSg", "--noproxy", "*", "--max-time", "20", "-w", "\n%{http_code}", "-X", method]);
    curl.arg("--cacert").arg(Certificates::of(folder).authority());
    curl.arg("--oauth2-bearer").args(User::Admin.token());
    if !body.is_empty() {
        curl.args(["--data-binary", "@-", "-H", &format!("Content-Type: application/{format}")]);
    }
    let output = run(curl.arg(format!("https://{addr}{path}")), body)?;
    let (body, status) = output.rsplit_once('\n').unwrap_or_default();
    Ok(Answer { status: status.parse().map_err(io::Error::other)?, body: body.to_owned() })
}

fn run(command: &mut Command, input: &str) -> io::Result<String> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let output = command.stdin(stdin).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long: needs kube-apiserver"]
    fn users_have_their_rights_and_a_scheduler_leads() {
        let cluster = Kubernetes::start().unwrap();
        let lists = |user| run(cluster.ctl_command(user).unwrap().args(["get", "leases"]), "").is_ok();
        assert_eq!([User::Locker, User::Certificate, User::Nobody].map(lists), [true, true, false]);
        let token = fs::read_to_string(cluster.service_account(NAMESPACE, "locker").unwrap().join("token"));
        let account = cluster.ctl(["--token", &token.unwrap(), "auth", "whoami"]).unwrap();
        assert!(account.contains("system:serviceaccount:locks:locker"), "{account}");
        cluster.grant(NAMESPACE, &["get"]).unwrap();
        assert!(!lists(User::Locker));

        let scheduler = cluster.scheduler(NAMESPACE, "leader", &[]).unwrap();
        until("it led", || cluster.lease(NAMESPACE, "leader").unwrap().ok_or("no Lease")).unwrap();
        scheduler.kill().unwrap();
        cluster.delete_namespace(NAMESPACE).unwrap();
        assert_eq!(cluster.api("GET", "/api/v1/namespaces/locks", "").unwrap().status, 404);
        cluster.namespace(NAMESPACE).unwrap();
        assert_eq!(cluster.lease(NAMESPACE, "leader").unwrap(), None);
    }
}
